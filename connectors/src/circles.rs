//! Finds bindings that pass messages around in a circle within one broker.
//!
//! Such bindings record no [path](crate::path): it would drop a message that an application sends back on purpose.

use std::collections::BTreeMap;

use crate::binding::{Binding, SourceType, TargetType, bound_to_itself, is_partition_of};
use crate::broker::Pattern;
use crate::channel_target::name_templates;
use crate::channels::matches_wildcards;
use crate::source::OnError;

/// Returns the bindings that close an endless circle with earlier ones, each with the reason. `is_local` says whether
/// an address means this broker.
pub fn endless<'a>(
    bindings: impl Iterator<Item = &'a Binding>,
    is_local: &dyn Fn(&str) -> bool,
) -> BTreeMap<String, String> {
    let describe = |(name, circle): (String, String)| {
        (name, format!("messages would circle without end through {circle}: remove a binding or change its channel"))
    };

    let links = bindings.filter(|binding| forwards_everything(binding)).map(|binding| Link::new(binding, is_local));
    find(links).into_iter().map(describe).collect()
}

/// Returns a warning for each circle, including those that may be intended.
pub(crate) fn warnings(bindings: &[Binding]) -> Vec<String> {
    let describe = |(name, circle): (String, String)| {
        format!("binding `{name}`: messages can circle through {circle}; make sure that each one leaves the circle")
    };

    let links = bindings.iter().map(|binding| Link::new(binding, &str::is_empty).with_side_channels());
    find(links).into_iter().map(describe).collect()
}

/// The channels of this broker that a binding uses. A name may have wildcards or placeholders.
#[derive(Clone, Debug, Default)]
pub struct LocalChannels {
    /// Those of its sources and targets.
    pub endpoints: Vec<String>,
    /// Those for responses, copies and dead letters.
    pub side_channels: Vec<String>,
}

/// Returns the channels of this broker that a binding uses. `is_local` is as for [`endless`].
pub fn local_channels(binding: &Binding, is_local: &dyn Fn(&str) -> bool) -> LocalChannels {
    let names = |channels: &[(Pattern, &str)]| -> Vec<String> {
        channels.iter().map(|(_, name)| (*name).to_owned()).filter(|name| !name.is_empty()).collect()
    };

    let mut link = Link::new(binding, is_local);
    let endpoints = [names(&link.sources), names(&link.targets)].concat();

    link.targets.clear();
    let mut side_channels = names(&link.with_side_channels().targets);
    side_channels.push(binding.dead_letter_queue.clone());
    LocalChannels { endpoints, side_channels }
}

/// A transform or a choice among targets can end a circle, and a delay makes it a retry loop.
fn forwards_everything(binding: &Binding) -> bool {
    let properties = &binding.properties;
    let chooses =
        properties.flag("load_balancing") || matches!(properties.text("target_mode"), "load-balance" | "failover");
    let delays = binding.targets.iter().any(|target| {
        matches!(target.kind, TargetType::Channel(Pattern::Queue)) && target.values.number("delay_seconds") > 0
    });

    binding.transform.is_none() && !delays && (!chooses || binding.targets.len() == 1)
}

fn find<'a>(links: impl Iterator<Item = Link<'a>>) -> Vec<(String, String)> {
    // A binding that is bound to itself has its own error, and does not run.
    let links = links.filter(|link| bound_to_itself(link.binding).is_none());
    let mut earlier = Vec::new();
    let mut circles = Vec::new();

    for link in links {
        match link.circle(&earlier) {
            Some(circle) => circles.push((link.binding.name.to_string(), circle)),
            None => earlier.push(link),
        }
    }

    circles
}

/// The local channels that a binding reads, and the name templates of those that it writes.
struct Link<'a> {
    binding: &'a Binding,
    sources: Vec<(Pattern, &'a str)>,
    targets: Vec<(Pattern, &'a str)>,
}

impl<'a> Link<'a> {
    fn new(binding: &'a Binding, is_local: &dyn Fn(&str) -> bool) -> Self {
        let mut sources = Vec::new();
        for source in &binding.sources {
            if let SourceType::Channel(pattern) = source.kind
                && is_local(source.values.text("address"))
            {
                sources.push((pattern, source.values.text("channel")));
            }
        }

        let mut targets = Vec::new();
        for target in &binding.targets {
            if let TargetType::Channel(pattern) = target.kind
                && is_local(target.values.text("address"))
            {
                let is_rpc = matches!(pattern, Pattern::Commands | Pattern::Queries);
                targets.extend(name_templates(&target.values, is_rpc).map(|name| (pattern, name)));
            }
        }

        Self { binding, sources, targets }
    }

    /// Adds the channels for responses, copies and dead letters.
    fn with_side_channels(mut self) -> Self {
        let binding = self.binding;
        let mut channels = Vec::new();

        for source in &binding.sources {
            if let SourceType::Channel(pattern) = source.kind
                && !matches!(pattern, Pattern::Commands | Pattern::Queries)
                && source.values.text("address").is_empty()
            {
                channels.push((pattern, source.values.text("response_channel")));
                if pattern == Pattern::Queue {
                    channels.push((pattern, source.values.text("resend")));
                }
                if binding.on_error == OnError::DeadLetter {
                    channels.push((Pattern::Queue, binding.dead_letter_queue.as_str()));
                }
            }
        }

        for (pattern, name) in channels {
            // A setting that names the source queue has its own warning.
            let is_source_queue = pattern == Pattern::Queue && self.reads(pattern, name);
            if !name.is_empty() && !is_source_queue {
                self.targets.push((pattern, name));
            }
        }

        self
    }

    fn reads(&self, pattern: Pattern, channel: &str) -> bool {
        self.sources.iter().filter(|source| source.0 == pattern).any(|&(_, source)| match pattern {
            Pattern::Queue => source == channel,
            Pattern::EventsStore => source == channel || is_partition_of(source, channel),
            _ => matches_wildcards(source, channel),
        })
    }

    /// Returns where a message from `channel` goes, as far as that does not depend on its content.
    fn outputs(&self, channel: &str) -> Vec<(Pattern, String)> {
        let resolve = |name: &str| match name {
            "" => channel.to_owned(),
            _ if self.binding.transform.is_some() => name.to_owned(),
            _ => name.replace("{channel}", channel),
        };

        let outputs = self.targets.iter().map(|&(pattern, name)| (pattern, resolve(name)));
        outputs.filter(|(_, name)| !name.contains('{')).collect()
    }

    /// Returns the names of the bindings through which this one's messages come back to it.
    fn circle(&self, others: &[Self]) -> Option<String> {
        let start = format!("`{}`", self.binding.name);
        let mut pending: Vec<_> =
            self.sources.iter().map(|source| (self, source.1.to_owned(), start.clone())).collect();
        let mut unvisited: Vec<&Self> = others.iter().collect();

        while let Some((link, input, names)) = pending.pop() {
            for (pattern, channel) in link.outputs(&input) {
                if self.reads(pattern, &channel) {
                    return Some(names);
                }

                for next in unvisited.extract_if(.., |other| other.reads(pattern, &channel)) {
                    pending.push((next, channel.clone(), format!("{names}, `{}`", next.binding.name)));
                }
            }
        }

        None
    }
}
