//! Google Cloud Storage.

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::FutureExt as _;
use kubemq_connectors::{Failure, Field, KindInfo, Operation, Response, TargetKind};
use reqwest::Method;
use serde_json::{Value, json};

use crate::cloud::gcp;
use crate::cloud::gcp::rest::{Client, MAX_PAGES};
use crate::cloud::operations::{self, Call, Service, operation, required};
use crate::cloud::{self, Reply};
use crate::http;
use crate::messaging::destination::ChosenBy;

/// The `gcp.storage` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "gcp.storage",
        about: "Stores objects in Google Cloud Storage.",
        fields: &[gcp::CREDENTIALS, gcp::ENDPOINT, operations::METHOD, operations::METADATA, cloud::TIMEOUT],
        tested_with: "an emulator: fake-gcs-server",
        notes: "An object replaces any existing one with the same name, so a repeated `upload` is harmless. A repeated \
             `delete`, `rename` or `move` fails, because the object is gone. Unlike KubeMQ, `upload` stores `data` and \
             never reads a file on the broker's machine.",
        example: "endpoint: http://localhost:4443\nmethod: upload\n\
             metadata: {bucket: orders, object: \"{channel}/{message_id}.json\"}",
        ..KindInfo::DEFAULTS
    },
    operations: OPERATIONS,
    connect: |settings| {
        async move {
            let values = &settings.values;
            operations::target(Storage(Client::new("storage", values)?), OPERATIONS, values)
        }
        .boxed()
    },
};

const BUCKET: Field = required("bucket", "the bucket");
const OBJECT: Field = required("object", "the object's name");
const NEW_NAME: Field = required("rename_object", "its new name");
const TRANSFER: &[Field] = &[BUCKET, OBJECT, required("dst_bucket", "the bucket that receives it"), NEW_NAME];

const OPERATIONS: &[Operation] = &[
    operation(
        "create_bucket",
        "creates a bucket",
        &[
            BUCKET,
            required("project_id", "the project"),
            Field::text("storage_class", "its storage class"),
            Field::text("location", "its location"),
        ],
    ),
    operation(
        "upload",
        "stores `data` as an object",
        &[BUCKET, OBJECT, Field::text("path", "ignored if there is `data`")],
    ),
    operation("download", "returns the content of an object", &[BUCKET, OBJECT]),
    operation("delete", "deletes an object", &[BUCKET, OBJECT]),
    operation(
        "list",
        "returns up to 100,000 objects as a JSON array",
        &[BUCKET, Field::text("prefix", "the start of their names")],
    ),
    operation("rename", "renames an object", &[BUCKET, OBJECT, NEW_NAME]),
    operation("copy", "copies an object", TRANSFER),
    operation("move", "moves an object", TRANSFER),
];

const MAX_LISTED_OBJECTS: usize = 100_000;

struct Storage(Client);

impl Storage {
    /// Makes a call without a body. `path` starts with the bucket.
    async fn api(&self, method: Method, path: &[&str], query: &[(&str, &str)]) -> Result<Reply, Failure> {
        let url = cloud::join(&self.0.access.endpoint, &[&["storage", "v1", "b"], path].concat(), query)?;
        // The status does not say whether the bucket or the object is missing.
        self.0.send(cloud::request(method, url, &[], Bytes::new())?, ChosenBy::Message).await
    }

    async fn list(&self, bucket: &str, prefix: &str) -> Result<Response, Failure> {
        let mut objects = Vec::new();
        let mut token = String::new();
        for _ in 0..MAX_PAGES {
            let page =
                self.api(Method::GET, &[bucket, "o"], &[("prefix", prefix), ("pageToken", &token)]).await?.json()?;
            objects.extend(page["items"].as_array().into_iter().flatten().map(attributes));
            match page["nextPageToken"].as_str().filter(|next| !next.is_empty()) {
                _ if objects.len() > MAX_LISTED_OBJECTS => break,
                Some(next) => token = next.to_owned(),
                None => return Ok(Response::with_data(Value::Array(objects).to_string())),
            }
        }
        Err(Failure::permanent("the bucket has too many objects for one response; set `prefix`"))
    }

