//! The operations that store and replace [packs](crate::pack), with their encoding.

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};

use super::codes::{
    ABANDON_UPLOADS, ADD_PACK, BEGIN_UPLOAD, FORGET_OBJECTS, OFFLOAD, PACK_PART, REPLACE_PACKS, SET_CLEAN_POINT,
    SPLIT_SPAN, VERSION,
};
use crate::codec::{DecodeError, put_number, put_optional, take_count, take_number, take_number_u16, take_optional};
use crate::levels::Feature;
use crate::limits::{MAX_FORGOTTEN_OBJECTS, MAX_PACK_PARTS, MAX_PARTITIONS, MAX_REPLACED_PACKS, MAX_SEQUENCE_RANGES};
use crate::name::ChannelId;
use crate::objects::{ObjectId, PackObject};
use crate::pack::{CleanPoint, PackSummary, Size};
use crate::reference::Reference;

/// What precedes the content of a [`PackOperation::Part`].
pub const PACK_PART_HEADER: [u8; 2] = [PACK_PART, VERSION];

/// A replicated change to the packs of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PackOperation {
    /// Makes a pack hold a topic's oldest unpacked events.
    Add(AddPack),
    /// Replaces neighboring packs with one, or with none.
    Replace(ReplacePacks),
    /// A part of the pack, or the whole Kafka batch, that the operation before it stores. Alone, it is rejected.
    Part(Bytes),
    /// Prepares a trim that cuts through packed events.
    SplitSpan(SplitSpan),
    /// Records how far a topic is compacted.
    SetCleanPoint {
        /// The topic's channel.
        topic: ChannelId,
        /// The new clean point.
        point: CleanPoint,
    },
    /// Records an object's name before its upload, so that a failed upload leaves nothing unknown in the bucket.
    BeginUpload(ObjectId),
    /// Replaces neighboring packs with one whose blocks are in an object.
    Offload(Offload),
    /// Retires the objects of unfinished uploads.
    AbandonUploads {
        /// Uploads that began at this time or later continue.
        before: u64,
    },
    /// Reports that retired objects were deleted. Before level 9, only the oldest [`MAX_FORGOTTEN_OBJECTS`] are
    /// considered.
    ForgetObjects(Vec<ObjectId>),
}

/// The end of an upload. It is rejected as a conflict if a pack or the topic's document has changed, or if the upload
/// was abandoned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offload {
    /// The topic's channel.
    pub topic: ChannelId,
    /// The revision that the topic's document must have, where 0 means that it has none.
    pub revision: u64,
    /// The first part of each pack, in their order.
    pub replaced: Vec<Reference>,
    /// The object that has their blocks.
    pub object: PackObject,
}

impl Offload {
    /// The number of parts that follow the operation. Each is a copy of the object's directory.
    pub const PARTS: u16 = 2;
}

/// A pack whose parts follow the operation in the same batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewPack {
    /// The number of those parts; never 0.
    pub parts: u16,
    /// What it covers.
    pub summary: PackSummary,
}

/// The first packing of some events. It is rejected as a conflict if one of them has been packed in the meantime. Events
/// that have been trimmed in the meantime stay trimmed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddPack {
    /// The topic's channel.
    pub topic: ChannelId,
    /// Where the pack's first event was stored in the log.
    pub first_body: Reference,
    /// The pack.
    pub pack: NewPack,
    /// What it holds of the topic's channel and of its partitions.
    pub shares: Vec<PackShare>,
}

/// What a new pack holds of one channel: all its unpacked events below a sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PackShare {
    /// The channel.
    pub channel: ChannelId,
    /// That sequence.
    pub end: u64,
    /// The number and the sizes of those events.
    pub size: Size,
}

/// A rewrite of packs. It is rejected as a conflict unless they all still exist, and the events that it removes are
/// still retained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplacePacks {
    /// The topic's channel.
    pub topic: ChannelId,
    /// The revision that the topic's document must have, where 0 means that it has none. A compaction states it,
    /// and is also rejected while the topic has offloaded packs.
    pub revision: Option<u64>,
    /// The first part of each pack, in their order.
    pub replaced: Vec<Reference>,
    /// The pack that takes their position, unless none of their events is left.
    pub pack: Option<NewPack>,
    /// What the rewrite frees in each [span](crate::ChannelPacks::span_ends) of each channel.
    pub freed: Vec<Freed>,
}

