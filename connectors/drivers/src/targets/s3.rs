//! Stores objects in S3, MinIO and other S3-compatible services. The two kinds work the same way, but each uses the
//! operation and field names of its KubeMQ counterpart.

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, TryStreamExt as _};
use kubemq_connectors::content::Content;
use kubemq_connectors::template::{Template, escape_path_segment};
use kubemq_connectors::{
    Batching, Failure, Field, InputFormat, KindInfo, Operation, Request, Response, Settings, Target, TargetKind,
    Values, field_list,
};
use serde_json::{Value, json};

use crate::cloud::cause::Scope;
use crate::s3::attributes::{self, Attributes};
use crate::s3::{Bucket, S3, amazon_fields, minio};
use crate::targets::lines::{self, Collector};

/// Maximum number of objects in one listing.
const MAX_LISTED_OBJECTS: usize = 100_000;
/// Maximum number of concurrent deletions.
const DELETE_CONCURRENCY: usize = 16;

const NOTES: &str = "With `bucket` and `key`, each message is stored as an object. Otherwise each request specifies \
     its operation. An object replaces any existing one with the same key, so a repeated request rewrites the same \
     object. With `format: jsonl`, a redelivered message appears again in another object. A bucket may have Object Lock, or a \
     policy that forbids replacing objects.";

const BUCKET: Field = Field::text("bucket", "the bucket that messages are stored in");
const KEY: Field =
    Field::text("key", "the object key for each message, with placeholders").example("{channel}/{message_id}.json");
const TIMEOUT: Field = Field::number("timeout_seconds", 1, 3600, "request timeout in seconds").default("60");
const MAX_OBJECT_BYTES: Field =
    Field::number("max_object_bytes", 1, 104_857_600, "maximum size of an object that is read").default("104857600");

/// The settings that both kinds have, after those of the connection.
const OBJECT_FIELDS: &[Field] = &[
    BUCKET,
    KEY,
    lines::FORMAT,
    lines::COMPRESSION,
    lines::MAX_BYTES,
    lines::MAX_AGE,
    attributes::CONTENT_TYPE,
    attributes::STORAGE_CLASS,
    attributes::ENCRYPTION,
    attributes::KMS_KEY,
    TIMEOUT,
    MAX_OBJECT_BYTES,
];

/// The target for MinIO and other S3-compatible services.
pub const MINIO: TargetKind = TargetKind {
    about: KindInfo {
        name: "storage.minio",
        about: "Stores objects in MinIO or another S3-compatible service.",
        fields: &field_list![..minio::FIELDS, ..OBJECT_FIELDS],
        tested_with: "SeaweedFS 4.18",
        notes: NOTES,
        example: "endpoint: localhost:9000\n\
             use_ssl: false\n\
             access_key_id: minio\n\
             secret_access_key: minio-secret\n\
             bucket: orders\n\
             key: '{channel}/{message_id}.json'",
        ..KindInfo::DEFAULTS
    },
    operations: MINIO_OPERATIONS,
    connect: |settings| {
        async move {
            let values = &settings.values;
            let s3 = minio::client(values)?;
            Ok(Box::new(S3Target::new(s3, &settings, ApiFlavor::Minio)?) as Box<dyn Target>)
        }
        .boxed()
    },
};

/// The target for Amazon S3.
pub const AWS: TargetKind = TargetKind {
    about: KindInfo {
        name: "aws.s3",
        about: "Stores objects in Amazon S3.",
        fields: &field_list![..&amazon_fields("the region of the buckets"), ..OBJECT_FIELDS],
        ignored: &["downloader", "uploader"],
        tested_with: "SeaweedFS 4.18",
        notes: NOTES,
        example: "aws_key: AKIAEXAMPLE\n\
             aws_secret_key: secret\n\
             region: eu-west-1\n\
             bucket: orders\n\
             key: '{channel}/{message_id}.json'",
        api_restriction: crate::cloud::aws::api_restriction,
        ..KindInfo::DEFAULTS
    },
    operations: AWS_OPERATIONS,
    connect: |settings| {
        async move {
            let values = &settings.values;
            let s3 = S3::amazon(values)?;
            Ok(Box::new(S3Target::new(s3, &settings, ApiFlavor::Amazon)?) as Box<dyn Target>)
        }
        .boxed()
    },
};

const MINIO_BUCKET: Field = Field::text("param1", "the bucket").required().example("orders");
const MINIO_OBJECT: &[Field] = &[MINIO_BUCKET, Field::text("param2", "the object key").required().example("a.txt")];

const MINIO_OPERATIONS: &[Operation] = &[
    Operation {
        name: "make_bucket",
        about: "creates a bucket",
        fields: &[MINIO_BUCKET, Field::text("param2", "the bucket's region")],
    },
    Operation { name: "list_buckets", about: "returns the buckets as a JSON array", fields: &[] },
    Operation { name: "bucket_exists", about: "returns in `exist` whether a bucket exists", fields: &[MINIO_BUCKET] },
    Operation { name: "remove_bucket", about: "deletes an empty bucket", fields: &[MINIO_BUCKET] },
    Operation { name: "list_objects", about: "lists all objects in a bucket as a JSON array", fields: &[MINIO_BUCKET] },
    Operation { name: "put", about: "stores `data` as an object", fields: MINIO_OBJECT },
    Operation { name: "get", about: "returns the content of an object", fields: MINIO_OBJECT },
    Operation { name: "remove", about: "deletes an object", fields: MINIO_OBJECT },
];

