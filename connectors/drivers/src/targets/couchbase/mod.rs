//! The key-value service of Couchbase Server.

mod bucket;
mod node;
mod protocol;
mod srv;
mod topology;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use kubemq_connectors::target::valid_prefix;
use kubemq_connectors::{
    BatchOutcome, Batching, Failure, Field, InputFormat, KindInfo, Operation, Request, Response, Target, TargetKind,
    Values, field_list,
};
use serde_json::value::RawValue;

use self::bucket::{Bucket, Durability};
use self::node::Access;
use self::protocol::{Command, opcode};
use self::topology::Url;
use super::keys::{self, Action, KeyMapping};
use super::pool;
use crate::messaging::tls;

/// The `stores.couchbase` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "stores.couchbase",
        about: "Reads and writes documents in Couchbase Server.",
        fields: &field_list![
            Field::text(
                "url",
                "nodes, as `couchbase://HOST,HOST` or with `couchbases://`; options: `network`, `kv_timeout`",
            )
            .required()
            .example("couchbase://localhost"),
            Field::text("username", "the user; unset if a client certificate names it"),
            Field::text("password", "that user's password").secret(),
            Field::text("bucket", "the bucket").required(),
            Field::text("scope", "the scope").default(DEFAULT),
            Field::text("collection", "the collection").default(DEFAULT),
            REPLICATE,
            PERSIST,
            keys::KEY,
            keys::METHOD,
            keys::VALUE,
            keys::TTL,
            Field::choice("value_type", &["bytes", "string", "json"], "what SDKs read a written document as")
                .default("bytes"),
            ..tls::FIELDS,
            Field::number("timeout_seconds", 1, 120, "timeout for a request to one node, and for durability")
                .default("10"),
        ],
        tested_with: "stand-ins: Couchbase's mock 1.5, and an in-test server for collections and TLS",
        notes: "The binding follows the cluster's map through rebalances and failovers. If `url` has one host name \
             and no port, as Capella's does, the name's DNS SRV records are used if it has any. Messages that are \
             waiting are written at once, up to 16 or the first repeated key. A repeated `set` is harmless. \
             Deleting a missing document succeeds with `key`, and fails in a request.",
        example: "url: couchbase://localhost\nusername: shop\npassword: secret\nbucket: orders\nkey: \"{body.id}\"\n\
             value_type: json",
        ..KindInfo::DEFAULTS
    },
    operations: &[
        Operation { name: "get", about: "returns a document, and its `cas`", fields: &[KEY] },
        Operation { name: "set", about: "creates or replaces a document with `data`", fields: &[KEY, EXPIRY] },
        Operation { name: "delete", about: "deletes a document", fields: &[KEY, CAS] },
    ],
    connect: |settings| async move { Ok(Box::new(Couchbase::new(&settings.values)?) as Box<dyn Target>) }.boxed(),
};

const DEFAULT: &str = "_default";
const REPLICATE: Field = Field::number(
    "num_to_replicate",
    0,
    3,
    "how many replicas must have a write; defaults to 1, or to 0 without replicas",
);
const PERSIST: Field = Field::number(
    "num_to_persist",
    0,
    4,
    "how many nodes must have it on disk; defaults to 1, or to 0 in an Ephemeral bucket",
);
const KEY: Field = Field::text("key", "the document's key").required();
const EXPIRY: Field = Field { name: "expiry_seconds", ..keys::TTL };
const CAS: Field = Field::text("cas", "the `cas` that the document must have; 0 means any").default("0");

const MAX_KEY_BYTES: usize = 250;
const MAX_NAME_BYTES: usize = 251;
/// The server reads a longer TTL as a point in time.
const MAX_RELATIVE_TTL: u64 = 30 * 86_400;

/// The flags by which all SDKs recognize a document's format.
const JSON: u32 = 2 << 24;
const BYTES: u32 = 3 << 24;
const STRING: u32 = 4 << 24;

struct Couchbase {
    bucket: Arc<Bucket>,
    mapping: Option<KeyMapping>,
    flags: u32,
}

impl Couchbase {
    fn new(values: &Values) -> Result<Self, Failure> {
        let url = Url::parse(values.text("url"))?;
        if !url.uses_tls && tls::is_configured(values) {
            return Err(Failure::permanent("the settings for TLS need a `url` that starts with couchbases://"));
        }
        let names = ["username", "bucket", "scope", "collection"];
        if let Some(name) = names.iter().find(|name| values.text(name).len() > MAX_NAME_BYTES) {
            return Err(Failure::permanent(format_args!("`{name}` is longer than {MAX_NAME_BYTES} bytes")));
        }
        let path = ["scope", "collection"].map(|name| values.text(name));
        let access = Access {
            tls: url.uses_tls.then(|| tls::config(values)).transpose()?.map(Arc::new),
            user: values.text("username").to_owned(),
            password: values.text("password").to_owned(),
            bucket: values.text("bucket").to_owned(),
            collection: (path != [DEFAULT; 2]).then(|| path.join(".")),
            timeout: url
                .timeout
                .filter(|_| !values.has("timeout_seconds"))
                .unwrap_or(values.seconds("timeout_seconds")),
        };
        let given = |field: Field| values.has(field.name).then(|| values.count(field.name));
        let durability = Durability { replicated: given(REPLICATE), persisted: given(PERSIST) };
        let flags = match values.text("value_type") {
            "json" => JSON,
            "string" => STRING,
            _ => BYTES,
        };
        Ok(Self { bucket: Bucket::new(url, access, durability), mapping: KeyMapping::read(values)?, flags })
    }

