//! Stores files in a local folder.

use std::path::PathBuf;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::template::{Template, escape_path_segment};
use kubemq_connectors::{
    Batching, Failure, Field, InputFormat, KindInfo, Operation, Request, Response, Settings, Target, TargetKind,
};
use serde_json::json;

use crate::folder::{Folder, MAX_LISTED_FILES};
use crate::targets::lines::{self, Collector};

/// The `storage.filesystem` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "storage.filesystem",
        about: "Stores files in a local folder.",
        fields: &[
            Field::text("base_path", "the root folder; no path can escape it").path().required().example("/tmp"),
            Field::text(
                "filename",
                "the file name for each message, with placeholders such as `{message_id}`; if \
                 unset, each request names its file",
            )
            .example("{channel}/{message_id}.json"),
            Field::text(
                "file_mode",
                "the permissions of the files, in octal and in quotes; new folders follow the umask",
            )
            .example("0640"),
            lines::FORMAT,
            lines::COMPRESSION,
            lines::MAX_BYTES,
            lines::MAX_AGE,
            Field::number("max_file_bytes", 1, 104_857_600, "maximum size of a file that `load` reads")
                .default("104857600"),
        ],
        tested_with: "local folders",
        notes: "A file is completely written and fsynced before its message is acknowledged. It replaces any file \
             with the same name, so a repeated request rewrites the same file. Without `file_mode`, only the broker's \
             user can access the files. With `format: jsonl`, a redelivered message appears again in another file.",
        example: "base_path: /tmp\nfilename: orders/{message_id}.json",
        uses_server_files: true,
        ..KindInfo::DEFAULTS
    },
    operations: OPERATIONS,
    connect: |settings| async move { Ok(Box::new(Filesystem::open(&settings).await?) as Box<dyn Target>) }.boxed(),
};

const PATH: Field = Field::text("path", "the folder, relative to `base_path`");
const FILE: &[Field] = &[Field::text("filename", "the file name").required().example("a.txt"), PATH];

const OPERATIONS: &[Operation] = &[
    Operation { name: "save", about: "writes `data` to a file, creating its folder if needed", fields: FILE },
    Operation { name: "load", about: "returns the content of a file", fields: FILE },
    Operation { name: "delete", about: "deletes a file or an empty folder", fields: FILE },
    Operation {
        name: "list",
        about: "lists a folder recursively, as a JSON array of objects with `name`, `full_path`, `size` and `is_dir`",
        // KubeMQ requires a file name here too, but ignores it.
        fields: &[PATH, Field::text("filename", "ignored")],
    },
];

struct Filesystem {
    folder: Folder,
    base: PathBuf,
    file: Option<Template>,
    collector: Option<Collector>,
    max_file_bytes: u64,
}

impl Filesystem {
    async fn open(settings: &Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        let base = values.text("base_path").replace('\\', "/");
        let file = values.optional("filename").map(Template::parse).transpose();
        let file = file.map_err(|failure| failure.with_context("`filename`"))?;
        Ok(Self {
            collector: Collector::read(settings, "filename", file.as_ref())?,
            file,
            folder: Folder::open(&base).await?.with_file_mode(super::file_mode(values)?),
            base: base.into(),
            max_file_bytes: values.count("max_file_bytes") as u64,
        })
    }

    async fn list(&self, path: PathBuf) -> Result<Response, Failure> {
        let found = self.folder.list(path, |_| false).await?;
        if found.len() == MAX_LISTED_FILES {
            return Err(Failure::permanent(format_args!(
                "the folder has {MAX_LISTED_FILES} files or more: use a `path` with fewer"
            )));
        }
        let files = found.iter().map(|file| {
            // Joining an empty path would add a trailing slash.
            let full_path =
                if file.path.as_os_str().is_empty() { self.base.clone() } else { self.base.join(&file.path) };
            json!({
                "name": full_path.file_name().unwrap_or_default().to_string_lossy(),
                "full_path": full_path.to_string_lossy(),
                "size": file.metadata.len(),
                "is_dir": file.metadata.is_dir(),
            })
        });
        Ok(Response::with_data(serde_json::Value::from_iter(files).to_string()))
    }
}

#[async_trait]
impl Target for Filesystem {
    fn input_format(&self) -> InputFormat {
        if self.file.is_some() { InputFormat::Messages } else { InputFormat::Requests }
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        if self.collector.is_some() {
            return lines::write_one(self, request).await;
        }
        if let Some(file) = &self.file {
            let path = relative_path(&file.render(&request.message, escape_path_segment)?);
            self.folder.save(path, request.data).await?;
            return Ok(Response::ok());
        }
        let (operation, values) = request.operation(OPERATIONS, &[])?;
        let folder = relative_path(values.text("path"));
        let file = folder.join(relative_path(values.text("filename")));
        let response = match operation {
            "save" => self.folder.save(file, request.data).await.map(|()| Response::done()),
            "load" => self.folder.load(file, self.max_file_bytes).await.map(Response::with_data),
            "delete" => self.folder.remove(file).await.map(|()| Response::done()),
            _ => self.list(folder).await,
        };
        Ok(response?.with_metadata("result", "ok"))
    }

    fn batching(&self) -> Batching {
        self.collector.as_ref().map_or(Batching::NONE, |collector| collector.batching)
    }

    fn unordered_batching(&self) -> Batching {
        self.batching()
    }

    async fn execute_unordered(&self, requests: &[Request]) -> Vec<Result<Response, Failure>> {
        let Some(collector) = &self.collector else { return Vec::new() };
        collector.write(requests, |name, lines| self.folder.save(relative_path(&name), lines)).await
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.folder.metadata(".".into()).await.map(drop)
    }
}

/// Makes a path relative to the base folder, because KubeMQ appends it to the base path.
fn relative_path(path: &str) -> PathBuf {
    path.replace('\\', "/").trim_start_matches('/').into()
}
