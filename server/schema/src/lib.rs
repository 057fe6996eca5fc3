//! The one schema for settings: those of the server, of bindings, and of the command line.
//!
//! A [`Field`] declares a setting, and its [`Kind`] parses and checks the value. `file` reads YAML and TOML into a
//! [`Tree`], and a [`Resolver`] replaces the references to variables and files in it. This crate does not know which
//! settings exist. Every file becomes text in [`text`], and every JSON body is read through [`json`].

#[cfg(feature = "address")]
pub mod address;
mod field;
pub mod file;
pub mod home;
pub mod json;
mod kind;
pub mod listing;
pub mod quantities;
pub mod reference;
pub mod secret;
pub mod spelling;
pub mod text;
mod tree;
pub mod unquoted;

pub use field::Field;
pub use kind::{AUTO, InvalidValue, Kind, Value};
pub use reference::Resolver;
pub use tree::{Entry, RepeatedKey, Tree};
