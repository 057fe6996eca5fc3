//! Checks of a parsed binding that go beyond its single values.

use std::sync::Arc;

use crate::Failure;
use crate::binding::{Binding, BindingEndpoint, SourceType, TargetType, bound_to_itself};
use crate::broker::{LocalBroker, Pattern};
use crate::engine::{EndpointProblem, Role, colliding_placeholder, dry_run, unfilled_placeholders};

pub use crate::binding::is_partition_of;

tokio::task_local! {
    /// Set during a check.
    static IS_CHECKING: ();
}

/// Returns what would prevent these bindings from running, as far as it shows without connecting to anything.
pub fn problems(bindings: &[Binding], local_broker: &Arc<dyn LocalBroker>) -> Vec<String> {
    let mut all = Vec::new();
    let mut earlier = Vec::new();
    for binding in bindings {
        let describe = |EndpointProblem { role, index, text }| match role {
            Role::Source => format!("source {}: {text}", binding.sources[index].kind.about().name),
            Role::Target => format!("target {}: {text}", binding.targets[index].kind.about().name),
        };
        let problems = start_problems(binding, local_broker).into_iter().chain(route_conflicts(binding, &earlier));
        let problems = problems.map(describe).chain(bound_to_itself(binding)).chain(colliding_placeholder(binding));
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
    let problems = IS_CHECKING.sync_scope((), || dry_run(binding, local_broker));
    drop(entered);
    runtime.shutdown_background();
    problems
}

/// Returns why a binding cannot run beside the others, if it needs something that they hold, such as an HTTP route.
#[must_use]
pub fn route_conflict(binding: &Binding, others: &[&Binding]) -> Option<String> {
    route_conflicts(binding, others).pop().map(|problem| problem.text)
}

/// Returns a problem for each source that conflicts with another binding or with an earlier source.
pub(crate) fn route_conflicts(binding: &Binding, others: &[&Binding]) -> Vec<EndpointProblem> {
    fn sources(binding: &Binding) -> impl Iterator<Item = (&str, &BindingEndpoint<SourceType>)> {
        binding.sources.iter().map(|source| (&*binding.name, source))
    }
    let mut problems = Vec::new();
    for (index, source) in binding.sources.iter().enumerate() {
        let about = source.kind.about();
        let conflict = (others.iter().copied().flat_map(sources))
            .chain(sources(binding).take(index))
            .filter(|(_, other)| other.kind.about().name == about.name)
            .find_map(|(name, other)| (about.conflict)(&source.values, name, &other.values));
        problems.extend(conflict.map(|text| EndpointProblem { role: Role::Source, index, text }));
    }
    problems
}

/// Returns whether the current task only checks settings.
pub(crate) fn is_checking() -> bool {
    IS_CHECKING.try_with(|()| ()).is_ok()
}

/// Ends a check. A driver that connects when it is created calls this after reading its settings, just before it
/// resolves a name or opens a socket.
///
/// # Errors
///
/// An outage during a check.
pub fn before_connecting() -> Result<(), Failure> {
    if is_checking() { Err(Failure::unavailable("a check does not connect")) } else { Ok(()) }
}

/// Returns warnings about settings that protect less than they seem to.
#[must_use]
pub fn warnings(binding: &Binding) -> Vec<String> {
    let mut warnings = Vec::from_iter(bound_to_itself(binding));
    warnings.extend(binding.sources.iter().flat_map(|source| (source.kind.about().warnings)(&source.values)));
    warnings.extend(unfilled_placeholders(binding));
    warnings.extend(returns_to_source(binding));
    warnings.extend(loses_types(binding));
    warnings.extend(binding.sources.iter().filter_map(foreign_wildcard));
    warnings.extend(binding.transform.iter().flat_map(|transform| transform.warnings()));
    warnings.into_iter().map(|warning| format!("binding `{}`: {warning}", binding.name)).collect()
}

fn loses_types(binding: &Binding) -> Option<String> {
    let writes_to_channel = binding.targets.iter().any(|target| matches!(target.kind, TargetType::Channel(_)));
    if !writes_to_channel || !binding.transform.as_ref()?.calls_debezium() {
        return None;
    }

    Some(
        "`debezium` writes bytes and bits to a channel as objects such as {\"$kubemq.bytes\": BASE64}, which no later \
         binding decodes: to mirror a table, call it in the binding that has the SQL target"
            .to_owned(),
    )
}

/// Returns a message for each setting that sends messages back to the queue that the binding reads.
fn returns_to_source(binding: &Binding) -> Vec<String> {
    let mut warnings = Vec::new();
    for source in binding.sources.iter().filter(|source| matches!(source.kind, SourceType::Channel(Pattern::Queue))) {
        let queue = source.values.text("channel");
        let settings = [
            ("dead_letter_queue", binding.dead_letter_queue.as_str()),
            ("resend", source.values.text("resend")),
            ("response_channel", source.values.text("response_channel")),
        ];
        for (setting, _) in settings.into_iter().filter(|(_, name)| *name == queue) {
            warnings.push(format!(
                "`{setting}` is the source queue `{queue}`, so messages can circle without end: name another queue"
            ));
        }
    }
    warnings
}

fn foreign_wildcard(source: &BindingEndpoint<SourceType>) -> Option<String> {
    let SourceType::Channel(_) = source.kind else { return None };
    let channel = source.values.text("channel");

    Some(format!(
        "the source may receive nothing from `{channel}`: {}",
        kubemq_proto::validate::wildcard_hint(channel)?
    ))
}
