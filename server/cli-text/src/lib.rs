//! The command line's work on each byte of a message: splitting input, and making bodies printable.
//!
//! It is a crate of its own so that it is optimized, which `kubemq-cli` is not. Generic code gets the level of the crate
//! that instantiates it, so no public function here may be generic.

pub mod body;
pub mod escape;
pub mod rows;
