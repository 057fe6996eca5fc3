//! The one schema for settings: those of the server, of bindings, and of the command line.
//!
//! A [`Field`] declares a setting, and its [`Kind`] parses and checks the value. `file` reads YAML and TOML into a
//! [`Tree`], and a [`Resolver`] replaces the references to variables and files in it. This crate does not know which
//! settings exist.

mod field;
pub mod file;
pub mod home;
mod kind;
pub mod quantities;
pub mod reference;
pub mod secret;
pub mod spelling;
mod tree;

pub use field::Field;
pub use kind::{AUTO, InvalidValue, Kind, Value};
pub use reference::Resolver;
pub use tree::{Entry, RepeatedKey, Tree};
