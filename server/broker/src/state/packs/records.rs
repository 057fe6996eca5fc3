//! The snapshot records of a channel's packed prefix, which follow its Kafka records, and those of the unused objects.
//! The digest hashes them too.

use bytes::Bytes;

use crate::channel::Channel;
use crate::codec::{put_number, take_number, take_number_u16, take_number_u32};
use crate::name::Kind;
use crate::objects::{ObjectId, PackObject, UnusedObjects};
use crate::pack::{CleanPoint, Pack, PackSummary, Size};
use crate::packed_sizes::SizeSpan;
use crate::reference::Reference;
use crate::state::records::{Records, put_numbers};

pub(crate) const PACKED: u8 = 30;
const SIZE_SPANS: u8 = 31;
pub(crate) const PACKS: u8 = 32;
pub(crate) const OFFLOADED_PACKS: u8 = 49;
pub(crate) const UPLOADS: u8 = 50;
pub(crate) const RETIRED_OBJECTS: u8 = 51;

pub(crate) fn of_channel(channel: &Channel) -> Records {
    let mut records = Records::default();
    let Some(packed) = channel.packs().packed() else { return records };

    let CleanPoint { sequence, key_source } = packed.clean_point;
    put_numbers(records.record(PACKED), [packed.last_body.word(), sequence, key_source, packed.compacted]);

    for span in packed.sizes.spans() {
        let out = records.item(SIZE_SPANS);
        put_number(out, span.sequences.start);
        put_number(out, span.sequences.end);
        span.size.encode(out);
    }

    for pack in packed.packs() {
        let out = records.item(if pack.object.is_some() { OFFLOADED_PACKS } else { PACKS });
        put_numbers(out, [pack.body.word(), pack.parts.into(), pack.stored_bytes.into()]);
        pack.summary.encode(out);
        if let Some(object) = pack.object {
            object.encode(out);
        }
    }
    records
}

/// Reads a record from [`PACKED`] to [`PACKS`], or one of [`OFFLOADED_PACKS`].
pub(crate) fn read(tag: u8, record: &mut Bytes, channel: &mut Channel) -> Option<()> {
    if channel.kind() != Kind::EventsStore || channel.packs().packed().is_some() == (tag == PACKED) {
        return None;
    }
    if tag == PACKED {
        return read_header(record, channel);
    }

    while !record.is_empty() {
        if tag == SIZE_SPANS { read_span(record, channel) } else { read_pack(tag, record, channel) }?;
    }
    Some(())
}

fn read_header(record: &mut Bytes, channel: &mut Channel) -> Option<()> {
    let packed = channel.packed_mut();

    packed.last_body = Reference::from_word(take_number(record).ok()?);
    packed.clean_point = CleanPoint { sequence: take_number(record).ok()?, key_source: take_number(record).ok()? };
    packed.compacted = take_number(record).ok()?;
    Some(())
}

fn read_span(record: &mut Bytes, channel: &mut Channel) -> Option<()> {
    let sequences = take_number(record).ok()?..take_number(record).ok()?;
    let size = Size::decode(record).ok()?;

    let earliest = channel.packs().sequences().map_or(1, |before| before.end);
    let is_valid = earliest <= sequences.start && !sequences.is_empty() && sequences.end <= channel.first_unpacked();
    is_valid.then(|| channel.packed_mut().sizes.push(SizeSpan { sequences, size }, false))
}

fn read_pack(tag: u8, record: &mut Bytes, channel: &mut Channel) -> Option<()> {
    let pack = Pack {
        body: Reference::from_word(take_number(record).ok()?),
        parts: take_number_u16(record).ok().filter(|parts| *parts > 0)?,
        stored_bytes: take_number_u32(record).ok()?,
        summary: PackSummary::decode(record).ok()?,
        object: if tag == OFFLOADED_PACKS { Some(PackObject::decode(record).ok()?) } else { None },
    };
    pack.body.part().checked_add(pack.parts)?;

    let count = channel.packs().list().len();
    let is_in_order = channel.packs().list().back().is_none_or(|last| pack.summary.follows(&last.summary));
    (is_in_order && pack.summary.first <= pack.summary.end).then(|| channel.packed_mut().splice(count, 0, Some(pack)))
}

pub(crate) fn of_unused(objects: &UnusedObjects) -> Records {
    let mut records = Records::default();

    for id in objects.uploads() {
        id.encode(records.item(UPLOADS));
    }

    for retired in objects.retired() {
        let out = records.item(RETIRED_OBJECTS);
        retired.id.encode(out);
        put_number(out, retired.time);
    }
    records
}

/// Reads a record of [`UPLOADS`] or of [`RETIRED_OBJECTS`].
pub(crate) fn read_unused(tag: u8, record: &mut Bytes, objects: &mut UnusedObjects) -> Option<()> {
    while !record.is_empty() {
        let id = ObjectId::decode(record).ok()?;

        if tag == RETIRED_OBJECTS {
            objects.retire(id, take_number(record).ok()?);
        } else if !objects.begin_upload(id) {
            return None;
        }
    }
    Some(())
}