const AWS_BUCKET: Field = Field::text("bucket_name", "the bucket").required().example("orders");
const AWS_ITEM: Field = Field::text("item_name", "the object key").required().example("a.txt");

const AWS_OPERATIONS: &[Operation] = &[
    Operation { name: "list_buckets", about: "returns the buckets", fields: &[] },
    Operation {
        name: "list_bucket_items",
        about: "lists up to a thousand objects in a bucket",
        fields: &[
            AWS_BUCKET,
            Field::text("next_token", "the previous response's `NextContinuationToken`, to get the next page"),
        ],
    },
    Operation { name: "create_bucket", about: "creates a bucket", fields: &[AWS_BUCKET] },
    Operation { name: "delete_bucket", about: "deletes an empty bucket", fields: &[AWS_BUCKET] },
    Operation { name: "upload_item", about: "stores `data` as an object", fields: &[AWS_BUCKET, AWS_ITEM] },
    Operation { name: "get_item", about: "returns the content of an object", fields: &[AWS_BUCKET, AWS_ITEM] },
    Operation {
        name: "copy_item",
        about: "copies an object",
        fields: &[
            AWS_BUCKET,
            AWS_ITEM,
            Field::text("copy_source", "the source object, as URL-encoded BUCKET/KEY").required(),
        ],
    },
    Operation { name: "delete_item_from_bucket", about: "deletes an object", fields: &[AWS_BUCKET, AWS_ITEM] },
    Operation { name: "delete_all_items_from_bucket", about: "deletes all objects in a bucket", fields: &[AWS_BUCKET] },
];

/// Which kind's names requests and responses use.
#[derive(Clone, Copy)]
enum ApiFlavor {
    Minio,
    Amazon,
}

struct S3Target {
    s3: S3,
    flavor: ApiFlavor,
    max_object_bytes: usize,
    /// The bucket and key for each message; `None` if each request specifies its operation.
    object: Option<(Bucket, Template)>,
    collector: Option<Collector>,
}

impl S3Target {
    fn new(mut s3: S3, settings: &Settings, flavor: ApiFlavor) -> Result<Self, Failure> {
        let values = &settings.values;
        let object = match (values.optional("bucket"), values.optional("key")) {
            (Some(bucket), Some(key)) => {
                Some((s3.bucket(bucket)?, Template::parse(key).map_err(|failure| failure.with_context("`key`"))?))
            }
            (None, None) => None,
            _ => return Err(Failure::permanent("`bucket` and `key` must be set together")),
        };
        if object.is_some() {
            // A policy may deny only some keys.
            s3.scope = Scope::Within;
        }
        let collector = Collector::read(settings, KEY.name, object.as_ref().map(|(_, key)| key))?;
        let is_gzipped = collector.as_ref().is_some_and(|collector| collector.is_gzipped);
        s3.attributes = Attributes::read(values, is_gzipped.then_some("application/gzip"))?;
        Ok(Self { s3, flavor, max_object_bytes: values.count("max_object_bytes"), object, collector })
    }

    async fn execute_minio(&self, operation: &str, values: &Values, data: Bytes) -> Result<Response, Failure> {
        if operation == "list_buckets" {
            let buckets = self.s3.buckets().await?;
            let buckets = buckets.iter().map(|(name, created)| json!({"name": name, "creationDate": created}));
            return Ok(Response::with_data(Value::from_iter(buckets).to_string()));
        }
        let bucket = self.s3.bucket(values.text("param1"))?;
        let key = || values.text("param2");
        match operation {
            "make_bucket" => self.s3.create(&bucket).await.map(|_| Response::done()),
            "bucket_exists" => Ok(Response::done().with_metadata("exist", self.s3.exists(&bucket).await?)),
            "remove_bucket" => self.s3.delete_bucket(&bucket).await.map(|_| Response::done()),
            "list_objects" => self.list_objects(&bucket).await,
            "put" => self.s3.put(&bucket, key(), data).await.map(|_| Response::done()),
            "get" => {
                self.s3.get(&bucket, key(), self.max_object_bytes).await.map(|object| Response::with_data(object.body))
            }
            _ => self.s3.delete(&bucket, key()).await.map(|()| Response::done()),
        }
    }

    async fn list_objects(&self, bucket: &Bucket) -> Result<Response, Failure> {
        let mut objects = Vec::new();
        let mut token = None;
        loop {
            let page = self.s3.list(bucket, "", token.as_deref()).await?;
            objects.extend(page.objects.into_iter().map(|object| {
                json!({
                    "name": object.key,
                    "etag": object.etag.unwrap_or_default().trim_matches('"'),
                    "lastModified": object.last_modified,
                    "size": object.size,
                    "contentType": "",
                    "storageClass": object.storage_class.unwrap_or_default(),
                })
            }));
            if objects.len() > MAX_LISTED_OBJECTS {
                return Err(Failure::permanent(format_args!("the bucket has more than {MAX_LISTED_OBJECTS} objects")));
            }
            token = page.next_token;
            if token.is_none() {
                return Ok(Response::with_data(Value::Array(objects).to_string()));
            }
        }
    }

