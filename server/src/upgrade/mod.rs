//! The upgrade steps from the previous release, for set-ups that are still valid but behave differently.
//!
//! `config check` prints those that apply, and a node logs them when it converts its data directory. Each release
//! replaces the two tables; the changelog keeps the older steps. A set-up that has become unsafe is an error instead.

mod bindings;
mod settings;

use kubemq_bindings::LocalBindings;
use kubemq_connectors::Binding;

use crate::config::Config;

/// What precedes each step when it is shown.
const PREFIX: &str = "upgrade from 0.7.0";

/// Returns the steps for the settings and for the bindings in files.
pub(crate) fn steps(config: &Config) -> Vec<String> {
    let applicable = settings::STEPS.iter().filter(|step| (step.applies)(config));
    let mut steps: Vec<String> = applicable.map(|step| format!("{PREFIX}: {}", step.text)).collect();

    steps.extend(steps_of_bindings(&config.bindings.all, config));
    steps
}

/// Logs those steps, and then the ones for the bindings from the API, which only a running node knows.
pub(crate) async fn log_steps(config: Config, bindings: LocalBindings) {
    for step in steps(&config) {
        tracing::warn!("{step}");
    }

    let stored = bindings.wait_for_stored().await;
    for step in steps_of_bindings(&stored, &config) {
        tracing::warn!("{step}");
    }
}

/// Returns the steps for some bindings of a broker, each with the names of those that it concerns.
fn steps_of_bindings(all: &[Binding], config: &Config) -> Vec<String> {
    let describe = |step: &bindings::Step| {
        let concerned = all.iter().filter(|binding| step.applies_to(binding, config));
        let names: Vec<&str> = concerned.map(|binding| &*binding.name).collect();
        let noun = if names.len() == 1 { "binding" } else { "bindings" };

        (!names.is_empty()).then(|| format!("{PREFIX}: {noun} {}: {}", names.join(", "), step.text))
    };

    bindings::STEPS.iter().filter_map(describe).collect()
}
