//! What the port stores with a channel. These encodings are part of the data format.
//!
//! | Name | Channel | Content |
//! |---|---|---|
//! | `a` | queue | The arguments that the rules obey, which the core's `ARGUMENTS_DOCUMENT` names |
//! | `b` PATH | exchange | A binding from it, under each of its paths |
//! | `c` … | queue | The [`Holder`] of one consumer |
//! | `d` | both | Its declaration |
//! | `f` | forward queue | The [`Forwarding`] of its messages |
//! | `o` | queue | The [`Holder`] of an exclusive queue |
//! | `r` ID | both | A binding to it |
//! | `u` | queue | When it was last used, if it expires |

mod arguments;
mod binding;
mod exchange;
mod holder;
mod queue;
mod usage;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use kubemq_broker::{Channel, ChannelId, Condition, Kind, Name, Operation, Step};

pub(crate) use self::arguments::{DeadLetterExchange, Declared, check_consumer_arguments, first_difference};
pub(crate) use self::binding::{Binding, Path, header_segment};
pub use self::exchange::{ExchangeDeclaration, ExchangeKind};
pub(crate) use self::exchange::{ExchangeSummary, PREDECLARED};
pub(crate) use self::holder::{Holder, Owner};
pub use self::queue::QueueDeclaration;
pub(crate) use self::queue::{Forwarding, StoredQueue};
pub(crate) use self::usage::{ConsumerName, LastUse};
use crate::exception::{Code, Exception};

pub(crate) const BINDINGS: &[u8] = b"b";
pub(crate) const CONSUMERS: &[u8] = b"c";
pub(crate) const EXCLUSIVE_CONSUMERS: &[u8] = b"cx";
pub(crate) const SHARED_CONSUMERS: &[u8] = b"cs";
pub(crate) const DECLARATION: &[u8] = b"d";
pub(crate) const FORWARDING: &[u8] = b"f";
pub(crate) const EXCLUSIVE_HOLDER: &[u8] = b"o";
pub(crate) const INCOMING_BINDINGS: &[u8] = b"r";
pub(crate) const LAST_USE: &[u8] = b"u";

/// A stored document does not decode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a stored declaration cannot be read; delete the queue or exchange, and declare it again")]
pub(crate) struct Unreadable;

impl From<bytes::TryGetError> for Unreadable {
    fn from(_: bytes::TryGetError) -> Self {
        Self
    }
}

impl From<Unreadable> for Exception {
    fn from(error: Unreadable) -> Self {
        Code::InternalError.because(error)
    }
}

/// The kind and name of a channel, from which the steps of a chain are built.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    pub kind: Kind,
    pub name: Name,
}

impl Address {
    pub(crate) fn of(channel: &Channel) -> Result<Self, Unreadable> {
        Ok(Self { kind: channel.kind(), name: Name::new(channel.name()).map_err(|_| Unreadable)? })
    }

    pub(crate) fn require(&self, condition: Condition) -> Step {
        Step::Channel { kind: self.kind, name: self.name.clone(), condition }
    }

    pub(crate) fn require_id(&self, id: ChannelId) -> Step {
        self.require(Condition::Is(id))
    }

    pub(crate) fn require_none(&self, prefix: &'static [u8]) -> Step {
        self.require(Condition::NoDocuments { prefix: prefix.into() })
    }

    pub(crate) fn require_document(&self, name: impl Into<Bytes>, value: Bytes) -> Step {
        self.require(Condition::Document { name: name.into(), value })
    }

    pub(crate) fn create(&self) -> Step {
        Step::Run(Operation::Create { kind: self.kind, channel: self.name.clone() })
    }

    pub(crate) fn delete(&self) -> Step {
        Step::Run(Operation::Delete { kind: self.kind, channel: self.name.clone() })
    }

    pub(crate) fn put(&self, documents: Vec<(Bytes, Bytes)>) -> Step {
        Step::Run(Operation::PutDocuments { kind: self.kind, channel: self.name.clone(), documents })
    }

    pub(crate) fn remove(&self, names: impl IntoIterator<Item = Bytes>) -> Step {
        self.put(names.into_iter().map(|name| (name, Bytes::new())).collect())
    }
}

/// Returns whether a channel has a document whose name starts with `prefix`.
pub(crate) fn has_any(channel: &Channel, prefix: &[u8]) -> bool {
    channel.documents().list(prefix).next().is_some()
}

fn put_field(out: &mut BytesMut, field: &[u8]) {
    out.put_u32(u32::try_from(field.len()).unwrap_or(u32::MAX));
    out.put_slice(field);
}

fn take_field(from: &mut Bytes) -> Result<Bytes, Unreadable> {
    let length = from.try_get_u32()? as usize;

    if length <= from.len() { Ok(from.split_to(length)) } else { Err(Unreadable) }
}

fn take_text(from: &mut Bytes) -> Result<String, Unreadable> {
    String::from_utf8(take_field(from)?.into()).map_err(|_| Unreadable)
}

fn take_table(from: &mut Bytes) -> Result<kubemq_proto::amqp::Table, Unreadable> {
    kubemq_proto::amqp::Table::decode(from).map_err(|_| Unreadable)
}

fn take_flag(from: &mut Bytes) -> Result<bool, Unreadable> {
    Ok(from.try_get_u8()? != 0)
}

#[cfg(test)]
pub(crate) mod tests;
