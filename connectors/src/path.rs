//! Loop detection: a tag records the path that a message took between brokers.
//!
//! The path lists each channel that the message left for another broker. In other broker products the tag travels as a
//! header. A message may come back to a broker, but not into a channel that it has already left.

use std::collections::BTreeMap;

use crate::{Message, Pattern};

/// The name of the tag and header. Its value is a comma-separated list of the hops that the message has left.
pub const TAG: &str = "x-kubemq-bridge-path";
/// Maximum number of hops in a path.
const MAX_HOPS: usize = 16;

type Tags = BTreeMap<String, String>;

/// Returns whether a message must be dropped instead of being sent to the channel `next`.
pub(crate) fn has_looped(message: &Message, next: &str) -> bool {
    let Some(path) = message.tags.get(TAG) else { return false };
    let channel = &message.channel;
    let message_id = &message.id;
    if path.split(',').count() > MAX_HOPS {
        tracing::warn!(channel, message_id, "message has crossed too many brokers and is dropped; check for a loop");
        return true;
    }
    // Two bindings may know one channel under different names. Then the loop shows when the message leaves it again.
    let has_left_twice = path.rsplit_once(',').is_some_and(|(earlier, last)| earlier.split(',').any(|hop| hop == last));
    let has_looped = has_left_twice || path.split(',').any(|hop| hop == next);
    if has_looped {
        // This happens to every message if two brokers mirror each other, so log it only at debug level.
        tracing::debug!(channel, message_id, "message looped back to a channel that it has left; not forwarding it");
    }
    has_looped
}

/// Returns the name of a remote broker in a path. An address is unique only from the viewpoint of one local broker.
pub(crate) fn remote_broker(local_id: &str, address: &str) -> String {
    format!("{local_id}@{address}")
}

/// Returns the name of a channel as a hop.
pub(crate) fn hop(broker: &str, pattern: Pattern, channel: &str) -> String {
    let hop = match pattern {
        Pattern::Queue => format!("{broker}/{channel}"),
        other => format!("{broker}/{}:{channel}", other.name()),
    };
    hop.replace(',', " ")
}

/// Appends a hop to a message's path.
pub(crate) fn add_hop(tags: &mut Tags, hop: &str) {
    let path = tags.entry(TAG.to_owned()).or_default();
    if !path.is_empty() {
        path.push(',');
    }
    path.push_str(hop);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(hops: &[&str]) -> Message {
        let mut message = Message::default();
        hops.iter().for_each(|hop| add_hop(&mut message.tags, hop));
        message
    }

    #[test]
    fn message_may_return_to_a_broker_but_not_to_a_channel() {
        let orders = hop("a", Pattern::Queue, "orders");
        assert!(!has_looped(&after(&[]), &orders));
        let message = after(&[&orders, "b/failed"]);
        assert_eq!(message.tags[TAG], "a/orders,b/failed");
        assert!(has_looped(&message, &orders));
        for other in
            [("a", Pattern::Queue, "others"), ("a", Pattern::Events, "orders"), ("b", Pattern::Queue, "orders")]
        {
            assert!(!has_looped(&message, &hop(other.0, other.1, other.2)), "{other:?}");
        }
    }

    #[test]
    fn message_does_not_leave_a_channel_twice() {
        assert!(has_looped(&after(&["a/ring", "b/ring", "a/ring"]), "a@b:1/ring"));
    }

    #[test]
    fn hop_limit_ends_loops_through_ever_new_channels() {
        let mut message = Message::default();
        for number in 0..=MAX_HOPS {
            assert!(!has_looped(&message, "next"));
            add_hop(&mut message.tags, &number.to_string());
        }
        assert!(has_looped(&message, "next"));
    }
}
