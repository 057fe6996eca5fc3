//! Says how to start without a file or a variable that causes errors, and may belong to another program.

use super::load::{Problem, Sources};
use super::{Config, InvalidConfig, environment};

/// Finds each such source by loading the configuration without it, and adds the advice to the last of its errors.
pub fn advise(sources: &Sources, mut invalid: InvalidConfig) -> InvalidConfig {
    let original = invalid.problems.clone();
    let mut advise_if_solved = |reduced: Sources, advice: &str| {
        let remaining = Config::load(&reduced).err().map(|invalid| invalid.problems).unwrap_or_default();
        let is_solved = |problem: &Problem| !remaining.contains(problem);
        if let Some(last) = original.iter().rposition(is_solved) {
            invalid.problems[last].text += advice;
        }
    };

    advise_if_solved(
        Sources { directories: Vec::new(), ..sources.clone() },
        "; if this file belongs to another program, name the broker's file with --config, or none with `--config \
         /dev/null`",
    );
    for name in environment::shared_names(&sources.environment) {
        let mut reduced = sources.clone();
        reduced.environment.remove(name);
        advise_if_solved(reduced, &format!("; if {name} is meant for another program, run `env -u {name} kubemq …`"));
    }

    invalid
}
