//! Google Cloud Storage.

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::FutureExt as _;
use kubemq_connectors::content::Content;
use kubemq_connectors::{Failure, Field, KindInfo, Operation, Response, TargetKind};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::cloud::cause::Scope;
use crate::cloud::gcp::rest::{Client, MAX_PAGES};
use crate::cloud::gcp::{self, errors};
use crate::cloud::operations::{self, Call, Service, operation, required};
use crate::cloud::uploads::{Existing, Uploads};
use crate::cloud::{self, Reply};
use crate::http;

/// The `gcp.storage` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "gcp.storage",
        about: "Stores objects in Google Cloud Storage.",
        fields: &[gcp::CREDENTIALS, gcp::ENDPOINT, operations::METHOD, operations::METADATA, cloud::TIMEOUT],
        tested_with: "an emulator: fake-gcs-server",
        notes: "An object replaces any existing one with the same name, so a repeated `upload` is harmless, also for an \
             account that may only create objects. A repeated `delete`, `rename` or `move` fails, because the object is gone. Unlike KubeMQ, `upload` stores `data` and \
             never reads a file on the broker's machine.",
        example: "endpoint: http://localhost:4443\nmethod: upload\n\
             metadata: {bucket: orders, object: \"{channel}/{message_id}.json\"}",
        ..KindInfo::DEFAULTS
    },
    operations: OPERATIONS,
    connect: |settings| {
        async move {
            let values = &settings.values;
            operations::target(
                Storage { client: Client::new("storage", values)?, uploads: Uploads::default() },
                OPERATIONS,
                values,
            )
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

/// The limit for an object's name.
const MAX_NAME_BYTES: usize = 1024;

struct Storage {
    client: Client,
    uploads: Uploads,
}

/// Returns the scope of a call about an object that must exist.
fn within(call: &Call) -> Scope {
    if call.scope == Scope::Binding { Scope::Within } else { call.scope }
}

/// The service has one error for an invalid name of an object and of a bucket.
fn check_name(name: &str) -> Result<(), Failure> {
    let is_reserved = matches!(name, "." | "..") || name.starts_with(".well-known/acme-challenge/");
    if name.len() > MAX_NAME_BYTES || name.contains(['\r', '\n']) || is_reserved {
        return Err(Failure::permanent("the object's name is reserved, has a line break, or exceeds 1,024 bytes"));
    }
    Ok(())
}

impl Storage {
    /// Makes a call without a body, and returns any response. `path` starts with the bucket.
    async fn exchange(&self, method: Method, path: &[&str], query: &[(&str, &str)]) -> Result<Reply, Failure> {
        let url = cloud::join(&self.client.access.endpoint, &[&["storage", "v1", "b"], path].concat(), query)?;
        self.client.exchange(cloud::request(method, url, &[], Bytes::new())?).await
    }

    async fn get(&self, path: &[&str], query: &[(&str, &str)], scope: Scope) -> Result<Reply, Failure> {
        errors::check(self.exchange(Method::GET, path, query).await?, scope)
    }

    fn post(&self, path: &[&str], query: &[(&str, &str)], body: Bytes) -> Result<reqwest::Request, Failure> {
        let url = cloud::join(&self.client.access.endpoint, path, query)?;
        cloud::request(Method::POST, url, &[("content-type", http::content_type(&body))], body)
    }

    async fn upload(&self, call: &Call, bucket: &str, object: &str) -> Result<(), Failure> {
        let name = &format!("{bucket}/{object}");
        let attempt = |generation: &'static str| async move {
            let declared = Content::of(&call.carrier, &call.data);
            let mut query = vec![("uploadType", "media"), ("name", object), ("ifGenerationMatch", generation)];
            query.extend(declared.encoding.map(|encoding| ("contentEncoding", encoding)));

            let mut request = self.post(&["upload", "storage", "v1", "b", bucket, "o"], &query, call.data.clone())?;
            http::add(request.headers_mut(), declared.media_type.map(|value| ("content-type", value)))?;

            let result = self.client.exchange(request).await;
            self.uploads.record(name, &call.data, result.as_ref().map(|reply| reply.status));
            result
        };
        let first = attempt("").await?;
        if first.status != StatusCode::FORBIDDEN {
            return errors::check(first, call.scope).map(drop);
        }
        // This needs no permission to replace, and so shows whether that is what is missing.
        let second = attempt("0").await?;
        if second.status != StatusCode::PRECONDITION_FAILED {
            return errors::check(second, call.scope).map(drop);
        }
        let stored = self.exchange(Method::GET, &[bucket, "o", object], &[("alt", "media")]).await?;
        let existing = match stored.status {
            StatusCode::FORBIDDEN => Existing::Unreadable,
            _ => Existing::compare(&errors::check(stored, within(call))?.body, &call.data),
        };
        self.uploads.confirm(name, &call.data, existing)
    }

    async fn list(&self, bucket: &str, prefix: &str, scope: Scope) -> Result<Response, Failure> {
        let mut objects = Vec::new();
        let mut token = String::new();
        for _ in 0..MAX_PAGES {
            let page = self.get(&[bucket, "o"], &[("prefix", prefix), ("pageToken", &token)], scope).await?.json()?;
            objects.extend(page["items"].as_array().into_iter().flatten().map(attributes));
            match page["nextPageToken"].as_str().filter(|next| !next.is_empty()) {
                _ if objects.len() > MAX_LISTED_OBJECTS => break,
                Some(next) => token = next.to_owned(),
                None => return Ok(Response::with_data(Value::Array(objects).to_string())),
            }
        }
        Err(Failure::permanent("the bucket has too many objects for one response; set `prefix`"))
    }

    /// Copies an object, or one generation of it. A large one takes several calls.
    async fn copy(&self, from: [&str; 2], to: [&str; 2], generation: &str, scope: Scope) -> Result<(), Failure> {
        let path = [from[0], "o", from[1], "rewriteTo", "b", to[0], "o", to[1]];
        let mut token = String::new();
        for _ in 0..MAX_PAGES {
            let query = [("rewriteToken", token.as_str()), ("ifSourceGenerationMatch", generation)];
            let progress = errors::check(self.exchange(Method::POST, &path, &query).await?, scope)?.json()?;
            if progress["done"] == true {
                return Ok(());
            }
            token = progress["rewriteToken"].as_str().ok_or_else(|| cloud::invalid_response("no token"))?.to_owned();
        }
        Err(Failure::retryable("the copy did not finish"))
    }

    /// Copies an object and deletes it, unless it was replaced in between.
    async fn transfer(&self, from: [&str; 2], to: [&str; 2], scope: Scope) -> Result<(), Failure> {
        let path = [from[0], "o", from[1]];
        let description = self.get(&path, &[], scope).await?.json()?;
        let generation =
            description["generation"].as_str().ok_or_else(|| cloud::invalid_response("it has no generation"))?;
        self.copy(from, to, generation, scope).await?;
        let reply = self.exchange(Method::DELETE, &path, &[("ifGenerationMatch", generation)]).await?;
        if reply.status == StatusCode::PRECONDITION_FAILED { Ok(()) } else { errors::check(reply, scope).map(drop) }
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
        [object, call.given(NEW_NAME.name).unwrap_or_default()].into_iter().try_for_each(check_name)?;
        match call.method {
            "create_bucket" => {
                let class = call.given("storage_class");
                let location = call.given("location");
                let body = json!({"name": bucket, "storageClass": class, "location": location}).to_string();
                let request =
                    self.post(&["storage", "v1", "b"], &[("project", call.text("project_id"))], body.into())?;
                self.client.send(request, Scope::Message).await?;
            }
            "upload" if call.data.is_empty() && call.values.has("path") => {
                return Err(Failure::permanent("`path` is not read; send the content of the file in `data`"));
            }
            "upload" => self.upload(call, bucket, object).await?,
            "download" => {
                let reply = self.get(&[bucket, "o", object], &[("alt", "media")], within(call)).await?;
                return Ok(Response::with_data(reply.body));
            }
            "list" => return self.list(bucket, call.text("prefix"), call.scope).await,
            "delete" => {
                errors::check(self.exchange(Method::DELETE, &[bucket, "o", object], &[]).await?, within(call))?;
            }
            method => {
                let from = [bucket, object];
                let to = [call.given("dst_bucket").unwrap_or(bucket), call.text(NEW_NAME.name)];
                // Moving an object onto itself must not delete it.
                if method == "copy" || to == from {
                    self.copy(from, to, "", within(call)).await?;
                } else {
                    self.transfer(from, to, within(call)).await?;
                }
            }
        }
        Ok(Response::done())
    }

    async fn probe(&self) -> Result<(), Failure> {
        // Without a project this call is invalid, which the service says only after it has checked the token.
        cloud::probed(self.get(&[], &[], Scope::Probe).await)
    }
}
