//! Finds the bindings of one exchange that match a message, by walking the trie of their names.

use std::collections::BTreeSet;

use bytes::Bytes;
use kubemq_broker::{Channel, ChannelId};
use kubemq_proto::amqp::{Table, Value};

use crate::documents::{Binding, ExchangeKind, Path, Unreadable, has_any, header_segment, words};

/// Returns the destinations of the matching bindings. Some may be void, or repeated.
pub(super) fn destinations(
    exchange: &Channel,
    kind: ExchangeKind,
    keys: &[Bytes],
    headers: Option<&Table>,
) -> Result<Vec<ChannelId>, Unreadable> {
    let paths = match kind {
        ExchangeKind::Direct => keys.iter().map(|key| Path::root().child(key)).collect(),
        ExchangeKind::Fanout => vec![Path::root()],
        ExchangeKind::Topic => keys.iter().flat_map(|key| topic_paths(exchange, &words(key))).collect(),
        ExchangeKind::Headers => header_paths(exchange, headers),
    };

    let mut destinations = Vec::new();
    for path in paths {
        for (_, document) in exchange.documents().list(&path.bindings()) {
            destinations.push(Binding::destination_in(document)?);
        }
    }
    Ok(destinations)
}

/// Returns the nodes whose patterns match all the words.
fn topic_paths(exchange: &Channel, words: &[&[u8]]) -> Vec<Path> {
    let mut found = Vec::new();
    // Each node comes with the number of words that it has matched.
    let mut pending = vec![(Path::root(), 0)];
    // Without this, a pattern with many `#` would take exponential time.
    let mut seen = BTreeSet::new();

    while let Some((path, matched)) = pending.pop() {
        let child = |segment: &[u8]| Some(path.child(segment)).filter(|child| has_any(exchange, child.subtree()));

        if let Some(any_words) = child(b"#") {
            let unseen = (matched..=words.len()).filter(|matched| seen.insert((any_words.clone(), *matched)));
            pending.extend(unseen.map(|matched| (any_words.clone(), matched)));
        }

        let Some(word) = words.get(matched) else {
            found.push(path);
            continue;
        };
        let literal = Some(*word).filter(|word| !matches!(*word, b"*" | b"#")).and_then(child);
        pending.extend(literal.into_iter().chain(child(b"*")).map(|child| (child, matched + 1)));
    }
    found
}

/// Returns the nodes whose paths consist only of these headers.
fn header_paths(exchange: &Channel, headers: Option<&Table>) -> Vec<Path> {
    let headers = headers.into_iter().flat_map(Table::iter);
    let segments = headers.flat_map(|(name, value)| [header_segment(name, value), header_segment(name, &Value::Void)]);
    let segments: Vec<_> = segments.collect::<BTreeSet<_>>().into_iter().collect();

    let mut found = Vec::new();
    // The segments of a path ascend, so each node comes with those that may follow it.
    let mut pending = vec![(Path::root(), &segments[..])];
    while let Some((path, later)) = pending.pop() {
        for (index, segment) in later.iter().enumerate() {
            let child = path.child(segment);
            if has_any(exchange, child.subtree()) {
                pending.push((child, &later[index + 1..]));
            }
        }
        found.push(path);
    }
    found
}
