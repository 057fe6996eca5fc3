//! Checks of a parsed binding that go beyond its single values.

use crate::binding::{Binding, SourceType, TargetType};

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