    /// Copies an object. A large one takes several calls.
    async fn copy(&self, from: [&str; 2], to: [&str; 2]) -> Result<(), Failure> {
        let path = [from[0], "o", from[1], "rewriteTo", "b", to[0], "o", to[1]];
        let mut token = String::new();
        for _ in 0..MAX_PAGES {
            let progress = self.api(Method::POST, &path, &[("rewriteToken", &token)]).await?.json()?;
            if progress["done"] == true {
                return Ok(());
            }
            token = progress["rewriteToken"].as_str().ok_or_else(|| cloud::invalid_response("no token"))?.to_owned();
        }
        Err(Failure::retryable("the copy did not finish"))
    }
}

/// Converts an object's description to the names that KubeMQ's responses have.
fn attributes(object: &Value) -> Value {
    let number = |name: &str| object[name].as_str().and_then(|text| text.parse::<i64>().ok());
    let checksum = object["crc32c"].as_str().and_then(|text| <[u8; 4]>::try_from(STANDARD.decode(text).ok()?).ok());
    json!({
        "Bucket": object["bucket"], "Name": object["name"], "Size": number("size"),
        "ContentType": object["contentType"],
        "MD5": object["md5Hash"], "CRC32C": checksum.map(u32::from_be_bytes), "Etag": object["etag"],
        "Created": object["timeCreated"], "Updated": object["updated"], "Generation": number("generation"),
        "StorageClass": object["storageClass"], "Metadata": object["metadata"],
    })
}

#[async_trait]
impl Service for Storage {
    async fn call(&self, call: &Call) -> Result<Response, Failure> {
        let bucket = call.text(BUCKET.name);
        let object = call.given(OBJECT.name).unwrap_or_default();
        let post = |path: &[&str], query: &[(&str, &str)], body: Bytes| {
            let url = cloud::join(&self.0.access.endpoint, path, query)?;
            cloud::request(Method::POST, url, &[("content-type", http::content_type(&body))], body)
        };
        match call.method {
            "create_bucket" => {
                let class = call.given("storage_class");
                let location = call.given("location");
                let body = json!({"name": bucket, "storageClass": class, "location": location}).to_string();
                let request = post(&["storage", "v1", "b"], &[("project", call.text("project_id"))], body.into())?;
                self.0.send(request, ChosenBy::Message).await?;
            }
            "upload" if call.data.is_empty() && call.values.has("path") => {
                return Err(Failure::permanent("`path` is not read; send the content of the file in `data`"));
            }
            "upload" => {
                let query = [("uploadType", "media"), ("name", object)];
                let request = post(&["upload", "storage", "v1", "b", bucket, "o"], &query, call.data.clone())?;
                self.0.send(request, call.chosen_by).await?;
            }
            "download" => {
                let reply = self.api(Method::GET, &[bucket, "o", object], &[("alt", "media")]).await?;
                return Ok(Response::with_data(reply.body));
            }
            "list" => return self.list(bucket, call.text("prefix")).await,
            "delete" => drop(self.api(Method::DELETE, &[bucket, "o", object], &[]).await?),
            method => {
                let to = [call.given("dst_bucket").unwrap_or(bucket), call.text(NEW_NAME.name)];
                self.copy([bucket, object], to).await?;
                // Moving an object onto itself must not delete it.
                if method != "copy" && to != [bucket, object] {
                    self.api(Method::DELETE, &[bucket, "o", object], &[]).await?;
                }
            }
        }
        Ok(Response::done())
    }

    async fn probe(&self) -> Result<(), Failure> {
        // Without a project this call is invalid, which the service says only after it has checked the token.
        cloud::probed(self.api(Method::GET, &[], &[]).await)
    }
}
