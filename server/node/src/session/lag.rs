//! The lag of subscribers to stored events, for channel lists and metrics.

use std::cmp::Reverse;

use kubemq_broker::{Channel, Kind};
use kubemq_proto::subscribe::ONE_OFF_CLIENT_PREFIX;
use serde::Serialize;

/// The maximum number of subscribers reported per channel. The most recently active ones are chosen.
pub const MAX_REPORTED_SUBSCRIBERS: usize = 100;

/// The progress of one subscriber.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Lag {
    /// The client id of an individual subscriber, or the name of a consumer group.
    pub name: String,
    /// `client` or `group`.
    #[serde(rename = "type")]
    pub kind: &'static str,
    /// The sequence of the last event that it received.
    pub sequence: u64,
    /// The number of stored events that it has not received.
    pub lag: u64,
}

/// Returns the lag of a channel's subscribers, sorted by name. One-time subscribers are left out.
#[must_use]
pub fn lags(channel: &Channel) -> Vec<Lag> {
    if channel.kind() != Kind::EventsStore {
        return Vec::new();
    }
    let mut cursors: Vec<_> =
        channel.cursor_infos().filter(|cursor| !cursor.name.starts_with(ONE_OFF_CLIENT_PREFIX)).collect();
    cursors.sort_unstable_by_key(|cursor| Reverse(cursor.last_used));
    cursors.truncate(MAX_REPORTED_SUBSCRIBERS);
    let next = channel.next_sequence();
    let first = channel.first_sequence().unwrap_or(next);
    let mut lags: Vec<Lag> = cursors
        .iter()
        .map(|cursor| Lag {
            name: cursor.name.to_owned(),
            kind: if cursor.is_group { "group" } else { "client" },
            sequence: cursor.after,
            lag: next.saturating_sub(first.max(cursor.after + 1)),
        })
        .collect();
    lags.sort_unstable();
    lags
}

#[cfg(test)]
mod tests {
    use kubemq_broker::{BatchView, Name, Operation, Start, State, SubscriberKey};

    use super::*;

    #[test]
    fn the_most_recently_active_subscribers_are_reported() {
        let mut state = State::default();
        let mut apply = |operation: Operation| {
            let entry = state.entry() + 1;
            let operations = [operation.to_bytes()];
            let batch = BatchView { origin: 1, epoch: 1, number: entry, first_part: 1, operations: &operations };
            let _applied = state.apply(entry, entry, &[batch]);
            state.channel(Kind::EventsStore, "e").map(lags).unwrap_or_default()
        };
        let channel = || Name::new("e").unwrap();
        let names = (0..=MAX_REPORTED_SUBSCRIBERS).map(|number| format!("c{number:03}"));
        for name in names.chain([format!("{ONE_OFF_CLIENT_PREFIX}x")]) {
            let reader = SubscriberKey::client(&Name::new(&name).unwrap());
            apply(Operation::OpenCursor { channel: channel(), subscriber: reader, start: Start::First });
        }
        let lags = apply(Operation::Publish {
            kind: Kind::EventsStore,
            channel: channel(),
            delay_ms: 0,
            expiration_ms: 0,
            options: None,
            message: "event".into(),
        });
        assert_eq!(lags.len(), MAX_REPORTED_SUBSCRIBERS);
        assert_eq!(lags[0], Lag { name: "c001".to_owned(), kind: "client", sequence: 0, lag: 1 });
    }
}
