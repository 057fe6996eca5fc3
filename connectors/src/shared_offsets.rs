//! Finds bindings that would advance the same offset in this broker, so that the slower one would skip events.

use std::collections::BTreeMap;

use crate::binding::{Binding, SourceType};
use crate::broker::Pattern;
use crate::engine::default_client_id;

/// Returns the bindings that read stored events as the same subscriber as an earlier one, each with the reason.
/// `is_local` says whether an address means this broker. The members of a group share its offset on purpose.
pub fn find<'a>(
    bindings: impl Iterator<Item = &'a Binding>,
    is_local: &dyn Fn(&str) -> bool,
) -> BTreeMap<String, String> {
    let mut owners = BTreeMap::<(&str, String), &str>::new();
    let mut found = BTreeMap::new();

    for binding in bindings {
        let stored = binding.sources.iter().filter(|it| matches!(it.kind, SourceType::Channel(Pattern::EventsStore)));
        let all = stored.map(|source| &source.values);

        for values in all.filter(|values| values.text("group").is_empty() && is_local(values.text("address"))) {
            let channel = values.text("channel");
            let client = values.optional("client_id").map_or_else(|| default_client_id(&binding.name), str::to_owned);
            let owner = *owners.entry((channel, client.clone())).or_insert(&binding.name);

            if owner != &*binding.name {
                let reason = format!(
                    "binding `{}` would share the offset of `{owner}` in {channel}, because both are the client \
                     `{client}`: give its source a `group` of its own",
                    binding.name
                );
                found.insert(binding.name.to_string(), reason);
            }
        }
    }
    found
}
