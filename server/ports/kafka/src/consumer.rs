//! What members of the protocol type `consumer` put into their subscriptions and assignments. Every version starts
//! with the same fields, and only those are read.

use bytes::Bytes;

use crate::protocol::codec::{DecodeError, Field, Format, Reader, Writer, structures};

/// The protocol type of ordinary consumers. Others, such as Kafka Connect, have formats of their own.
pub(crate) const PROTOCOL_TYPE: &str = "consumer";

structures! {
    Subscription { version: i16, topics: Vec<String> }
    Assignment { version: i16, assigned_partitions: Vec<AssignedTopic> }
    AssignedTopic { topic: String, partitions: Vec<i32> }
}

fn read<T: Field + Default>(bytes: &Bytes) -> T {
    // Like Kafka, the coordinator passes on what it cannot read.
    T::read(&mut Reader::new(bytes.clone(), Format { version: 0, is_flexible: false })).unwrap_or_default()
}

/// Returns the topics of a subscription.
pub(crate) fn subscribed_topics(subscription: &Bytes) -> Vec<String> {
    read::<Subscription>(subscription).topics
}

/// Returns the partitions of `topic` in a member's assignment, sorted.
#[must_use]
pub fn assigned_partitions(assignment: &Bytes, topic: &str) -> Vec<i32> {
    let topics = read::<Assignment>(assignment).assigned_partitions.into_iter();
    let mut partitions: Vec<i32> = topics.filter(|it| it.topic == topic).flat_map(|it| it.partitions).collect();
    partitions.sort_unstable();
    partitions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_fields_are_ignored_and_malformed_input_names_nothing() {
        let subscription = Bytes::from_static(b"\0\x03\0\0\0\x02\0\x01a\0\x01b\xff\xff\xff\xff later fields");
        assert_eq!(subscribed_topics(&subscription), ["a", "b"]);
        assert!(subscribed_topics(&subscription.slice(..10)).is_empty());
        let assignment = Bytes::from_static(b"\0\0\0\0\0\x01\0\x01a\0\0\0\x02\0\0\0\x07\0\0\0\x03\xff\xff\xff\xff");
        assert_eq!(assigned_partitions(&assignment, "a"), [3, 7]);
        assert!(assigned_partitions(&assignment, "b").is_empty());
    }
}