/// What a rewrite frees among the retained events of one channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Freed {
    /// The channel.
    pub channel: ChannelId,
    /// The sequences among which it is freed.
    pub sequences: Range<u64>,
    /// The events that compaction removed, and the compressed bytes that are saved.
    pub size: Size,
}

/// Says how many of the events of a span come before a sequence. It is ignored if the span has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitSpan {
    /// The channel.
    pub channel: ChannelId,
    /// The number of events in the whole span.
    pub held: u64,
    /// From the start of the span to that sequence.
    pub sequences: Range<u64>,
    /// The number of events among those sequences.
    pub count: u64,
    /// Their original size.
    pub bytes: u64,
}

impl PackOperation {
    /// Returns how many of the operations after this one must be in the same batch.
    pub(crate) fn followers(&self) -> u16 {
        match self {
            Self::Add(add) => add.pack.parts,
            Self::Replace(replace) => replace.pack.map_or(0, |pack| pack.parts),
            Self::Offload(_) => Offload::PARTS,
            Self::Part(_)
            | Self::SplitSpan(_)
            | Self::SetCleanPoint { .. }
            | Self::BeginUpload(_)
            | Self::AbandonUploads { .. }
            | Self::ForgetObjects(_) => 0,
        }
    }

    /// Returns the feature whose level the operation needs.
    pub(crate) fn feature(&self) -> Feature {
        match self {
            Self::Add(_) | Self::Replace(_) | Self::Part(_) | Self::SplitSpan(_) | Self::SetCleanPoint { .. } => {
                Feature::Packs
            }
            Self::BeginUpload(_) | Self::Offload(_) | Self::AbandonUploads { .. } | Self::ForgetObjects(_) => {
                Feature::Offloading
            }
        }
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Add(add) => put_add(out, add),
            Self::Replace(replace) => put_replace(out, replace),
            Self::Part(content) => {
                out.put_slice(&PACK_PART_HEADER);
                out.put_slice(content);
            }
            Self::SplitSpan(SplitSpan { channel, held, sequences, count, bytes }) => {
                out.put_slice(&[SPLIT_SPAN, VERSION]);
                put_numbers(out, [channel.0, *held, sequences.start, sequences.end, *count, *bytes]);
            }
            Self::SetCleanPoint { topic, point } => {
                out.put_slice(&[SET_CLEAN_POINT, VERSION]);
                put_numbers(out, [topic.0, point.sequence, point.key_source]);
            }
            Self::BeginUpload(id) => {
                out.put_slice(&[BEGIN_UPLOAD, VERSION]);
                id.encode(out);
            }
            Self::Offload(Offload { topic, revision, replaced, object }) => {
                out.put_slice(&[OFFLOAD, VERSION]);
                put_numbers(out, [topic.0, *revision]);
                put_references(out, replaced);
                object.encode(out);
            }
            Self::AbandonUploads { before } => {
                out.put_slice(&[ABANDON_UPLOADS, VERSION]);
                put_number(out, *before);
            }
            Self::ForgetObjects(ids) => {
                out.put_slice(&[FORGET_OBJECTS, VERSION]);
                put_number(out, ids.len() as u64);
                for id in ids {
                    id.encode(out);
                }
            }
        }
    }

    /// Decodes what follows the code and the version.
    pub(super) fn decode(code: u8, from: &mut Bytes) -> Result<Self, DecodeError> {
        Ok(match code {
            ADD_PACK => Self::Add(take_add(from)?),
            REPLACE_PACKS => Self::Replace(take_replace(from)?),
            PACK_PART => Self::Part(std::mem::take(from)),
            SPLIT_SPAN => Self::SplitSpan(SplitSpan {
                channel: ChannelId(take_number(from)?),
                held: take_number(from)?,
                sequences: take_number(from)?..take_number(from)?,
                count: take_number(from)?,
                bytes: take_number(from)?,
            }),
            SET_CLEAN_POINT => Self::SetCleanPoint {
                topic: ChannelId(take_number(from)?),
                point: CleanPoint { sequence: take_number(from)?, key_source: take_number(from)? },
            },
            BEGIN_UPLOAD => Self::BeginUpload(ObjectId::decode(from)?),
            OFFLOAD => Self::Offload(Offload {
                topic: ChannelId(take_number(from)?),
                revision: take_number(from)?,
                replaced: take_list(from, MAX_REPLACED_PACKS, take_reference)?,
                object: PackObject::decode(from)?,
            }),
            ABANDON_UPLOADS => Self::AbandonUploads { before: take_number(from)? },
            FORGET_OBJECTS => {
                Self::ForgetObjects(take_list(from, MAX_FORGOTTEN_OBJECTS, |from| Ok(ObjectId::decode(from)?))?)
            }
            other => return Err(DecodeError::UnknownCode(other)),
        })
    }
}

