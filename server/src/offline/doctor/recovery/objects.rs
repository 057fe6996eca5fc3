//! Downloads the objects of offloaded packs for an export.

use std::sync::Arc;

use bytes::Bytes;
use kubemq_broker::PackObject;
use kubemq_runtime::Runtime;
use kubemq_storage::bucket::Bucket;

use crate::config::Config;

/// The configured bucket, or why there is none.
pub(in crate::offline::doctor) struct ObjectReader(Result<Arc<dyn Bucket>, String>);

impl ObjectReader {
    pub(in crate::offline::doctor) fn new(config: &Config, runtime: &Runtime) -> Self {
        Self(match &config.bucket.url {
            Some(url) => crate::bucket::open(url, &config.bucket, runtime),
            None => Err("it is in a bucket; pass --config with a file that sets `bucket.url`".to_owned()),
        })
    }

    pub(super) async fn read(&self, object: PackObject) -> Result<Bytes, String> {
        let name = object.id.name();
        let bucket = self.0.as_ref().map_err(|reason| format!("{name}: {reason}"))?;

        bucket.get(&name, 0..object.bytes()).await.map_err(|error| format!("{name}: {error}"))
    }
}