    async fn execute_amazon(&self, operation: &str, values: &Values, data: Bytes) -> Result<Response, Failure> {
        let json_response = |value: Value| Response::with_data(value.to_string());
        if operation == "list_buckets" {
            let buckets = self.s3.buckets().await?;
            let buckets = buckets.iter().map(|(name, created)| json!({"Name": name, "CreationDate": created}));
            return Ok(json_response(json!({"Buckets": Value::from_iter(buckets), "Owner": null})));
        }
        let name = values.text("bucket_name");
        let bucket = self.s3.bucket(name)?;
        match operation {
            "list_bucket_items" => self.list_page(&bucket, values.optional("next_token")).await.map(json_response),
            "create_bucket" => {
                let created = self.s3.create(&bucket).await?;
                Ok(json_response(json!({"Location": created.location()})))
            }
            "delete_bucket" => self.s3.delete_bucket(&bucket).await.map(|_| Response::done()),
            "delete_all_items_from_bucket" => self.delete_all(&bucket).await.map(|()| Response::done()),
            _ => self.execute_on_item(operation, values, &bucket, data).await,
        }
    }

    async fn execute_on_item(
        &self,
        operation: &str,
        values: &Values,
        bucket: &Bucket,
        data: Bytes,
    ) -> Result<Response, Failure> {
        let key = values.text("item_name");
        match operation {
            "upload_item" => {
                let put = self.s3.put(bucket, key, data).await?;
                let location = bucket.object_url(key)?;
                let result =
                    json!({"Location": location.as_str(), "VersionID": null, "UploadID": "", "ETag": put.etag()});
                Ok(Response::with_data(result.to_string()))
            }
            "get_item" => {
                let object = self.s3.get(bucket, key, self.max_object_bytes).await?;
                Ok(Response::with_data(object.body).with_metadata("bucket", &bucket.name).with_metadata("key", key))
            }
            "copy_item" => self.s3.copy(bucket, key, values.text("copy_source")).await.map(|_| Response::done()),
            _ => self.s3.delete(bucket, key).await.map(|()| Response::done()),
        }
    }

    async fn list_page(&self, bucket: &Bucket, token: Option<&str>) -> Result<Value, Failure> {
        let page = self.s3.list(bucket, "", token).await?;
        let contents = page.objects.into_iter().map(|object| {
            json!({
                "Key": object.key,
                "ETag": object.etag,
                "LastModified": object.last_modified,
                "Size": object.size,
                "StorageClass": object.storage_class,
            })
        });
        let contents = Value::from_iter(contents);
        Ok(json!({
            "Name": bucket.name,
            "KeyCount": contents.as_array().map(Vec::len),
            "Contents": contents,
            "IsTruncated": page.next_token.is_some(),
            "NextContinuationToken": page.next_token,
        }))
    }

    async fn delete_all(&self, bucket: &Bucket) -> Result<(), Failure> {
        loop {
            let page = self.s3.list(bucket, "", None).await?;
            if page.objects.is_empty() {
                return Ok(());
            }
            let mut deleted = FuturesUnordered::new();
            for object in &page.objects {
                if deleted.len() == DELETE_CONCURRENCY {
                    deleted.try_next().await?;
                }
                deleted.push(self.s3.delete(bucket, &object.key));
            }
            deleted.try_collect::<()>().await?;
        }
    }
}

#[async_trait]
impl Target for S3Target {
    fn input_format(&self) -> InputFormat {
        if self.object.is_some() { InputFormat::Messages } else { InputFormat::Requests }
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        if self.collector.is_some() {
            return lines::write_one(self, request).await;
        }
        if let Some((bucket, key)) = &self.object {
            let key = key.render(&request.message, escape_path_segment)?;
            let content = Content::of(&request.message, &request.data);
            let put = self.s3.put_as(bucket, &key, request.data.clone(), content).await?;
            return Ok(Response::ok().with_metadata("key", key).with_metadata("etag", put.etag()));
        }
        let response = match self.flavor {
            ApiFlavor::Minio => {
                let (operation, values) = request.operation(MINIO_OPERATIONS, &[])?;
                self.execute_minio(operation, &values, request.data).await
            }
            ApiFlavor::Amazon => {
                let (operation, values) = request.operation(AWS_OPERATIONS, &[])?;
                self.execute_amazon(operation, &values, request.data).await
            }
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
        let (Some(collector), Some((bucket, _))) = (&self.collector, &self.object) else {
            return Vec::new();
        };
        collector.write(requests, |key, lines| async move { self.s3.put(bucket, &key, lines).await.map(drop) }).await
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.s3.probe(self.object.as_ref().map(|(bucket, _)| bucket)).await
    }
}
