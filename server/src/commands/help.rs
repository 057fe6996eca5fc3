//! Hides from a subcommand's help the flags that it inherits but does not use. They are still accepted.
//!
//! A subcommand's own copy of a global flag takes the place of the inherited one.

use clap::{Arg, Args as _, Command};
use kubemq_cli::client::Connection;

/// Returns the flags for a subcommand that connects to no broker and has no `--output`.
pub(super) fn hidden_client_flags() -> Vec<Arg> {
    let client = Connection::augment_args(Command::new("kubemq"));
    client.get_arguments().map(|flag| flag.clone().help_heading(None::<&str>).hide(true)).collect()
}

/// Like [`hidden_client_flags`], but `--output` is shown.
pub(super) fn hidden_connection_flags() -> Vec<Arg> {
    let show_output = |flag: Arg| if flag.get_long() == Some("output") { flag.hide(false) } else { flag };
    hidden_client_flags().into_iter().map(show_output).collect()
}
