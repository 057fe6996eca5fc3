//! The settings for how a target's objects are stored: their content type, storage class and encryption.

use kubemq_connectors::{Failure, Field, Values};
use reqwest::header::HeaderMap;

use crate::http;

pub(crate) const CONTENT_TYPE: Field = Field::text(
    "content_type",
    "the content type of the objects; by default that of the message or `application/octet-stream`, and \
     `application/gzip` with `compression`",
)
.example("application/json");
pub(crate) const STORAGE_CLASS: Field =
    Field::text("storage_class", "the storage class of the objects; by default the service's").example("STANDARD_IA");
pub(crate) const ENCRYPTION: Field = Field::choice(
    "server_side_encryption",
    &["aes256", "aws:kms", "aws:kms:dsse"],
    "how the service encrypts the objects; by default as the bucket specifies",
);
pub(crate) const KMS_KEY: Field = Field::text(
    "kms_key_id",
    "with `aws:kms` or `aws:kms:dsse`: the id, alias or ARN of the key; by default the key that the service manages",
);

/// The headers for the objects that a binding writes.
#[derive(Default)]
pub(crate) struct Attributes {
    /// Those of an upload.
    pub(super) upload: HeaderMap,
    /// Those of a copy, which keeps the content type of its source.
    pub(super) copy: HeaderMap,
}

impl Attributes {
    pub(crate) fn read(values: &Values, default_content_type: Option<&str>) -> Result<Self, Failure> {
        let encryption = values.optional(ENCRYPTION.name).map(|name| if name == "aes256" { "AES256" } else { name });
        if values.has(KMS_KEY.name) && !encryption.is_some_and(|name| name.starts_with("aws:kms")) {
            return Err(Failure::permanent("`kms_key_id` needs `server_side_encryption: aws:kms`"));
        }
        let storage_class = values.optional(STORAGE_CLASS.name).map(|name| name.trim().to_ascii_uppercase());
        let headers = [
            ("x-amz-storage-class", storage_class.as_deref()),
            ("x-amz-server-side-encryption", encryption),
            ("x-amz-server-side-encryption-aws-kms-key-id", values.optional(KMS_KEY.name).map(str::trim)),
        ];
        let mut copy = HeaderMap::new();
        http::add(&mut copy, headers.into_iter().filter_map(|(name, value)| Some((name, value?))))?;
        let mut upload = copy.clone();
        let content_type = values.optional(CONTENT_TYPE.name).map(str::trim).or(default_content_type);
        http::add(&mut upload, content_type.map(|value| ("content-type", value)))?;
        Ok(Self { upload, copy })
    }
}