fn put_numbers<const N: usize>(out: &mut BytesMut, numbers: [u64; N]) {
    numbers.into_iter().for_each(|number| put_number(out, number));
}

fn put_references(out: &mut BytesMut, references: &[Reference]) {
    put_number(out, references.len() as u64);
    for reference in references {
        put_number(out, reference.word());
    }
}

fn put_pack(out: &mut BytesMut, pack: NewPack) {
    put_number(out, pack.parts.into());
    pack.summary.encode(out);
}

fn put_add(out: &mut BytesMut, add: &AddPack) {
    out.put_slice(&[ADD_PACK, VERSION]);
    put_numbers(out, [add.topic.0, add.first_body.word()]);
    put_pack(out, add.pack);

    put_number(out, add.shares.len() as u64);
    for share in &add.shares {
        put_numbers(out, [share.channel.0, share.end]);
        share.size.encode(out);
    }
}

fn put_replace(out: &mut BytesMut, replace: &ReplacePacks) {
    out.put_slice(&[REPLACE_PACKS, VERSION]);
    put_number(out, replace.topic.0);
    put_optional(out, replace.revision, put_number);

    put_references(out, &replace.replaced);
    put_optional(out, replace.pack, put_pack);

    put_number(out, replace.freed.len() as u64);
    for freed in &replace.freed {
        put_numbers(out, [freed.channel.0, freed.sequences.start, freed.sequences.end]);
        freed.size.encode(out);
    }
}

fn take_list<T>(
    from: &mut Bytes,
    max: usize,
    take: impl Fn(&mut Bytes) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = take_count(from, max)?;

    (0..count).map(|_| take(from)).collect()
}

fn take_reference(from: &mut Bytes) -> Result<Reference, DecodeError> {
    Ok(Reference::from_word(take_number(from)?))
}

fn take_pack(from: &mut Bytes) -> Result<NewPack, DecodeError> {
    match take_number_u16(from)? {
        parts @ 1..=MAX_PACK_PARTS => Ok(NewPack { parts, summary: PackSummary::decode(from)? }),
        _ => Err(DecodeError::Number),
    }
}

fn take_add(from: &mut Bytes) -> Result<AddPack, DecodeError> {
    let take_share = |from: &mut Bytes| {
        Ok(PackShare { channel: ChannelId(take_number(from)?), end: take_number(from)?, size: Size::decode(from)? })
    };

    Ok(AddPack {
        topic: ChannelId(take_number(from)?),
        first_body: take_reference(from)?,
        pack: take_pack(from)?,
        shares: take_list(from, usize::from(MAX_PARTITIONS) + 1, take_share)?,
    })
}

fn take_replace(from: &mut Bytes) -> Result<ReplacePacks, DecodeError> {
    let take_freed = |from: &mut Bytes| {
        let channel = ChannelId(take_number(from)?);
        let sequences = take_number(from)?..take_number(from)?;
        Ok(Freed { channel, sequences, size: Size::decode(from)? })
    };

    Ok(ReplacePacks {
        topic: ChannelId(take_number(from)?),
        revision: take_optional(from, take_number)?,
        replaced: take_list(from, MAX_REPLACED_PACKS, take_reference)?,
        pack: take_optional(from, take_pack)?,
        freed: take_list(from, MAX_SEQUENCE_RANGES, take_freed)?,
    })
}
