//! The encoding of a channel's documents, and the conditions on a channel that guard a chain.

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, put_number, put_slice, take_byte, take_bytes, take_count, take_number};
use crate::limits::MAX_PUT_DOCUMENTS;
use crate::name::ChannelId;

const MISSING: u8 = 1;
const IS: u8 = 2;
const IS_EMPTY: u8 = 3;
const NO_DOCUMENTS: u8 = 4;
const DOCUMENT: u8 = 5;
const NOTHING_FROM: u8 = 6;

/// What a [`Step::Channel`](super::Step::Channel) requires of its channel. All but the first require that it exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// It does not exist.
    Missing,
    /// It has this id.
    Is(ChannelId),
    /// It has no stored or delayed message.
    IsEmpty,
    /// It has no delayed message, and has not assigned this sequence yet.
    NothingFrom(u64),
    /// None of its documents has a name with this prefix.
    NoDocuments {
        /// The prefix.
        prefix: Bytes,
    },
    /// One of its documents has this value.
    Document {
        /// The document's name.
        name: Bytes,
        /// The value. An empty one means that the document must not exist.
        value: Bytes,
    },
}

impl Condition {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Missing => out.put_u8(MISSING),
            Self::Is(id) => {
                out.put_u8(IS);
                put_number(out, id.0);
            }
            Self::IsEmpty => out.put_u8(IS_EMPTY),
            Self::NothingFrom(sequence) => {
                out.put_u8(NOTHING_FROM);
                put_number(out, *sequence);
            }
            Self::NoDocuments { prefix } => {
                out.put_u8(NO_DOCUMENTS);
                put_slice(out, prefix);
            }
            Self::Document { name, value } => {
                out.put_u8(DOCUMENT);
                put_slice(out, name);
                put_slice(out, value);
            }
        }
    }

    pub(super) fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        match take_byte(from)? {
            MISSING => Ok(Self::Missing),
            IS => Ok(Self::Is(ChannelId(take_number(from)?))),
            IS_EMPTY => Ok(Self::IsEmpty),
            NOTHING_FROM => Ok(Self::NothingFrom(take_number(from)?)),
            NO_DOCUMENTS => Ok(Self::NoDocuments { prefix: take_bytes(from)? }),
            DOCUMENT => Ok(Self::Document { name: take_bytes(from)?, value: take_bytes(from)? }),
            other => Err(DecodeError::UnknownCode(other)),
        }
    }
}

pub(super) fn put_documents(out: &mut BytesMut, documents: &[(Bytes, Bytes)]) {
    put_number(out, documents.len() as u64);

    for (name, value) in documents {
        put_slice(out, name);
        put_slice(out, value);
    }
}

pub(super) fn take_documents(from: &mut Bytes) -> Result<Vec<(Bytes, Bytes)>, DecodeError> {
    let count = take_count(from, MAX_PUT_DOCUMENTS)?;

    (0..count).map(|_| Ok((take_bytes(from)?, take_bytes(from)?))).collect()
}
