//! Azure Files.

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use kubemq_connectors::content::Content;
use kubemq_connectors::{Failure, Field, KindInfo, Operation, Response, TargetKind};
use percent_encoding::percent_decode_str;
use reqwest::{Method, Url};

use crate::cloud::azure::{self, Client, errors};
use crate::cloud::operations::{self, Call, Service, operation, required};
use crate::cloud::{self, Reply};
use crate::http;

/// The `azure.storage.files` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "azure.storage.files",
        about: "Stores files in an SMB share of Azure Files.",
        fields: azure::FIELDS,
        ignored: azure::IGNORED,
        tested_with: "a stand-in: an in-test server, which was checked with Microsoft's Python client",
        notes: "The share must exist, and missing directories are created. A file replaces any existing one with the \
             same name, so a repeated `upload` is harmless. Names that differ only in case are the same. An upload is \
             not atomic: until it is confirmed, a reader can see zeros in place of the content. A repeated `delete` \
             fails, because the file is gone. Without `storage_access_key`, the identity needs the role Storage File \
             Data Privileged Contributor. In a binding's `file_name`, characters that Azure forbids are escaped, so the \
             id `m7:1` gives `m7%3A1`.",
        example: "storage_account: shop\nstorage_access_key: c2VjcmV0\nmethod: upload\nmetadata:\n  \
             service_url: https://shop.file.core.windows.net/orders\n  file_name: \"new/{message_id}.json\"",
        ..KindInfo::DEFAULTS
    },
    operations: OPERATIONS,
    connect: |settings| {
        async move { operations::target(Files(Client::read("file", &settings.values)?), OPERATIONS, &settings.values) }
            .boxed()
    },
};

const URL: Field = required("service_url", "the file's URL; with `file_name`, the share's URL or name");
const NAME: Field = Field::text("file_name", "the file's path in the share");
const METADATA: Field = Field::map("file_metadata", "the file's metadata");
const SIZE: Field = Field::number("file_size", 0, 4 << 40, "its size in bytes").aliases(&["size"]).default("1000000");
const RANGE_SIZE: Field =
    Field::number("range_size", 0, MAX_RANGE_BYTES as i64, "bytes in one call; 0 means 4 MiB").default("0");
const PARALLELISM: Field =
    Field::number("parallelism", 0, 65_535, "calls at once; 0 or more than 16 means 16").default("0");

const OPERATIONS: &[Operation] = &[
    operation("create", "creates a file of zeros", &[URL, NAME, SIZE, METADATA]),
    operation("upload", "stores `data` as a file", &[URL, NAME, METADATA, RANGE_SIZE, PARALLELISM]),
    operation("get", "returns the content of a file, and `file_metadata`", &[URL, NAME, azure::OFFSET, azure::COUNT]),
    operation("delete", "deletes a file", &[URL, NAME]),
];

/// The service's limits.
const MAX_RANGE_BYTES: usize = 4 << 20;
const MAX_NAME_CHARACTERS: usize = 255;
const MAX_PATH_CHARACTERS: usize = 2048;
const MAX_DEPTH: usize = 250;
/// A small `range_size` is raised so that an upload needs no more calls than this.
const MAX_RANGES: usize = 1000;
const MAX_PARALLELISM: usize = 16;
/// What a name must not contain, apart from slashes and control characters.
const RESERVED: &str = "\":|<>*?";

struct Files(Client);

/// The share, the directories and the name of a file.
type Path = Vec<String>;

impl Files {
    fn path(&self, call: &Call) -> Result<Path, Failure> {
        let text = call.text(URL.name);
        // Parsing the URL would resolve these, also if they are escaped.
        if text.split('/').any(|part| matches!(&*percent_decode_str(part).decode_utf8_lossy(), "." | "..")) {
            return Err(call.invalid_destination("`service_url` has a part that is `.` or `..`"));
        }
        let url = self.0.container(call)?;
        let below_account = url.path().strip_prefix(self.0.endpoint.path().trim_end_matches('/')).unwrap_or_default();
        let mut path = Path::new();
        for part in below_account.split('/').filter(|part| !part.is_empty()) {
            let name = percent_decode_str(part).decode_utf8().ok().filter(|name| is_valid_name(name));
            path.push(name.ok_or_else(|| call.invalid_destination("`service_url` has an invalid name"))?.into_owned());
        }
        // KubeMQ ignores `file_name`, and its documented request has one beside the URL of the file.
        let is_complete = call.message.is_none() && path.len() > 1 && !text.ends_with('/');
        match call.given(NAME.name).filter(|_| !is_complete && !path.is_empty()) {
            Some(name) if call.message.is_some() => path.extend(name.split('/').map(escape_reserved)),
            Some(name) => path.extend(name.split('/').map(str::to_owned)),
            None if path.len() < 2 || text.ends_with('/') => {
                return Err(call.invalid_destination("`service_url` must name a file, or a share with `file_name`"));
            }
            None => {}
        }
        let characters: usize = path[1..].iter().map(|name| name.chars().count() + 1).sum();
        if !path.iter().all(|name| is_valid_name(name)) || characters > MAX_PATH_CHARACTERS || path.len() > MAX_DEPTH {
            return Err(Failure::permanent(
                "the file's path is too long, or has an empty part, a control character or one of \" \\ : | < > * ?",
            ));
        }
        Ok(path)
    }

