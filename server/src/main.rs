//! The entry point: parses the command line, runs one command, and exits with its code.

use std::process::ExitCode;

use kubemq_allocator as _;
use kubemq_server::commands::Cli;

#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "the standard library allocates before `main`, so the loader has to call this")]
#[unsafe(link_section = ".init_array")]
#[used]
static CONFIGURE_ALLOCATOR: extern "C" fn() = kubemq_allocator::configure;

fn main() -> ExitCode {
    Cli::from_arguments().run()
}
