//! Google Cloud Storage.

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::FutureExt as _;
use reqwest::header::AUTHORIZATION;
use reqwest::{Client, Method, StatusCode};
use serde_json::{Value, json};

use crate::cloud::gcp::{self, Access};
use crate::cloud::operations::{self, Call, Service, operation, required};
use crate::cloud::{self, Reply};
use crate::describe::KindInfo;
use crate::messaging::destination::ChosenBy;
use crate::{Failure, Field, Operation, Response, TargetKind, http};

/// The `gcp.storage` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "gcp.storage",
        aliases: &[],
        about: "Stores objects in Google Cloud Storage.",
        fields: &[gcp::CREDENTIALS, gcp::ENDPOINT, operations::METHOD, operations::METADATA, cloud::TIMEOUT],
        ignored: &[],
        tested_with: "an emulator: fake-gcs-server",
        notes: "An object replaces any existing one with the same name, so a repeated `upload` is harmless. A repeated \
             `delete`, `rename` or `move` fails, because the object is gone. Unlike KubeMQ, `upload` stores `data` and \
             never reads a file on the broker's machine.",
        example: "endpoint: http://localhost:4443\nmethod: upload\n\
             metadata: {bucket: orders, object: \"{channel}/{message_id}.json\"}",
    },
    operations: OPERATIONS,
    connect: |settings| {
        async move {
            let values = &settings.values;
            let client = http::build(http::client(values.seconds(cloud::TIMEOUT.name)))?;
            operations::target(Storage { client, access: Access::read("storage", values)? }, OPERATIONS, values)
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
/// Maximum number of calls for one listing or one copy.
const MAX_PAGES: usize = 1000;

struct Storage {
    client: Client,
    access: Access,
}

impl Storage {
    async fn send(&self, mut request: reqwest::Request, chosen_by: ChosenBy) -> Result<Reply, Failure> {
        request.headers_mut().extend(self.access.authorization().await?.map(|value| (AUTHORIZATION, value)));
        let reply = cloud::send(&self.client, request).await?;
        if reply.status.is_success() { Ok(reply) } else { Err(failure(&reply, chosen_by)) }
    }

    /// Makes a call without a body. `path` starts with the bucket.
    async fn api(&self, method: Method, path: &[&str], query: &[(&str, &str)]) -> Result<Reply, Failure> {
        let url = cloud::join(&self.access.endpoint, &[&["storage", "v1", "b"], path].concat(), query)?;
        // The status does not say whether the bucket or the object is missing.
        self.send(cloud::request(method, url, &[], Bytes::new())?, ChosenBy::Message).await
    }

    async fn list(&self, bucket: &str, prefix: &str) -> Result<Response, Failure> {
        let (mut objects, mut token) = (Vec::new(), String::new());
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
        let (path, mut token) = ([from[0], "o", from[1], "rewriteTo", "b", to[0], "o", to[1]], String::new());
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

fn failure(reply: &Reply, chosen_by: ChosenBy) -> Failure {
    let (document, body) = (reply.json().unwrap_or_default(), String::from_utf8_lossy(&reply.body));
    let reason = cloud::excerpt(document["error"]["message"].as_str().unwrap_or(&body));
    let text = format!("Cloud Storage responded with {}: {reason}", reply.status);
    let failure = match reply.status {
        StatusCode::BAD_REQUEST if document["error"]["errors"][0]["reason"] == "invalid" => Failure::permanent(text),
        StatusCode::FORBIDDEN | StatusCode::NOT_FOUND => chosen_by.failure(text),
        status => cloud::unknown_error(status, text),
    };
    http::with_retry_after(failure, &reply.headers)
}

#[async_trait]
impl Service for Storage {
    async fn call(&self, call: &Call) -> Result<Response, Failure> {
        let (bucket, object) = (call.text(BUCKET.name), call.given(OBJECT.name).unwrap_or_default());
        let post = |path: &[&str], query: &[(&str, &str)], body: Bytes| {
            let url = cloud::join(&self.access.endpoint, path, query)?;
            cloud::request(Method::POST, url, &[("content-type", http::content_type(&body))], body)
        };
        match call.method {
            "create_bucket" => {
                let (class, location) = (call.given("storage_class"), call.given("location"));
                let body = json!({"name": bucket, "storageClass": class, "location": location}).to_string();
                let request = post(&["storage", "v1", "b"], &[("project", call.text("project_id"))], body.into())?;
                self.send(request, ChosenBy::Message).await?;
            }
            "upload" if call.data.is_empty() && call.values.has("path") => {
                return Err(Failure::permanent("`path` is not read; send the content of the file in `data`"));
            }
            "upload" => {
                let query = [("uploadType", "media"), ("name", object)];
                let request = post(&["upload", "storage", "v1", "b", bucket, "o"], &query, call.data.clone())?;
                self.send(request, call.chosen_by).await?;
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FailureClass::{Permanent, Retryable, Unavailable};

    #[test]
    fn errors_are_classified() {
        for (status, reason, expected) in [
            (400, "invalid", [Permanent, Permanent]),
            (400, "userProjectMissing", [Retryable, Retryable]),
            (401, "authError", [Unavailable, Unavailable]),
            (403, "forbidden", [Retryable, Unavailable]),
            (404, "notFound", [Retryable, Unavailable]),
            (429, "rateLimitExceeded", [Unavailable, Unavailable]),
            (503, "backendError", [Unavailable, Unavailable]),
        ] {
            let body = json!({"error": {"errors": [{"reason": reason}]}}).to_string().into();
            let reply = Reply { status: StatusCode::from_u16(status).unwrap(), headers: Default::default(), body };
            assert_eq!(
                [ChosenBy::Message, ChosenBy::Binding].map(|by| failure(&reply, by).class()),
                expected,
                "{reason}"
            );
        }
    }
}
