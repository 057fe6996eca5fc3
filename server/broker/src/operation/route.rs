//! Routes: one message for several queues, which share its body.
//!
//! The list of queues stays encoded until the route is applied, so that reading the body takes the same time however
//! long the list is.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::Operation;
use super::codes::{ROUTE, VERSION};
use crate::codec::{
    DecodeError, put_number, put_optional, put_text, take_byte, take_bytes, take_number, take_optional,
};
use crate::limits::MAX_ROUTE_TARGETS;
use crate::name::{ChannelId, Name};
use crate::options::PublishOptions;

const NO_OPTIONS: u8 = 0;
const OPTIONS: u8 = 1;
const EXTENDED_OPTIONS: u8 = 2;

/// What an [`Operation::Route`] says for all its queues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteHeader {
    /// Delay in milliseconds; 0 for none. A timer is identified by its body, so only a route to one queue may have a delay
    /// or a due time.
    pub delay_ms: u64,
    /// The TTL that is read with the body. A queue in which the message has another one indexes it individually.
    pub expiration_ms: u64,
    /// Whether the message comes from another queue. A full target then rejects the whole route, so that it stays there.
    /// Only the quotas that `died_in` is not under can reject it, and none if there is no such queue.
    pub is_returned: bool,
    /// The queue that it died in, for the queues that store it as a dead letter.
    pub died_in: Option<Arc<str>>,
}

/// One queue of an [`Operation::Route`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The queue.
    pub queue: ChannelId,
    /// The message's TTL there, in milliseconds; 0 means that it never expires.
    pub expiration_ms: u64,
    /// What the queue's rules require.
    pub options: Option<Box<PublishOptions>>,
}

impl Target {
    fn encode(&self, out: &mut BytesMut) {
        put_number(out, self.queue.0);
        put_number(out, self.expiration_ms);

        let Some(options) = &self.options else { return out.put_u8(NO_OPTIONS) };
        out.put_u8(if options.is_extended() { EXTENDED_OPTIONS } else { OPTIONS });
        options.encode(out);
    }

    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        let queue = ChannelId(take_number(from)?);
        let expiration_ms = take_number(from)?;
        let options = match take_byte(from)? {
            NO_OPTIONS => None,
            OPTIONS => Some(Box::new(PublishOptions::decode(from)?)),
            EXTENDED_OPTIONS => Some(Box::new(PublishOptions::decode(from)?.decode_extension(from)?)),
            _ => return Err(DecodeError::Number),
        };

        Ok(Self { queue, expiration_ms, options })
    }
}

/// The encoded queues of an [`Operation::Route`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Targets(Bytes);

impl Targets {
    /// Encodes targets, whose ids must ascend.
    #[must_use]
    pub fn new(targets: &[Target]) -> Self {
        let mut out = BytesMut::new();
        targets.iter().for_each(|target| target.encode(&mut out));

        Self(out.freeze())
    }

    /// Decodes the targets.
    ///
    /// # Errors
    ///
    /// If they are malformed or too many, or their ids do not ascend.
    pub fn decode(self) -> Result<Vec<Target>, DecodeError> {
        let Self(mut rest) = self;
        let mut targets: Vec<Target> = Vec::new();

        while !rest.is_empty() {
            let target = Target::decode(&mut rest)?;
            if targets.last().is_some_and(|last| last.queue >= target.queue) {
                return Err(DecodeError::Number);
            }
            if targets.len() == MAX_ROUTE_TARGETS {
                return Err(DecodeError::TooMany);
            }
            targets.push(target);
        }
        Ok(targets)
    }
}

/// Writes an [`Operation::Route`] up to its message; everything appended to `out` afterward is the message. The ids of
/// the targets must ascend.
pub fn put_route_header(out: &mut BytesMut, header: &RouteHeader, targets: &[Target]) {
    put_header(out, header, |out| targets.iter().for_each(|target| target.encode(out)));
}

fn put_header(out: &mut BytesMut, header: &RouteHeader, put_targets: impl FnOnce(&mut BytesMut)) {
    out.put_slice(&[ROUTE, VERSION, header.is_returned.into()]);
    put_number(out, header.delay_ms);
    put_number(out, header.expiration_ms);
    put_optional(out, header.died_in.as_deref(), put_text);

    out.put_u32_le(0);
    let start = out.len();
    put_targets(out);

    let length = u32::try_from(out.len() - start).unwrap_or(u32::MAX);
    out[start - size_of::<u32>()..start].copy_from_slice(&length.to_le_bytes());
}

pub(super) fn encode(out: &mut BytesMut, header: &RouteHeader, targets: &Targets, message: &[u8]) {
    put_header(out, header, |out| out.put_slice(&targets.0));
    out.put_slice(message);
}

/// Decodes what follows the code and the version.
pub(super) fn decode(mut rest: Bytes) -> Result<Operation, DecodeError> {
    let is_returned = match take_byte(&mut rest)? {
        flag @ (0 | 1) => flag == 1,
        _ => return Err(DecodeError::Number),
    };
    let delay_ms = take_number(&mut rest)?;
    let expiration_ms = take_number(&mut rest)?;
    let died_in = take_optional(&mut rest, take_queue_name)?;

    let length = rest.try_get_u32_le().ok().and_then(|length| usize::try_from(length).ok());
    let length = length.filter(|length| *length <= rest.len()).ok_or(DecodeError::Truncated)?;
    let targets = Targets(rest.split_to(length));

    Ok(Operation::Route {
        header: RouteHeader { delay_ms, expiration_ms, is_returned, died_in },
        targets,
        message: rest,
    })
}

fn take_queue_name(from: &mut Bytes) -> Result<Arc<str>, DecodeError> {
    Ok(Name::from_bytes(take_bytes(from)?)?.as_str().into())
}
