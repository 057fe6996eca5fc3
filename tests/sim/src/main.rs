//! The simulation's program. Its code is in the library, which is all that CI compiles and lints.

fn main() -> anyhow::Result<std::process::ExitCode> {
    kubemq_sim::command::main()
}
