//! Finds the bindings of one exchange that match a message, by walking the trie of their names.

use std::collections::BTreeSet;

use bytes::Bytes;
use kubemq_broker::wildcard::{Edge, PatternTrie};
use kubemq_broker::{Channel, ChannelId};
use kubemq_proto::amqp::{Table, Value};

use crate::documents::{Binding, ExchangeKind, Path, Unreadable, has_any, header_segment};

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
        ExchangeKind::Topic => topic_paths(&TopicBindings(exchange), keys),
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

/// Returns the nodes whose patterns match one of the keys, each once. An empty key has no words.
fn topic_paths(bindings: &TopicBindings<'_>, keys: &[Bytes]) -> Vec<Path> {
    let names = keys.iter().map(|key| Some(&key[..]).filter(|key| !key.is_empty()));
    let mut paths: Vec<Path> = names.flat_map(|name| bindings.matching_nodes(name)).collect();

    paths.sort_unstable();
    paths.dedup();
    paths
}

/// The patterns of a topic exchange.
struct TopicBindings<'a>(&'a Channel);

impl PatternTrie for TopicBindings<'_> {
    type Node = Path;

    fn root(&self) -> Path {
        Path::root()
    }

    fn child(&self, node: &Path, edge: Edge<'_>) -> Option<Path> {
        let segment: &[u8] = match edge {
            // In a pattern, these are always wildcards.
            Edge::Word(b"*" | b"#") => return None,
            Edge::Word(word) => word,
            Edge::One => b"*",
            Edge::Many => b"#",
        };

        Some(node.child(segment)).filter(|child| has_any(self.0, child.subtree()))
    }

    fn is_leaf(&self, node: &Path) -> bool {
        !has_any(self.0, &node.descendants())
    }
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
