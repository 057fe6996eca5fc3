//! Turns local packs into an object: commits a new name, uploads, reads the object back, and only then replaces the packs.

use bytes::Bytes;
use kubemq_broker::{ObjectId, Offload, PackObject, PackOperation};
use kubemq_formats::packs::{EncodedObject, ObjectBuilder, PackError};
use kubemq_replica::bucket::{BucketHandle, NotOwner};
use kubemq_storage::bucket::Bucket as _;

use super::MAX_UNUSED_OBJECTS;
use super::plan::Upload;
use crate::ownership::BucketOwner;
use crate::packing::Packer;
use crate::packing::error::PackingError;
use crate::packing::rewrite::read_parts;
use crate::packing::writer::propose;

/// How much of an object one request reads back.
const READ_BACK_BYTES: usize = 8 << 20;

impl Packer {
    pub(super) async fn offload(&self, upload: &Upload) -> Result<(), PackingError> {
        let bucket = self.bucket.as_ref().ok_or(NotOwner::NoBucket)?;
        let owner = &self.owner;
        self.check_upload(upload, owner)?;
        if self.shared_state.read(|state| state.packs().unused_objects().count()) >= MAX_UNUSED_OBJECTS {
            return Err(PackingError::TooManyUnusedObjects);
        }
        owner.confirm().await?;

        let EncodedObject { content, directory } = self.encode_object(upload).await?;
        let id = ObjectId { time: self.time.now().0, random: self.random.u64() };
        let object = PackObject::new(id, content.len() as u64).ok_or(PackError::Malformed("size"))?;
        propose(&self.catalog, &self.proposer, PackOperation::BeginUpload(id), Vec::new()).await?;

        bucket.put(&id.name(), content.clone()).await.map_err(|error| PackingError::object("upload", id, &error))?;
        read_back(bucket, id, content).await?;

        // A cluster that has adopted the bucket in the meantime does not know this object, and may delete it.
        owner.confirm().await?;
        self.check_upload(upload, owner)?;

        let replaced = upload.packs.iter().map(|pack| pack.body).collect();
        let offload = Offload { topic: upload.topic.id, revision: upload.revision, replaced, object };
        propose(
            &self.catalog,
            &self.proposer,
            PackOperation::Offload(offload),
            vec![directory; usize::from(Offload::PARTS)],
        )
        .await
    }

    /// Checks that the topic is still to be offloaded, and that every member could read the object.
    fn check_upload(&self, upload: &Upload, owner: &BucketOwner) -> Result<(), PackingError> {
        let name = &upload.topic.name;
        let settings = self.retention.known();
        let config = self.shared_state.read(|state| settings.config(state.documents(), name));
        let (config, revision) = config.ok_or(PackingError::Outdated)?;
        let is_offloaded = settings.offload_after(name, &config).is_some();
        if !is_offloaded || revision != upload.revision || !self.leadership.is_leader() {
            return Err(PackingError::Outdated);
        }

        match owner.members_without_access().first() {
            Some(node) => {
                // If the leader cannot use the bucket either, it knows the reason.
                owner.ownership()?;
                Err(PackingError::MemberLacksBucket(*node))
            }
            None => Ok(()),
        }
    }

    async fn encode_object(&self, upload: &Upload) -> Result<EncodedObject, PackingError> {
        let mut builder = ObjectBuilder::default();

        for pack in &upload.packs {
            builder.add_pack(&read_parts(&self.messages, upload.topic.id, *pack).await?)?;
        }
        Ok(builder.finish()?)
    }
}

async fn read_back(bucket: &BucketHandle, id: ObjectId, mut content: Bytes) -> Result<(), PackingError> {
    let name = id.name();
    let mut start = 0;

    while !content.is_empty() {
        let expected = content.split_to(content.len().min(READ_BACK_BYTES));
        let end = start + expected.len() as u64;

        let read =
            bucket.get(&name, start..end).await.map_err(|error| PackingError::object("read back", id, &error))?;
        if read != expected {
            return Err(PackingError::object("read back", id, &"it differs from what was uploaded"));
        }
        start = end;
    }
    Ok(())
}
