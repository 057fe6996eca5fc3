//! The entry point: parses the command line, runs one command, and exits with its code.

use std::process::ExitCode;

use clap::Parser as _;
use kubemq_server::commands::Cli;
use mimalloc::MiMalloc;

/// A message's buffers are allocated on one thread and freed on another, which the C library's allocator is slow at.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    Cli::parse().run()
}
