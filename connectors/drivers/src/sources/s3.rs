//! Ingests the objects that appear in a bucket of S3, MinIO or another S3-compatible service.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::{Failure, Field, KindInfo, OnError, Sink, Source, SourceKind, Values, field_list};
use kubemq_runtime::Clock;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::file;
use crate::cloud::cause::Scope;
use crate::cloud::source_failure;
use crate::s3::{Bucket, S3, amazon_fields, minio};

/// Maximum number of objects that are remembered because they cannot be deleted. Further ones are ingested again.
const MAX_REMEMBERED_OBJECTS: usize = 100_000;

const NOTES: &str = "An object is deleted only after its message is stored. It is ingested again if the broker stops \
     between these two steps, or if the object is overwritten in the meantime. A service that ignores `If-Match` on a \
     deletion loses a version that is written just before it. An object that the credentials may not read stays, and \
     the binding reports it.";
const FOLDERS: Field =
    Field::list("folders", "the key prefixes to ingest, each up to a slash; `/` means all").default("/");
const INTERVAL: Field =
    Field::seconds("scan_interval", 1, 1_314_000, "seconds between scans of the bucket").default("5");
const CONCURRENCY: Field = Field::number("concurrency", 1, 1024, "maximum number of objects in flight").default("1");
const MAX_OBJECT_BYTES: Field =
    Field::number("max_object_bytes", 1, 104_857_600, "maximum object size; larger objects are left in place")
        .default("67108864");
const TIMEOUT: Field = Field::number("timeout_seconds", 1, 3600, "request timeout in seconds").default("60");

/// The settings that both kinds have, after those of the connection.
const SCAN_FIELDS: &[Field] = &[
    Field::text("bucket_name", "the bucket").required().example("incoming"),
    FOLDERS,
    file::BUCKET_TYPE_FIELD,
    INTERVAL,
    CONCURRENCY,
    MAX_OBJECT_BYTES,
    TIMEOUT,
];

/// The source for MinIO and other S3-compatible services.
pub const MINIO: SourceKind = SourceKind {
    about: KindInfo {
        name: "storage.minio",
        about: "Ingests the objects that appear in a bucket of MinIO or another S3-compatible service.",
        fields: &field_list![..minio::FIELDS, ..SCAN_FIELDS],
        tested_with: "SeaweedFS 4.18",
        notes: NOTES,
        example: "endpoint: localhost:9000\n\
             use_ssl: false\n\
             access_key_id: minio\n\
             secret_access_key: minio-secret\n\
             bucket_name: incoming",
        ..KindInfo::DEFAULTS
    },
    on_error: &[OnError::Requeue, OnError::Skip, OnError::DeadLetter],
    open: |settings| {
        async move {
            let values = &settings.values;
            let s3 = minio::client(values)?;
            Ok(Box::new(S3Source::new(s3, values)?) as Box<dyn Source>)
        }
        .boxed()
    },
};

/// The source for Amazon S3.
pub const AWS: SourceKind = SourceKind {
    about: KindInfo {
        name: "aws.s3",
        about: "Ingests the objects that appear in an Amazon S3 bucket.",
        fields: &field_list![..&amazon_fields("the bucket's region"), ..SCAN_FIELDS],
        tested_with: "SeaweedFS 4.18",
        notes: NOTES,
        example: "aws_key: AKIAEXAMPLE\naws_secret_key: secret\nregion: eu-west-1\nbucket_name: incoming",
        api_restriction: crate::cloud::aws::api_restriction,
        ..KindInfo::DEFAULTS
    },
    on_error: &[OnError::Requeue, OnError::Skip, OnError::DeadLetter],
    open: |settings| {
        async move {
            let values = &settings.values;
            Ok(Box::new(S3Source::new(S3::amazon(values)?, values)?) as Box<dyn Source>)
        }
        .boxed()
    },
};

struct S3Source {
    s3: S3,
    bucket: Bucket,
    prefixes: Vec<String>,
    form: String,
    interval: Duration,
    concurrency: usize,
    max_object_bytes: usize,
    clock: Clock,
    /// Objects that need no more processing, by key and ETag.
    settled: BTreeSet<ListedObject>,
    /// Why an object of this scan could not be read, if the set-up is at fault.
    unreadable: Mutex<Option<Failure>>,
}