    fn url(&self, path: &[String], query: &[(&str, &str)]) -> Result<Url, Failure> {
        cloud::join(&self.0.endpoint, &path.iter().map(String::as_str).collect::<Vec<_>>(), query)
    }

    async fn create(&self, call: &Call, path: &[String], size: i64) -> Result<(), Failure> {
        let size = size.to_string();
        let content_type =
            if call.method == "upload" { http::content_type(&call.data) } else { "application/octet-stream" };
        let declared = Content::of(&call.carrier, &call.data);
        let content_type = declared.media_type.unwrap_or(content_type);
        let mut headers =
            vec![("x-ms-type", "file"), ("x-ms-content-length", size.as_str()), ("x-ms-content-type", content_type)];
        headers.extend(declared.encoding.map(|encoding| ("x-ms-content-encoding", encoding)));

        let build = || {
            let mut request = cloud::request(Method::PUT, self.url(path, &[])?, &headers, Bytes::new())?;
            azure::add_metadata(&mut request, call, METADATA.name).map(|()| request)
        };
        let reply = self.0.exchange(build()?).await?;
        if !errors::has_code(&reply, &["ParentNotFound"]) {
            return errors::check(reply, call.scope).map(drop);
        }
        for end in 2..path.len() {
            let url = self.url(&path[..end], &[("restype", "directory")])?;
            let reply = self.0.exchange(cloud::request(Method::PUT, url, &[], Bytes::new())?).await?;
            if !errors::has_code(&reply, &["ResourceAlreadyExists"]) {
                errors::check(reply, call.scope)?;
            }
        }
        self.0.send(build()?, call.scope).await.map(drop)
    }

    async fn upload(&self, call: &Call, path: &[String]) -> Result<(), Failure> {
        let size = call.data.len();
        self.create(call, path, size as i64).await?;
        let or_max = |field: Field, max: usize| match call.values.count(field.name) {
            0 => max,
            given => given.min(max),
        };
        let step = or_max(RANGE_SIZE, MAX_RANGE_BYTES).max(size.div_ceil(MAX_RANGES));
        let write = |start: usize| async move {
            let end = size.min(start + step);
            let range = format!("bytes={start}-{}", end - 1);
            let headers = [("x-ms-range", range.as_str()), ("x-ms-write", "update")];
            let url = self.url(path, &[("comp", "range")])?;
            self.send(cloud::request(Method::PUT, url, &headers, call.data.slice(start..end))?, call).await.map(drop)
        };
        let writes = stream::iter((0..size).step_by(step)).map(write);
        writes.buffer_unordered(or_max(PARALLELISM, MAX_PARALLELISM)).try_collect().await
    }

    /// Sends a request about a file that should exist.
    async fn send(&self, request: reqwest::Request, call: &Call) -> Result<Reply, Failure> {
        let reply = self.0.exchange(request).await?;
        // The other services use this code for a missing destination.
        if errors::has_code(&reply, &["ResourceNotFound"]) {
            return Err(Failure::retryable("ResourceNotFound: the file does not exist (status code: 404)"));
        }
        errors::check(reply, call.scope)
    }
}

/// Escapes a part of a rendered `file_name`. Message ids and times often have a colon.
fn escape_reserved(name: &str) -> String {
    let mut escaped = name.to_owned();
    for character in RESERVED.chars() {
        escaped = escaped.replace(character, &format!("%{:02X}", u32::from(character)));
    }
    escaped
}

fn is_valid_name(name: &str) -> bool {
    let is_forbidden =
        |character: char| character.is_control() || matches!(character, '/' | '\\') || RESERVED.contains(character);
    (1..=MAX_NAME_CHARACTERS).contains(&name.chars().count()) && !name.contains(is_forbidden)
}

#[async_trait]
impl Service for Files {
    async fn call(&self, call: &Call) -> Result<Response, Failure> {
        let path = self.path(call)?;
        match call.method {
            "create" => self.create(call, &path, call.values.number(SIZE.name)).await?,
            "upload" => self.upload(call, &path).await?,
            "get" => {
                let reply = self.send(azure::download(call, self.url(&path, &[])?)?, call).await?;
                return Ok(azure::content(&reply, METADATA.name));
            }
            _ => {
                self.send(cloud::request(Method::DELETE, self.url(&path, &[])?, &[], Bytes::new())?, call).await?;
            }
        }
        Ok(Response::done())
    }

    /// Listing shares may need a key, so this asks for the root directory of a share that need not exist.
    async fn probe(&self) -> Result<(), Failure> {
        let url = self.url(&["kubemq-probe".to_owned()], &[("restype", "directory")])?;
        let request = cloud::request(Method::GET, url, &[], Bytes::new())?;
        cloud::probed(self.0.send(request, cloud::cause::Scope::Probe).await)
    }
}
