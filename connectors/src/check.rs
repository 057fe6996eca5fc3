//! Checks of a parsed binding that go beyond its single values.

use std::sync::Arc;

use crate::binding::{Binding, SourceType, TargetType};
use crate::broker::LocalBroker;

tokio::task_local! {
    /// Set during a check.
    static IS_CHECKING: ();
}

/// Returns what would prevent these bindings from running, as far as it shows without connecting to anything.
pub fn problems(bindings: &[Binding], local_broker: &Arc<dyn LocalBroker>) -> Vec<String> {
    // Drivers spawn tasks. This runtime is never run, so neither are they.
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return vec![format!("cannot check the bindings: {error}")],
    };
    let entered = runtime.enter();
    let mut all = Vec::new();
    for binding in bindings {
        let problems = IS_CHECKING.sync_scope((), || crate::engine::dry_run(binding, local_broker));
        let problems = problems.into_iter().chain(bound_to_itself(binding));
        all.extend(problems.map(|problem| format!("binding `{}`: {problem}", binding.name)));
    }
    drop(entered);
    runtime.shutdown_background();
    all
}

/// Ends a check. A driver that connects when it is created calls this after reading its settings, just before it
/// resolves a name or opens a socket.
#[cfg(any(feature = "messaging", feature = "mongodb"))]
pub(crate) fn before_connecting() -> Result<(), crate::Failure> {
    IS_CHECKING.try_with(|()| crate::Failure::unavailable("a check does not connect")).map_or(Ok(()), Err)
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
fn bound_to_itself(binding: &Binding) -> Option<String> {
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