/// An object's key, ETag and size.
type ListedObject = (String, String, u64);

impl S3Source {
    fn new(mut s3: S3, values: &Values) -> Result<Self, Failure> {
        s3.scope = Scope::Binding;
        let prefixes = values.list("folders").into_iter().map(|folder| folder.trim_matches('/'));
        Ok(Self {
            bucket: s3.bucket(values.text("bucket_name"))?,
            s3,
            prefixes: prefixes.map(|name| if name.is_empty() { String::new() } else { format!("{name}/") }).collect(),
            form: values.text("bucket_type").to_owned(),
            interval: values.seconds("scan_interval"),
            concurrency: values.count("concurrency"),
            max_object_bytes: values.count("max_object_bytes"),
            clock: Clock::real(),
            settled: BTreeSet::new(),
            unreadable: Mutex::default(),
        })
    }

    /// Ingests all objects with this key prefix, one page at a time.
    async fn ingest_prefix(&mut self, prefix: &str, sink: &Sink, stop: &CancellationToken) -> Result<(), Failure> {
        let mut token = None;
        while !stop.is_cancelled() {
            let page = self.s3.list(&self.bucket, prefix, token.as_deref()).await.map_err(source_failure)?;
            let objects = page.objects.into_iter().map(|object| {
                (
                    object.key,
                    object.etag.unwrap_or_default().trim_matches('"').to_owned(),
                    object.size.unwrap_or_default(),
                )
            });
            // A key that ends with a slash represents a folder.
            let found = objects.filter(|object| !object.0.ends_with('/') && !self.settled.contains(object)).collect();
            let this = &*self;
            let (settled, outcome) = file::ingest_all(found, self.concurrency, stop, |object: &ListedObject| {
                let sink = sink.clone();
                let object = object.clone();
                async move { this.ingest(&sink, &object).await }
            })
            .await;
            if self.settled.len() + settled.len() <= MAX_REMEMBERED_OBJECTS {
                self.settled.extend(settled);
            }
            outcome?;
            token = page.next_token;
            if token.is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Delivers an object and deletes it. Returns whether it remains in the bucket and needs no more processing unless
    /// it changes.
    async fn ingest(&self, sink: &Sink, (key, etag, size): &ListedObject) -> Result<bool, Failure> {
        if *size > self.max_object_bytes as u64 {
            tracing::warn!(
                key,
                bytes = size,
                max_bytes = self.max_object_bytes,
                "object exceeds `max_object_bytes` and is left in place"
            );
            return Ok(true);
        }
        let object = match self.s3.get(&self.bucket, key, self.max_object_bytes).await {
            // A policy or an encryption key may affect only some objects, so the scan goes on.
            Err(failure) if failure.is_setup() => {
                *self.unreadable.lock() = Some(failure.with_context(format_args!("cannot read `{key}`")));
                return Ok(false);
            }
            result => result?,
        };
        let fetched_etag = object.etag();
        let id = format!("s3:{}:{key}:{fetched_etag}", self.bucket.name);
        sink.deliver(file::item(&self.form, &self.bucket.name, key, object.body, id)).await?;
        // A version that replaced this one stays, and is ingested too.
        match self.s3.delete_version(&self.bucket, key, &fetched_etag).await {
            Ok(()) => Ok(false),
            Err(error) => {
                tracing::warn!(key, %error, "object was ingested but cannot be deleted; it will be ingested again after a restart");
                Ok(fetched_etag == *etag)
            }
        }
    }
}

#[async_trait]
impl Source for S3Source {
    async fn run(&mut self, sink: Sink, stop: CancellationToken) -> Result<(), Failure> {
        while !stop.is_cancelled() {
            for prefix in self.prefixes.clone() {
                self.ingest_prefix(&prefix, &sink, &stop).await?;
            }
            match self.unreadable.get_mut().take() {
                Some(failure) => sink.report_failure(&failure),
                None => sink.report_healthy(),
            }
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = self.clock.sleep(self.interval) => {}
            }
        }
        Ok(())
    }
}
