//! The tests of the simulation as a whole. They can share a process because the simulated world and the tripwires keep
//! their state per thread.

mod disk;
mod executor;
mod planted_bugs;
mod replay;
mod tripwire;

use crate::runner::SeedRunner;
use crate::seeds;

#[test]
fn the_checked_in_seeds_pass() {
    let passed = SeedRunner::default().run_checked_in(seeds::for_ci().unwrap()).unwrap();

    assert!(passed, "a line with FAILED above gives the reason");
}
