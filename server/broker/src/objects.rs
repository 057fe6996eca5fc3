//! The objects in a bucket that hold the blocks of offloaded packs.
//!
//! The state knows every object's name from before its upload until after its deletion. A name is first an upload, then
//! belongs to a pack unless the upload is abandoned, and is finally retired. It never moves backward, so a node may act
//! on a retirement however far it lags behind.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::codec::{DecodeError, Malformed, put_number, take_number, take_number_u32};
use crate::limits::MAX_FORGOTTEN_OBJECTS;

/// The folder of the bucket that holds offloaded events.
pub const OBJECT_FOLDER: &str = "events";

/// Identifies one attempt to upload an object. It is displayed as the object's name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectId {
    /// When the upload began, in nanoseconds of cluster time.
    pub time: u64,
    /// Tells apart uploads with the same time, including those of a restored or copied cluster.
    pub random: u64,
}

impl ObjectId {
    /// Returns the object's name in the bucket. Names sort like their ids.
    #[must_use]
    pub fn name(self) -> String {
        self.to_string()
    }

    /// Returns the id that has exactly this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let (time, random) = name.strip_prefix(OBJECT_FOLDER)?.strip_prefix('/')?.split_once('-')?;
        let id = Self { time: u64::from_str_radix(time, 16).ok()?, random: u64::from_str_radix(random, 16).ok()? };

        (id.name() == name).then_some(id)
    }

    pub(crate) fn encode(self, out: &mut BytesMut) {
        put_number(out, self.time);
        put_number(out, self.random);
    }

    pub(crate) fn decode(from: &mut Bytes) -> Result<Self, Malformed> {
        Ok(Self { time: take_number(from)?, random: take_number(from)? })
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{OBJECT_FOLDER}/{:016x}-{:016x}", self.time, self.random)
    }
}

/// The object of an offloaded pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PackObject {
    /// Its id.
    pub id: ObjectId,
    bytes: NonZeroU32,
}

impl PackObject {
    /// Describes an object, unless it is empty or has 4 GiB or more.
    #[must_use]
    pub fn new(id: ObjectId, bytes: u64) -> Option<Self> {
        Some(Self { id, bytes: NonZeroU32::new(u32::try_from(bytes).ok()?)? })
    }

    /// Returns its size in the bucket.
    #[must_use]
    pub fn bytes(self) -> u64 {
        self.bytes.get().into()
    }

    pub(crate) fn encode(self, out: &mut BytesMut) {
        self.id.encode(out);
        put_number(out, self.bytes());
    }

    pub(crate) fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        let id = ObjectId::decode(from)?;

        Self::new(id, take_number_u32(from)?.into()).ok_or(DecodeError::Number)
    }
}

/// An object that the state will never need again. Older backups may still need it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetiredObject {
    /// Its id.
    pub id: ObjectId,
    /// When it was retired, in nanoseconds of cluster time.
    pub time: u64,
}

/// The objects that may be in the bucket, but belong to no pack.
#[derive(Clone, Debug, Default)]
pub struct UnusedObjects {
    uploads: Arc<BTreeSet<ObjectId>>,
    retired: Arc<VecDeque<RetiredObject>>,
}

impl UnusedObjects {
    /// Returns the uploads that are in progress or have failed, oldest first.
    #[must_use]
    pub fn uploads(&self) -> &BTreeSet<ObjectId> {
        &self.uploads
    }

    /// Returns the retired objects, in the order of their retirement.
    #[must_use]
    pub fn retired(&self) -> &VecDeque<RetiredObject> {
        &self.retired
    }

    /// Returns the uploads and the retired objects.
    pub fn ids(&self) -> impl Iterator<Item = ObjectId> + '_ {
        self.uploads.iter().copied().chain(self.retired.iter().map(|retired| retired.id))
    }

    /// Returns the number of [`Self::ids`].
    #[must_use]
    pub fn count(&self) -> usize {
        self.uploads.len() + self.retired.len()
    }

    /// Returns whether the upload is new.
    pub(crate) fn begin_upload(&mut self, id: ObjectId) -> bool {
        Arc::make_mut(&mut self.uploads).insert(id)
    }

    /// Returns whether the upload had begun and was not abandoned.
    pub(crate) fn finish_upload(&mut self, id: ObjectId) -> bool {
        Arc::make_mut(&mut self.uploads).remove(&id)
    }

    pub(crate) fn abandon_uploads(&mut self, before: u64, now: u64) {
        while let Some(id) = self.uploads.first().copied().filter(|id| id.time < before) {
            self.finish_upload(id);
            self.retire(id, now);
        }
    }

    pub(crate) fn retire(&mut self, id: ObjectId, time: u64) {
        Arc::make_mut(&mut self.retired).push_back(RetiredObject { id, time });
    }

    /// Removes the retired objects that are among `deleted`. Without `searches_all`, only the oldest are considered.
    pub(crate) fn forget(&mut self, deleted: &[ObjectId], searches_all: bool) {
        let deleted: BTreeSet<&ObjectId> = deleted.iter().collect();
        let retired = Arc::make_mut(&mut self.retired);
        let mut count = retired.len().min(MAX_FORGOTTEN_OBJECTS);
        if searches_all {
            let matches = retired.iter().enumerate().filter(|(_, object)| deleted.contains(&object.id));
            count = matches.take(deleted.len()).fold(count, |count, (index, _)| count.max(index + 1));
        }

        let kept: Vec<RetiredObject> = retired.drain(..count).filter(|object| !deleted.contains(&object.id)).collect();
        for object in kept.into_iter().rev() {
            retired.push_front(object);
        }

        if retired.len() < retired.capacity() / 4 {
            retired.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_behind_many_that_must_stay_can_be_forgotten() {
        let id = |time| ObjectId { time, random: 0 };
        let count = 3 * MAX_FORGOTTEN_OBJECTS;
        let mut unused = UnusedObjects::default();
        (0..count as u64).for_each(|time| unused.retire(id(time), time));

        unused.forget(&[id(600)], false);
        assert_eq!(unused.count(), count);

        unused.forget(&[id(600), id(500)], true);
        assert!(unused.ids().eq((0..count as u64).filter(|time| ![500, 600].contains(time)).map(id)));
    }
}
