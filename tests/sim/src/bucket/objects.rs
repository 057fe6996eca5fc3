//! The contents of a bucket. A clone serves as a read-only bucket that never fails or changes.

use std::collections::BTreeMap;
use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use kubemq_storage::bucket::{Bucket, BucketError, ObjectInfo};

/// The objects by name.
#[derive(Clone, Default)]
pub(crate) struct Objects(pub(super) BTreeMap<String, Bytes>);

impl Objects {
    pub(crate) fn contains(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.values().map(Bytes::len).sum()
    }

    pub(super) fn read(&self, name: &str, range: &Range<u64>) -> Result<Bytes, BucketError> {
        let content = self.0.get(name).ok_or(BucketError::NotFound)?;
        let end = range.end.min(content.len() as u64);

        Ok(content.slice(range.start.min(end) as usize..end as usize))
    }

    pub(crate) fn page(&self, folder: &str, after: &str, max: usize) -> Vec<ObjectInfo> {
        let listed = self.0.iter().filter(|(name, _)| folder_of(name) == folder && name.as_str() > after);

        listed.take(max).map(|(name, content)| ObjectInfo { name: name.clone(), bytes: content.len() as u64 }).collect()
    }
}

pub(super) fn folder_of(name: &str) -> &str {
    name.rsplit_once('/').map_or("", |(folder, _)| folder)
}

#[async_trait]
impl Bucket for Objects {
    async fn put(&self, _name: &str, _content: Bytes) -> Result<(), BucketError> {
        Err(BucketError::Denied("the bucket is read-only".to_owned()))
    }

    async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        self.read(name, &range)
    }

    async fn delete(&self, _name: &str) -> Result<(), BucketError> {
        Err(BucketError::Denied("the bucket is read-only".to_owned()))
    }

    async fn list(&self, folder: &str, after: &str, max: usize) -> Result<Vec<ObjectInfo>, BucketError> {
        Ok(self.page(folder, after, max))
    }
}
