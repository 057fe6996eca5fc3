//! Names that the broker derives from the names of bindings, queues and clients.

use kubemq_broker::DEAD_LETTER_SUFFIX;
use kubemq_broker::limits::MAX_NAME_BYTES;
use ring::digest::{SHA256, digest};

/// How many bytes of a text's digest identify it in a shortened name.
const DIGEST_BYTES: usize = 16;

/// The end of the name of a return queue. Clients cannot use a queue whose name has an empty segment.
const RETURN_QUEUE_SUFFIX: &str = "..redrive";

/// The start of the name that the broker chooses for a queue that is declared without one.
pub const SERVER_NAMED_PREFIX: &str = "amq.gen-";

/// The end of the name of a forward queue, which has an empty segment too.
const FORWARD_QUEUE_SUFFIX: &str = "..forward";

/// Returns the queue in which redriven dead letters wait for a binding whose source is not a queue. No two bindings
/// share one.
#[must_use]
pub fn return_queue(binding: &str) -> String {
    let character = |character: char| {
        let is_plain = character.is_alphanumeric() || "._-/".contains(character);
        if is_plain { character.to_string() } else { format!("~{:x}~", u32::from(character)) }
    };
    shortened("", &binding.chars().map(character).collect::<String>(), RETURN_QUEUE_SUFFIX)
}

/// Returns whether a queue is the [`return_queue`] of a binding.
#[must_use]
#[inline]
pub fn is_return_queue(queue: &str) -> bool {
    queue.ends_with(RETURN_QUEUE_SUFFIX)
}

/// Returns the queue in which the messages that died in `queue` wait to be routed onwards. No two queues share one.
#[must_use]
pub fn forward_queue(queue: &str) -> String {
    shortened("", queue, FORWARD_QUEUE_SUFFIX)
}

/// Returns whether a queue is the [`forward_queue`] of another.
#[must_use]
#[inline]
pub fn is_forward_queue(queue: &str) -> bool {
    queue.ends_with(FORWARD_QUEUE_SUFFIX)
}

/// Returns whether the broker chose a queue's name at random. A prefix of whole segments may precede that part.
#[must_use]
pub fn is_server_named_queue(queue: &str) -> bool {
    // Every send asks this, and `contains` is much faster than a search for positions.
    queue.contains(SERVER_NAMED_PREFIX)
        && queue.match_indices(SERVER_NAMED_PREFIX).any(|(start, _)| start == 0 || queue[..start].ends_with('.'))
}

/// Returns the queue that keeps the dead letters of `queue`, unless their sender or a rule names another.
pub fn default_dead_letter_queue(queue: &str) -> String {
    // Clients could not use the name if it had the empty segment of a return queue.
    shortened("", &queue.replace("..", "."), DEAD_LETTER_SUFFIX)
}

/// Returns the name of a client that has authenticated as `identity`, and calls itself `client_id`. No other identity
/// has this name, whichever client id it states.
#[must_use]
pub fn full_client_name(identity: &str, client_id: &str) -> String {
    if client_id.is_empty() || client_id == identity {
        return identity.to_owned();
    }

    shortened("", &format!("{client_id} ({identity})"), "")
}

/// Joins the parts to the name of a channel or document. If that is too long, `text` is cut and ends with its digest.
#[must_use]
pub fn shortened(prefix: &str, text: &str, suffix: &str) -> String {
    let capacity = MAX_NAME_BYTES - prefix.len() - suffix.len();
    if text.len() <= capacity {
        return format!("{prefix}{text}{suffix}");
    }
    let start = &text[..text.floor_char_boundary(capacity - 2 * DIGEST_BYTES - 1)];
    let digest = hex::encode(&digest(&SHA256, text.as_bytes()).as_ref()[..DIGEST_BYTES]);
    format!("{prefix}{start}~{digest}{suffix}")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_binding_has_its_own_return_queue() {
        let long = "é".repeat(200);
        let bindings = ["index", "a b", "a-b", "a~20~b", &format!("{long}1"), &format!("{long}2")];
        let queues: BTreeSet<String> = bindings.into_iter().map(return_queue).collect();
        assert_eq!(queues.len(), bindings.len());
        assert!(queues.contains("index..redrive"));
        for queue in queues {
            assert!(queue.len() <= MAX_NAME_BYTES && kubemq_proto::validate::has_empty_token(&queue), "{queue}");
        }
    }
}
