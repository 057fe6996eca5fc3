//! Files in the Hadoop Distributed File System.

mod client;

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt as _;
use kubemq_connectors::target::DEFAULT_MAX_DURATION;
use kubemq_connectors::template::{Template, escape_path_segment};
use kubemq_connectors::{
    Batching, Failure, Field, InputFormat, KindInfo, Operation, Request, Response, Settings, Target, TargetKind,
    field_list,
};
use kubemq_runtime::Random;
use reqwest::Method;
use serde_json::json;

use self::client::{Client, Path};
use crate::chosen_by::ChosenBy;
use crate::cloud;
use crate::cloud::operations::{operation, required};
use crate::messaging::tls;
use crate::targets::lines::{self, Collector};

/// The `storage.hdfs` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "storage.hdfs",
        about: "Stores files in HDFS, through WebHDFS.",
        fields: &field_list![
            Field::list(
                "address",
                "the NameNodes, of which the active one is used, as URLs such as `http://name-node:9870`. In \
                 `HOST:PORT`, as KubeMQ has it, the port is taken to be the RPC port and is replaced with \
                 `http_port`",
            )
            .required(),
            Field::number("http_port", 1, 65_535, "the HTTP port of an `address` that is no URL").default("9870"),
            Field::text("user", "the user, for simple authentication"),
            Field::text("delegation_token", "instead of `user`: a delegation token, which is not renewed").secret(),
            Field::text("file_path", "the file for each message, with placeholders; otherwise requests name it")
                .example("/orders/{message_id}.json"),
            Field::text("file_mode", "with `file_path`: the permissions of the files, in octal and in quotes")
                .example("0640"),
            lines::FORMAT,
            lines::COMPRESSION,
            lines::MAX_BYTES,
            lines::MAX_AGE,
            ..tls::FIELDS,
            cloud::TIMEOUT,
        ],
        tested_with: "Hadoop 3.4 with one NameNode, without TLS or tokens",
        notes: "The broker must also reach the HTTP ports of the DataNodes, unless `address` is HttpFS, which cannot \
             replace a file. Kerberos is not supported. A file is written and synced under a hidden name and then \
             renamed, so readers never see a part of it; a crash can leave a `.kubemq-*.tmp` file behind. With \
             `file_path`, a repeated message rewrites the same file, and a colon, which HDFS does not allow, becomes \
             `%3A`. Many small files strain a NameNode, so prefer `format: jsonl`, with which a redelivered message \
             appears again in another file.",
        example: "address: http://localhost:9870\nuser: hdfs\nfile_path: /data/{channel}/part.jsonl\nformat: jsonl",
        ..KindInfo::DEFAULTS
    },
    operations: OPERATIONS,
    connect: |settings| async move { Ok(Box::new(Hdfs::new(&settings)?) as Box<dyn Target>) }.boxed(),
};

const PATH: Field = required("file_path", "the path, from the root");
const MODE: Field =
    Field::text("file_mode", "the permissions: octal with a leading 0, as in `0750`, and otherwise decimal");
const OVERWRITE: Field = Field::flag("overwrite", "whether to replace an existing file instead of failing");

const OPERATIONS: &[Operation] = &[
    operation("write_file", "writes `data` to a new file, creating its folder if needed", &[PATH, MODE, OVERWRITE]),
    operation("read_file", "returns the content of a file", &[PATH]),
    operation("remove_file", "deletes a file or an empty folder", &[PATH]),
    operation(
        "rename_file",
        "moves a file or folder to `file_path`, replacing a file there",
        &[PATH, required("old_file_path", "its current path")],
    ),
    operation("mkdir", "creates a folder and its parents", &[PATH, MODE]),
    operation("stat", "returns a JSON object with `name`, `size`, `mod_time` and `is_dir`", &[PATH]),
];

/// Timeout for deleting the temporary file of a write that failed.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

struct Hdfs {
    client: Client,
    file: Option<Template>,
    collector: Option<Collector>,
    /// The permissions of the files that `file` names; empty for the default.
    permission: String,
    random: Random,
    timeout: Duration,
}

impl Hdfs {
    fn new(settings: &Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        let file = values.optional(PATH.name).map(Template::parse).transpose()?;
        if file.is_some() {
            escaped(values.text(PATH.name)).map_err(|failure| failure.with_context("`file_path`"))?;
        }
        Ok(Self {
            client: Client::new(values, if file.is_some() { ChosenBy::Binding } else { ChosenBy::Message })?,
            collector: Collector::read(settings, PATH.name, file.as_ref())?,
            file,
            permission: super::file_mode(values)?.map(|mode| format!("{mode:o}")).unwrap_or_default(),
            random: Random::from_system(),
            timeout: values.seconds(cloud::TIMEOUT.name),
        })
    }

    async fn write(&self, path: &Path, content: Bytes, permission: &str, overwrites: bool) -> Result<(), Failure> {
        // Hadoop's jobs skip names that start with a dot.
        let temporary = path.sibling(format!(".kubemq-{:016x}.tmp", self.random.u64()));
        let create = [("op", "CREATE"), ("createflag", "create,sync_block"), ("permission", permission)];
        let written = match self.client.call(Method::PUT, &temporary, &create, Some(content)).await {
            Ok(_) => self.rename(&temporary, path, overwrites).await,
            Err(failure) => Err(failure),
        };
        if written.is_err()
            && !matches!(tokio::time::timeout(CLEANUP_TIMEOUT, self.delete(&temporary)).await, Ok(Ok(_)))
        {
            tracing::debug!(path = %temporary, "could not delete the temporary file of a failed write, if it exists");
        }
        written
    }

