//! Azure Blob Storage.

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt as _;
use kubemq_connectors::{Failure, Field, KindInfo, Operation, Response, TargetKind};
use reqwest::Method;

use crate::cloud::azure::{self, Client};
use crate::cloud::operations::{self, Call, Service, operation, required};
use crate::{cloud, http};

/// The `azure.storage.blob` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "azure.storage.blob",
        about: "Stores blobs in Azure Storage.",
        fields: azure::FIELDS,
        ignored: azure::IGNORED,
        tested_with: azure::AZURITE,
        notes: "The container must exist. A blob replaces any existing one with the same name, so a repeated `upload` \
             is harmless. A repeated `delete` fails, because the blob is gone.",
        example: "storage_account: shop\nstorage_access_key: c2VjcmV0\nmethod: upload\nmetadata:\n  \
             service_url: https://shop.blob.core.windows.net/orders\n  file_name: \"{message_id}.json\"",
        ..KindInfo::DEFAULTS
    },
    operations: OPERATIONS,
    connect: |settings| {
        async move { operations::target(Blobs(Client::read("blob", &settings.values)?), OPERATIONS, &settings.values) }
            .boxed()
    },
};

const CONTAINER: Field = required("service_url", "the container's URL");
const NAME: Field = required("file_name", "the blob's name");

const OPERATIONS: &[Operation] = &[
    operation(
        "upload",
        "stores `data` as a block blob",
        &[CONTAINER, NAME, Field::map("blob_metadata", "its metadata")],
    ),
    operation(
        "get",
        "returns the content of a blob, and `blob_metadata`",
        &[
            CONTAINER,
            NAME,
            Field::number("offset", 0, 1 << 50, "the first byte to return").default("0"),
            Field::number("count", 0, 1 << 50, "how many bytes to return; 0 means all").default("0"),
        ],
    ),
    operation(
        "delete",
        "deletes a blob",
        &[
            CONTAINER,
            NAME,
            Field::choice("delete_snapshots_option_type", &["include", "only"], "whether to delete its snapshots"),
        ],
    ),
];

struct Blobs(Client);

#[async_trait]
impl Service for Blobs {
    async fn call(&self, call: &Call) -> Result<Response, Failure> {
        // Azure reads a backslash as a slash, and drops a trailing dot.
        let name = call.text(NAME.name);
        if name.contains('\\') || name.split('/').any(|segment| segment.ends_with('.')) {
            return Err(Failure::permanent("`file_name` has a backslash, or a part that ends with a dot"));
        }
        let url = cloud::join(&self.0.base(call)?, &name.split('/').collect::<Vec<_>>(), &[])?;
        let request = match call.method {
            "upload" => {
                let headers = [("x-ms-blob-type", "BlockBlob"), ("content-type", http::content_type(&call.data))];
                let mut request = cloud::request(Method::PUT, url, &headers, call.data.clone())?;
                azure::add_metadata(&mut request, call, "blob_metadata")?;
                request
            }
            "get" => {
                let range = match (call.values.number("offset"), call.values.number("count")) {
                    (0, 0) => None,
                    (offset, 0) => Some(format!("bytes={offset}-")),
                    (offset, count) => Some(format!("bytes={offset}-{}", offset + count - 1)),
                };
                let header = range.as_deref().map(|range| ("x-ms-range", range));
                cloud::request(Method::GET, url, header.as_slice(), Bytes::new())?
            }
            _ => {
                let header = call.given("delete_snapshots_option_type").map(|value| ("x-ms-delete-snapshots", value));
                cloud::request(Method::DELETE, url, header.as_slice(), Bytes::new())?
            }
        };
        let reply = self.0.send(request, call.chosen_by).await?;
        if call.method != "get" {
            return Ok(Response::done());
        }
        let entries = reply.headers.iter().map(|(name, value)| (name.as_str().strip_prefix("x-ms-meta-"), value));
        let metadata: BTreeMap<&str, &str> =
            entries.filter_map(|(name, value)| name.zip(value.to_str().ok())).collect();
        let response = Response::with_data(reply.body.clone());
        Ok(if metadata.is_empty() {
            response
        } else {
            response.with_metadata("blob_metadata", serde_json::json!(metadata))
        })
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.0.probe().await
    }
}
