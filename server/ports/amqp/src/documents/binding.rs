//! Bindings, and the names under which their exchange stores them.
//!
//! A name is a path of segments, followed by the binding's id. The documents are sorted by name, so they form a trie, in
//! which routing finds the matching bindings without looking at the others.
//!
//! | Exchange | Path |
//! |---|---|
//! | direct | The key, as one segment |
//! | fanout | Empty |
//! | topic | The words of the pattern |
//! | headers | A hash of each name and value, sorted. With `x-match: any`, each of these is a path of its own |

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use kubemq_broker::ChannelId;
use kubemq_proto::amqp::{Table, Value};
use ring::digest::{Context, SHA256};

use super::{BINDINGS, ExchangeKind, INCOMING_BINDINGS, Unreadable, put_field, take_field, take_table};
use crate::exception::{Code, Exception};

/// The max number of headers in one binding.
const MAX_HEADERS: usize = 50;

const MATCH: &str = "x-match";
const END_OF_PATH: u8 = 0;
const SEGMENT: u8 = 1;

type Hash = [u8; 16];

/// The start of the names of the bindings at or below one node of the trie.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Path(Vec<u8>);

impl Path {
    pub(crate) fn root() -> Self {
        Self(BINDINGS.to_vec())
    }

    /// Returns the path one segment further down. A segment has at most 255 bytes, as a key has.
    pub(crate) fn child(&self, segment: &[u8]) -> Self {
        debug_assert!(segment.len() <= u8::MAX.into(), "a segment is part of a short string");

        Self([&self.0[..], &[SEGMENT, u8::try_from(segment.len()).unwrap_or(u8::MAX)], segment].concat())
    }

    /// Returns the prefix of the bindings at this node and below it.
    pub(crate) fn subtree(&self) -> &[u8] {
        &self.0
    }

    /// Returns the prefix of the bindings below this node.
    pub(crate) fn descendants(&self) -> Vec<u8> {
        [&self.0[..], &[SEGMENT]].concat()
    }

    /// Returns the prefix of the bindings at exactly this node.
    pub(crate) fn bindings(mut self) -> Vec<u8> {
        self.0.push(END_OF_PATH);
        self.0
    }
}

/// A binding. It names both ends by id, so it is void as soon as one of them is deleted.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Binding {
    pub destination: ChannelId,
    pub source: ChannelId,
    pub key: Bytes,
    pub arguments: Table,
}

impl Binding {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u64(self.destination.0);
        out.put_u64(self.source.0);
        put_field(&mut out, &self.key);
        self.arguments.encode(&mut out);
        out.freeze()
    }

    pub(crate) fn decode(document: &Bytes) -> Result<Self, Unreadable> {
        let mut from = document.clone();

        Ok(Self {
            destination: ChannelId(from.try_get_u64()?),
            source: ChannelId(from.try_get_u64()?),
            key: take_field(&mut from)?,
            arguments: take_table(&mut from)?,
        })
    }

    /// Reads only the destination of a stored binding.
    #[inline]
    pub(crate) fn destination_in(mut document: &[u8]) -> Result<ChannelId, Unreadable> {
        Ok(ChannelId(document.try_get_u64()?))
    }

    /// Returns the name of its document in the destination.
    pub(crate) fn incoming_name(&self) -> Bytes {
        [INCOMING_BINDINGS, &self.id()].concat().into()
    }

    /// Returns the names of its documents in a source of this kind.
    pub(crate) fn names(&self, kind: ExchangeKind) -> Result<Vec<Bytes>, Exception> {
        let root = Path::root();
        let paths = match kind {
            ExchangeKind::Direct => vec![root.child(&self.key)],
            ExchangeKind::Fanout => vec![root],
            ExchangeKind::Topic => vec![words(&self.key).into_iter().fold(root, |path, word| path.child(word))],
            ExchangeKind::Headers => self.header_paths()?,
        };

        let id = self.id();
        Ok(paths.into_iter().map(|path| [&path.bindings()[..], &id].concat().into()).collect())
    }

    fn header_paths(&self) -> Result<Vec<Path>, Exception> {
        let mode = self.arguments.get(MATCH).map_or(Some("all"), Value::as_str);
        let Some(mode @ ("all" | "any" | "all-with-x" | "any-with-x")) = mode else {
            let reason = "Invalid x-match field value; expected all, any, all-with-x, or any-with-x";
            return Err(Code::PreconditionFailed.because(reason));
        };

        let counts = |name: &Bytes| name != MATCH && (mode.ends_with("-x") || !name.starts_with(b"x-"));
        let headers = self.arguments.iter().filter(|(name, _)| counts(name));
        let mut segments: Vec<Hash> = headers.map(|(name, value)| header_segment(name, value)).collect();
        segments.sort_unstable();
        segments.dedup();
        if segments.len() > MAX_HEADERS {
            return Err(
                Code::PreconditionFailed.because(format_args!("a binding may match at most {MAX_HEADERS} headers"))
            );
        }

        Ok(if mode.starts_with("all") {
            vec![segments.iter().fold(Path::root(), |path, segment| path.child(segment))]
        } else if segments.is_empty() {
            // Such a binding matches nothing, and no header has an empty hash.
            vec![Path::root().child(&[])]
        } else {
            segments.iter().map(|segment| Path::root().child(segment)).collect()
        })
    }

    /// Identifies the binding, whatever the order of its arguments.
    fn id(&self) -> Hash {
        let mut arguments: Vec<Hash> = self.arguments.iter().map(|(name, value)| header_segment(name, value)).collect();
        arguments.sort_unstable();

        let ends = [self.source.0, self.destination.0].map(u64::to_be_bytes);
        hash(&[ends.as_flattened(), &self.key, arguments.as_flattened()])
    }
}

/// Splits the pattern of a topic exchange. An empty one has no words.
fn words(key: &[u8]) -> Vec<&[u8]> {
    if key.is_empty() { Vec::new() } else { key.split(|byte| *byte == b'.').collect() }
}

/// Returns the segment of a header. Integers of different widths are equal, and so are strings and byte arrays. In a
/// binding, a void value stands for any.
pub(crate) fn header_segment(name: &[u8], value: &Value) -> Hash {
    if let Some(number) = value.as_integer() {
        return hash(&[name, b"integer", &number.to_be_bytes()]);
    }
    if let Value::Text(text) | Value::Bytes(text) = value {
        return hash(&[name, b"text", text]);
    }

    let mut encoded = BytesMut::new();
    value.encode(&mut encoded);
    hash(&[name, b"other", &encoded])
}

fn hash(parts: &[&[u8]]) -> Hash {
    let mut context = Context::new(&SHA256);
    for part in parts {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }

    let mut hash = Hash::default();
    hash.copy_from_slice(&context.finish().as_ref()[..size_of::<Hash>()]);
    hash
}
