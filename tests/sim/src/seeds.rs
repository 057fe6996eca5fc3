//! The checked-in seeds, from `seeds.txt` and `more-seeds.txt`.

use anyhow::{Context, bail};

use crate::run::Scenario;

/// One line of the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seed {
    /// The scenario that it runs.
    pub scenario: Scenario,
    /// The seed itself.
    pub seed: u64,
}

/// Returns the seeds that CI repeats: at least one of each scenario.
///
/// # Errors
///
/// When a line of the list is malformed.
pub fn for_ci() -> anyhow::Result<Vec<Seed>> {
    parse("seeds.txt", include_str!("../seeds.txt"))
}

/// Returns the seeds of both lists.
///
/// # Errors
///
/// When a line of a list is malformed.
pub fn all() -> anyhow::Result<Vec<Seed>> {
    let more = parse("more-seeds.txt", include_str!("../more-seeds.txt"))?;

    Ok([for_ci()?, more].concat())
}

fn parse(file: &str, text: &str) -> anyhow::Result<Vec<Seed>> {
    let mut seeds = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let fields: Vec<&str> = line.split('#').next().unwrap_or_default().split_whitespace().collect();
        match fields[..] {
            [] => {}
            [scenario, seed] => seeds.push(Seed {
                scenario: Scenario::from_name(scenario)
                    .with_context(|| format!("{file}:{number}: unknown scenario {scenario}"))?,
                seed: seed.parse().with_context(|| format!("{file}:{number}: invalid seed {seed}"))?,
            }),
            _ => bail!("{file}:{number}: expected a scenario and a seed"),
        }
    }
    Ok(seeds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_are_skipped_and_malformed_lines_are_rejected() {
        assert_eq!(parse("a.txt", "# head\n\nraft 7  # why\n").unwrap(), [Seed { scenario: Scenario::Raft, seed: 7 }]);
        for line in ["7", "raft seven", "cluster 7", "raft 7 why"] {
            assert!(parse("a.txt", line).unwrap_err().to_string().starts_with("a.txt:1:"), "{line}");
        }
    }

    #[test]
    fn ci_runs_every_scenario() {
        let in_ci = for_ci().unwrap();
        let all = all().unwrap();

        assert!(all.len() > in_ci.len());
        for Seed { scenario, .. } in all {
            assert!(in_ci.iter().any(|seed| seed.scenario == scenario), "{scenario}");
        }
    }
}