    /// Rejects what the server would close the connection over, or store for its readers to fail on.
    fn validate(&self, key: &str, action: &Action) -> Result<(), Failure> {
        let mistake = match action {
            _ if !(1..=MAX_KEY_BYTES).contains(&key.len()) => "the key must have 1 to 250 bytes",
            Action::Set { value, .. } if value.len() > protocol::MAX_VALUE_BYTES => {
                "the document is larger than 20 MiB"
            }
            Action::Set { value, .. } if self.flags == STRING && std::str::from_utf8(value).is_err() => {
                "the document is not valid UTF-8"
            }
            Action::Set { value, .. }
                if self.flags == JSON && kubemq_schema::json::parse::<&RawValue>(value).is_err() =>
            {
                "the document is not JSON"
            }
            _ => return Ok(()),
        };
        Err(Failure::permanent(mistake))
    }

    /// Runs an action that is valid.
    async fn run(&self, key: &str, action: &Action, cas: u64) -> Result<Response, Failure> {
        let command = Command { key: key.as_bytes(), cas, ..Command::default() };
        let response = Response::ok().with_metadata("key", key);
        match action {
            Action::Get => {
                let reply = self.bucket.send(Command { opcode: opcode::GET, ..command }).await?.check()?;
                let response = response.with_metadata("error", "false").with_metadata("cas", reply.cas);
                return Ok(Response { data: Some(reply.value), ..response });
            }
            Action::Set { value, ttl } => {
                let value = if self.flags == JSON { kubemq_schema::json::source(value) } else { &value[..] };
                let extras = [self.flags.to_be_bytes(), expiry(*ttl)?.to_be_bytes()].concat();
                self.bucket
                    .send(Command { opcode: opcode::SET, extras: &extras, value, ..command })
                    .await?
                    .check_write(cas)?;
            }
            Action::Delete => {
                let reply = self.bucket.send(Command { opcode: opcode::DELETE, ..command }).await?;
                if reply.status != protocol::NOT_FOUND || self.mapping.is_none() {
                    reply.check_write(cas)?;
                }
            }
        }
        Ok(response)
    }
}

fn expiry(ttl: i64) -> Result<u32, Failure> {
    let ttl = ttl.unsigned_abs();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let expiry = if ttl > MAX_RELATIVE_TTL { now + ttl } else { ttl };
    u32::try_from(expiry).map_err(|_| Failure::permanent("the TTL ends after the year 2106"))
}

#[async_trait]
impl Target for Couchbase {
    fn input_format(&self) -> InputFormat {
        if self.mapping.is_some() { InputFormat::Messages } else { InputFormat::Requests }
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        if let Some(mapping) = &self.mapping {
            let (key, action) = mapping.resolve(&request.message)?;
            self.validate(&key, &action)?;
            return self.run(&key, &action, 0).await;
        }
        let (operation, values) = request.operation(KIND.operations, &[])?;
        let mut cas = 0;
        let action = match operation {
            "get" => Action::Get,
            "set" => Action::Set { value: request.data, ttl: values.number(EXPIRY.name) },
            _ => {
                cas = values.text(CAS.name).parse().map_err(|_| Failure::permanent("`cas` is not a number"))?;
                Action::Delete
            }
        };
        self.validate(values.text(KEY.name), &action)?;
        self.run(values.text(KEY.name), &action, cas).await
    }

    fn batching(&self) -> Batching {
        let batching = KeyMapping::batching(self.mapping.as_ref());
        Batching { max_messages: batching.max_messages.min(pool::MAX_IN_USE), ..batching }
    }

    async fn execute_batch(&self, requests: &[Request]) -> BatchOutcome {
        let Some(mapping) = &self.mapping else { return BatchOutcome::one_by_one(self, requests).await };
        let mut keys = BTreeSet::new();
        let writes = valid_prefix(requests, |request| {
            let (key, action) = mapping.resolve(&request.message)?;
            self.validate(&key, &action)?;
            // The writes run concurrently, so this ends the batch.
            if keys.insert(key.clone()) { Ok((key, action)) } else { Err(Failure::retryable("the key is repeated")) }
        });
        let writes = match writes {
            Ok(writes) => writes,
            Err(failure) => return BatchOutcome::first_failed(failure),
        };
        let running: Vec<_> = writes.iter().map(|(key, action)| self.run(key, action, 0)).collect();
        let mut confirmed = Vec::with_capacity(writes.len());
        for result in join_all(running).await {
            match result {
                Ok(response) => confirmed.push(response),
                Err(failure) => return BatchOutcome { confirmed, ..BatchOutcome::first_failed(failure) },
            }
        }
        BatchOutcome::confirmed(confirmed)
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.bucket.probe().await
    }

    async fn close(&self) {
        self.bucket.close();
    }
}