    /// With `renameoptions`, a failure is an exception with its reason instead of the result `false`.
    async fn rename(&self, from: &Path, to: &Path, overwrites: bool) -> Result<(), Failure> {
        let to = to.to_string();
        let options = if overwrites { "OVERWRITE" } else { "NONE" };
        let query = [("op", "RENAME"), ("destination", to.as_str()), ("renameoptions", options)];
        let reply = self.client.call(Method::PUT, from, &query, None).await?;
        // HttpFS ignores the options.
        if reply.json()?["boolean"] == false {
            return Err(Failure::retryable(format_args!(
                "cannot rename {from} to {to}: it is missing, or the new name exists"
            )));
        }
        Ok(())
    }

    /// Returns whether the path existed.
    async fn delete(&self, path: &Path) -> Result<bool, Failure> {
        let reply = self.client.call(Method::DELETE, path, &[("op", "DELETE"), ("recursive", "false")], None).await?;
        Ok(reply.json()?["boolean"] == true)
    }

    async fn stat(&self, path: &Path) -> Result<Bytes, Failure> {
        let status = self.client.call(Method::GET, path, &[("op", "GETFILESTATUS")], None).await?.json()?;
        let status = &status["FileStatus"];
        let modified =
            status["modificationTime"].as_i64().and_then(|time| jiff::Timestamp::from_millisecond(time).ok());
        let modified = modified.ok_or_else(|| cloud::invalid_response("it has no `FileStatus`"))?.to_string();
        let is_dir = status["type"] == "DIRECTORY";
        Ok(json!({"name": path.name(), "size": status["length"], "mod_time": modified, "is_dir": is_dir})
            .to_string()
            .into())
    }

    async fn execute_request(&self, request: Request) -> Result<Option<Bytes>, Failure> {
        let (operation, values) = request.operation(OPERATIONS, &[])?;
        let path = Path::parse(values.text(PATH.name))?;
        let permission = if values.has(MODE.name) { permission(values.text(MODE.name))? } else { String::new() };
        match operation {
            "stat" => return self.stat(&path).await.map(Some),
            "read_file" => return Ok(Some(self.client.call(Method::GET, &path, &[("op", "OPEN")], None).await?.body)),
            "write_file" => self.write(&path, request.data, &permission, values.flag(OVERWRITE.name)).await?,
            "rename_file" => self.rename(&Path::parse(values.text("old_file_path"))?, &path, true).await?,
            "mkdir" => drop(
                self.client.call(Method::PUT, &path, &[("op", "MKDIRS"), ("permission", &permission)], None).await?,
            ),
            _ if self.delete(&path).await? => {}
            _ => return Err(Failure::retryable(format_args!("remove {path}: file does not exist"))),
        }
        Ok(None)
    }

    async fn store(&self, name: String, content: Bytes) -> Result<(), Failure> {
        self.write(&escaped(&name)?, content, &self.permission, true).await
    }
}

/// Parses a rendered `file_path`. Message ids and times often have a colon.
fn escaped(name: &str) -> Result<Path, Failure> {
    Path::parse(&name.replace(':', "%3A"))
}

/// Converts a `file_mode` to the octal digits that WebHDFS takes.
fn permission(mode: &str) -> Result<String, Failure> {
    let bits =
        u16::from_str_radix(mode, if mode.starts_with('0') { 8 } else { 10 }).ok().filter(|bits| *bits <= 0o1777);
    bits.map(|bits| format!("{bits:o}")).ok_or_else(|| Failure::permanent("`file_mode` is not a mode such as 0750"))
}

#[async_trait]
impl Target for Hdfs {
    fn input_format(&self) -> InputFormat {
        if self.file.is_some() { InputFormat::Messages } else { InputFormat::Requests }
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        let data = match &self.file {
            Some(_) if self.collector.is_some() => return lines::write_one(self, request).await,
            Some(file) => {
                self.store(file.render(&request.message, escape_path_segment)?, request.data).await.map(|()| None)?
            }
            None => self.execute_request(request).await?,
        };
        Ok(Response { data, ..Response::ok() })
    }

    fn batching(&self) -> Batching {
        self.collector.as_ref().map_or(Batching::NONE, |collector| collector.batching)
    }

    fn unordered_batching(&self) -> Batching {
        self.batching()
    }

    async fn execute_unordered(&self, requests: &[Request]) -> Vec<Result<Response, Failure>> {
        match &self.collector {
            Some(collector) => collector.write(requests, |name, content| self.store(name, content)).await,
            None => Vec::new(),
        }
    }

    /// A write is three calls.
    fn max_duration(&self) -> Duration {
        DEFAULT_MAX_DURATION.max(4 * self.timeout)
    }

    async fn probe(&self) -> Result<(), Failure> {
        cloud::probed(self.stat(&Path::root()).await)
    }
}
