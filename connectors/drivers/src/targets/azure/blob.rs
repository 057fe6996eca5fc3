//! Azure Blob Storage.

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt as _;
use kubemq_connectors::content::Content;
use kubemq_connectors::{Failure, Field, KindInfo, Operation, Response, TargetKind};
use reqwest::{Method, StatusCode, Url};

use crate::cloud::azure::{self, Client, errors};
use crate::cloud::operations::{self, Call, Service, operation, required};
use crate::cloud::uploads::{Existing, Uploads};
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
             is harmless, also in an immutable container. A repeated `delete` fails, because the blob is gone. Names \
             of metadata are stored in lower case.",
        example: "storage_account: shop\nstorage_access_key: c2VjcmV0\nmethod: upload\nmetadata:\n  \
             service_url: https://shop.blob.core.windows.net/orders\n  file_name: \"{message_id}.json\"",
        ..KindInfo::DEFAULTS
    },
    operations: OPERATIONS,
    connect: |settings| {
        async move {
            let blobs = Blobs { client: Client::read("blob", &settings.values)?, uploads: Uploads::default() };
            operations::target(blobs, OPERATIONS, &settings.values)
        }
        .boxed()
    },
};

const CONTAINER: Field = required("service_url", "the container's URL or name");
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
        &[CONTAINER, NAME, azure::OFFSET, azure::COUNT],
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

/// The limits for a blob's name.
const MAX_NAME_CHARACTERS: usize = 1024;
const MAX_NAME_SEGMENTS: usize = 254;

struct Blobs {
    client: Client,
    uploads: Uploads,
}

impl Blobs {
    async fn upload(&self, call: &Call, url: Url) -> Result<(), Failure> {
        let mut headers = vec![("x-ms-blob-type", "BlockBlob"), ("content-type", http::content_type(&call.data))];
        headers.extend(Content::of(&call.carrier, &call.data).headers());

        let mut request = cloud::request(Method::PUT, url.clone(), &headers, call.data.clone())?;
        azure::add_metadata(&mut request, call, "blob_metadata")?;
        let result = self.client.exchange(request).await;
        self.uploads.record(url.path(), &call.data, result.as_ref().map(|reply| reply.status));
        let reply = result?;
        if !errors::is_protected_blob(&reply) {
            return errors::check(reply, call.scope).map(drop);
        }
        let stored = self.client.exchange(cloud::request(Method::GET, url.clone(), &[], Bytes::new())?).await?;
        let existing = match stored.status {
            StatusCode::FORBIDDEN => Existing::Unreadable,
            _ => Existing::compare(&errors::check(stored, call.scope)?.body, &call.data),
        };
        self.uploads.confirm(url.path(), &call.data, existing)
    }
}

#[async_trait]
impl Service for Blobs {
    async fn call(&self, call: &Call) -> Result<Response, Failure> {
        // Azure reads a backslash as a slash, and drops a trailing dot.
        let name = call.text(NAME.name);
        if name.contains('\\') || name.split('/').any(|segment| segment.ends_with('.')) {
            return Err(Failure::permanent("`file_name` has a backslash, or a part that ends with a dot"));
        }
        // The service has one error for an invalid name of a blob and of a container.
        if name.chars().count() > MAX_NAME_CHARACTERS || name.split('/').count() > MAX_NAME_SEGMENTS {
            return Err(Failure::permanent("`file_name` has more than 1,024 characters or 254 parts"));
        }
        let url = cloud::join(&self.client.container(call)?, &name.split('/').collect::<Vec<_>>(), &[])?;
        match call.method {
            "upload" => self.upload(call, url).await.map(|()| Response::done()),
            "get" => {
                let reply = self.client.send(azure::download(call, url)?, call.scope).await?;
                Ok(azure::content(&reply, "blob_metadata"))
            }
            _ => {
                let header = call.given("delete_snapshots_option_type").map(|value| ("x-ms-delete-snapshots", value));
                let request = cloud::request(Method::DELETE, url, header.as_slice(), Bytes::new())?;
                self.client.send(request, call.scope).await.map(|_| Response::done())
            }
        }
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.client.probe().await
    }
}
