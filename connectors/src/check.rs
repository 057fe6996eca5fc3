//! Checks of a parsed binding that go beyond its single values.

use std::sync::Arc;

use crate::binding::{Binding, SourceType, TargetType};
use crate::broker::LocalBroker;

tokio::task_local! {
    /// Set during a check.
    static IS_CHECKING: ();
}

/// Which end of a binding an endpoint is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Source,
    Target,
}

/// Why a source or target cannot start.
pub(crate) struct EndpointProblem {
    pub(crate) role: Role,
    /// The position among the binding's sources or targets.
    pub(crate) index: usize,
    pub(crate) text: String,
}

/// Returns what would prevent these bindings from running, as far as it shows without connecting to anything.
pub fn problems(bindings: &[Binding], local_broker: &Arc<dyn LocalBroker>) -> Vec<String> {
    let (mut all, mut earlier) = (Vec::new(), Vec::new());
    for binding in bindings {
        let describe = |EndpointProblem { role, index, text }| match role {
            Role::Source => format!("source {}: {text}", binding.sources[index].kind.about().name),
            Role::Target => format!("target {}: {text}", binding.targets[index].kind.about().name),
        };
        let problems = start_problems(binding, local_broker).into_iter().chain(route_conflicts(binding, &earlier));
        let problems = problems.map(describe).chain(bound_to_itself(binding));
        all.extend(problems.map(|problem| format!("binding `{}`: {problem}", binding.name)));
        earlier.push(binding);
    }
    all
}

/// Starts each source and target up to its first connection, and returns the permanent failures.
pub(crate) fn start_problems(binding: &Binding, local_broker: &Arc<dyn LocalBroker>) -> Vec<EndpointProblem> {
    // Drivers spawn tasks. This runtime is never run, so neither are they.
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            return vec![EndpointProblem { role: Role::Source, index: 0, text: format!("cannot check it: {error}") }];
        }
    };
    let entered = runtime.enter();
    let problems = IS_CHECKING.sync_scope((), || crate::engine::dry_run(binding, local_broker));
    drop(entered);
    runtime.shutdown_background();
    problems
}

/// Returns why a binding cannot run beside the others, if it has an `http` source on a route of theirs.
#[must_use]
pub fn route_conflict(binding: &Binding, others: &[&Binding]) -> Option<String> {
    route_conflicts(binding, others).pop().map(|problem| problem.text)
}

/// Returns a problem for each `http` source whose route is taken by another binding or by an earlier source.
#[cfg(feature = "http")]
pub(crate) fn route_conflicts(binding: &Binding, others: &[&Binding]) -> Vec<EndpointProblem> {
    use crate::sources::http;

    fn sources(binding: &Binding) -> impl Iterator<Item = (&str, &crate::Values)> {
        let all = binding.sources.iter().filter(|source| source.kind.about().name == http::KIND.about.name);
        all.map(|source| (&*binding.name, &source.values))
    }
    let conflict = |(index, (_, values))| {
        let taken = others.iter().copied().flat_map(sources).chain(sources(binding).take(index));
        Some(EndpointProblem { role: Role::Source, index, text: http::route_conflict(values, taken)? })
    };
    sources(binding).enumerate().filter_map(conflict).collect()
}

#[cfg(not(feature = "http"))]
pub(crate) fn route_conflicts(_: &Binding, _: &[&Binding]) -> Vec<EndpointProblem> {
    Vec::new()
}

/// Returns whether the current task only checks settings.
pub(crate) fn is_checking() -> bool {
    IS_CHECKING.try_with(|()| ()).is_ok()
}

/// Ends a check. A driver that connects when it is created calls this after reading its settings, just before it
/// resolves a name or opens a socket.
#[cfg(any(feature = "messaging", feature = "mongodb", feature = "sql"))]
pub(crate) fn before_connecting() -> Result<(), crate::Failure> {
    if is_checking() { Err(crate::Failure::unavailable("a check does not connect")) } else { Ok(()) }
}

/// Returns warnings about settings that protect less than they seem to.
pub(crate) fn warnings(binding: &Binding) -> Vec<String> {
    let mut warnings = Vec::from_iter(bound_to_itself(binding));
    #[cfg(feature = "http")]
    for source in binding.sources.iter().filter(|it| it.kind.about().name == crate::sources::http::KIND.about.name) {
        warnings.extend(crate::sources::http::warnings(&source.values));
    }
    warnings.into_iter().map(|warning| format!("binding `{}`: {warning}", binding.name)).collect()
}

/// Returns a message if a target is the very channel that a source reads.
pub(crate) fn bound_to_itself(binding: &Binding) -> Option<String> {
    let pairs = binding.sources.iter().flat_map(|source| binding.targets.iter().map(move |target| (source, target)));
    pairs.into_iter().find_map(|(source, target)| {
        let (SourceType::Channel(from), TargetType::Channel(to)) = (source.kind, target.kind) else { return None };
        let (channel, target) = (source.values.text("channel"), &target.values);
        let mut names = if target.has("channels") { target.list("channels") } else { Vec::new() };
        names.extend(target.optional("channel"));
        let is_same = from == to
            && source.values.text("address") == target.text("address")
            && names.iter().any(|name| *name == channel || *name == "=");
        is_same
            .then(|| format!("the channel `{channel}` is bound to itself: give the target another channel or address"))
    })
}
