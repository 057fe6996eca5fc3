//! Opens a bucket by its URL.

use std::path::Path;
use std::sync::Arc;

use kubemq_replica::bucket::BucketOptions;
use kubemq_runtime::Runtime;
use kubemq_storage::bucket::{Bucket, DirectoryBucket};
use kubemq_storage::fs::RealDisk;

use crate::config::bucket::BucketSettings;
use crate::config::urls::Location;
use crate::data_dir::origin::directory_id;

/// Returns whether an argument is meant as a URL rather than a path.
#[must_use]
pub fn is_url(text: &str) -> bool {
    text.split_once("://").is_some_and(|(scheme, _)| scheme.bytes().all(|byte| byte.is_ascii_alphanumeric()))
}

/// Returns the bucket at `url` without contacting it. The endpoint and the credentials come from `settings`.
///
/// # Errors
///
/// A message that names the wrong setting, and contains no credentials.
pub fn open(url: &str, settings: &BucketSettings, runtime: &Runtime) -> Result<Arc<dyn Bucket>, String> {
    match settings.locate(url)? {
        Location::Directory(root) => Ok(Arc::new(DirectoryBucket::new(Arc::new(RealDisk), root, runtime))),
        #[cfg(feature = "cloud-buckets")]
        Location::Cloud { scheme, bucket, prefix } => {
            let options = kubemq_bucket::CloudOptions {
                scheme,
                bucket,
                prefix,
                endpoint: settings.endpoint.clone(),
                region: settings.region.clone(),
                is_virtual_hosted: settings.is_virtual_hosted,
                kms_key: settings.kms_key.clone(),
                ca: settings.ca_file.as_deref().map(read_ca).transpose()?,
                key: settings.key.clone(),
                secret: settings.secret.clone(),
                uses_role: settings.uses_role,
                stall_timeout: kubemq_storage::bucket::BUCKET_STALL_TIMEOUT,
            };

            kubemq_security::crypto_provider().install_default().ok();
            kubemq_bucket::open(&options, runtime).map_err(|error| error.to_string())
        }
        #[cfg(not(feature = "cloud-buckets"))]
        Location::Cloud { scheme, .. } => Err(crate::config::bucket::missing_feature(&scheme)),
    }
}

#[cfg(feature = "cloud-buckets")]
fn read_ca(file: &Path) -> Result<Vec<u8>, String> {
    let text = kubemq_schema::file::read_value(file);
    text.map(String::into_bytes).map_err(|error| format!("could not read bucket.caFile, {}: {error}", file.display()))
}

/// Returns the bucket of the node whose data directory is `data`, if it has one.
pub(crate) fn of_node(
    settings: &BucketSettings,
    data: &Path,
    runtime: &Runtime,
) -> Result<Option<BucketOptions>, String> {
    let Some(url) = &settings.url else { return Ok(None) };
    let defaults = BucketOptions::new(url, open(url, settings, runtime)?);

    Ok(Some(BucketOptions { delete_delay: settings.delete_delay, directory_id: directory_id(data), ..defaults }))
}
