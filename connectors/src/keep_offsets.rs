//! The settings of a binding with `keep_offsets`: which it may have, and which mirror they give a topic.

use crate::binding::Binding;
use crate::channels::KEEP_OFFSETS;
use crate::template::{MessagePart, Template};
use crate::{Failure, Message, OnError, Values};

/// The only tag that the name of a mirror may depend on.
const TOPIC_TAG: &str = "kafka.topic";

/// Returns whether a target of the binding has `keep_offsets: true`.
pub(crate) fn is_set(binding: &Binding) -> bool {
    binding.targets.iter().any(|target| has_flag(&target.values, KEEP_OFFSETS.name))
}

/// Reads a flag that not every kind has.
fn has_flag(values: &Values, name: &str) -> bool {
    values.has(name) && values.flag(name)
}

/// Returns a message for each setting that does not go with `keep_offsets`.
pub(crate) fn problems(binding: &Binding) -> Vec<String> {
    if !is_set(binding) {
        return Vec::new();
    }
    if binding.sources.len() != 1 || binding.targets.len() != 1 {
        return vec!["`keep_offsets` needs one source and one target: write a binding for each".to_owned()];
    }

    let source = &binding.sources[0];
    let target = &binding.targets[0];
    let Some(log) = source.kind.about().log else {
        return vec!["`keep_offsets` needs the source `messaging.kafka`".to_owned()];
    };

    let is_topic = |part: &MessagePart| matches!(part, MessagePart::Tag(name) if name == TOPIC_TAG);
    let depends_on_record =
        Template::parse(target.values.text("channel")).is_ok_and(|name| !name.parts().all(is_topic));
    let settings = [
        ("`transform`", binding.transform.is_some()),
        ("`on_error`", binding.on_error != OnError::Block),
        ("`dead_letter_queue`", binding.has_own_dead_letter_queue),
        ("`max_receive_count`", binding.has_own_receive_limit),
        ("`order`", binding.order.is_some()),
        ("`concurrency`", binding.concurrency.is_some()),
        ("`properties`", !binding.properties.export().is_empty()),
        ("the target's `address`", target.values.has("address")),
        ("the target's `channels`", target.values.has("channels")),
        ("the placeholders other than `{tags.kafka.topic}`", depends_on_record),
    ];

    let conflicts = settings.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name);
    conflicts
        .chain((log.conflicts)(&source.values))
        .map(|name| format!("`keep_offsets` copies every committed record unchanged to a local mirror: remove {name}"))
        .collect()
}

/// Returns the name of a topic's mirror.
pub(crate) fn mirror_name(binding: &Binding, topic: &str) -> Result<String, Failure> {
    let template = binding.targets.first().map_or("", |target| target.values.text("channel").trim_matches('='));
    let message = Message { tags: [(TOPIC_TAG.to_owned(), topic.to_owned())].into(), ..Message::default() };
    let mut name = Template::parse(template)?.render(&message, str::to_owned)?;

    if name.is_empty() || binding.sources.iter().any(|source| has_flag(&source.values, "dynamic_mapping")) {
        name.push_str(topic);
    }
    Ok(name)
}
