//! The maps and lists of Hazelcast.

mod client;
mod protocol;

use std::collections::BTreeSet;

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::FutureExt as _;
use kubemq_connectors::target::valid_prefix;
use kubemq_connectors::{
    BatchOutcome, Batching, Failure, Field, InputFormat, KindInfo, Operation, Request, Response, Settings, Target,
    TargetKind, field_list,
};
use serde_json::value::RawValue;

use self::client::{Client, only};
use self::protocol::{Command, Value};
use crate::messaging::tls;
use crate::targets::keys::{self, Action, KeyMapping};

/// The `cache.hazelcast` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "cache.hazelcast",
        about: "Reads and writes the keys of maps, and reads lists, in Hazelcast 4 or later.",
        fields: &field_list![
            Field::list("address", "members, as `HOST:PORT`; the first one that responds forwards all requests")
                .required(),
            Field::text("cluster_name", "the cluster's name; defaults to `username`, as in KubeMQ, and then to `dev`"),
            Field::text("username", "with `cluster_name`: the user, if the cluster has security enabled"),
            Field::text("password", "that user's password").secret(),
            Field::text("map_name", "the map for `key`, and for requests that name none"),
            keys::KEY,
            keys::METHOD,
            keys::VALUE,
            TTL,
            Field::choice(
                "value_type",
                &["bytes", "string", "json"],
                "what a Java client reads a written value as: `byte[]`, `String` or `HazelcastJsonValue`",
            )
            .default("bytes"),
            Field::flag("ssl", "whether to use TLS; `ca_cert`, a client certificate or `insecure` also enables it")
                .aliases(&["tls"]),
            ..tls::FIELDS,
            Field::number("timeout_seconds", 1, 120, "timeout for a request, and for connecting to one member")
                .default("10"),
        ],
        ignored: &["connection_attempt_limit", "connection_attempt_period", "connection_timeout", "server_name"],
        tested_with: "Hazelcast 5.5 and its Java client; TLS and users need the Enterprise edition and were not tested",
        notes: "Keys are strings. Messages that are waiting are written at once, up to the first repeated key. A \
             repeated `set` or `delete` is harmless. Bytes, strings, JSON, numbers and booleans can be read, but not \
             other Java objects.",
        example: "address: localhost:5701\nmap_name: orders\nkey: \"{body.id}\"\nvalue_type: json",
        ..KindInfo::DEFAULTS
    },
    operations: &[
        Operation { name: "get", about: "returns the value of a key", fields: &[MAP, KEY] },
        Operation { name: "set", about: "writes `data` to a key", fields: &[MAP, KEY, TTL] },
        Operation { name: "delete", about: "deletes a key", fields: &[MAP, KEY] },
        Operation {
            name: "get_list",
            about: "returns the items of a list as a JSON array, with bytes as base64",
            fields: &[Field::text("list_name", "the list").required()],
        },
    ],
    connect: |settings| async move { Ok(Box::new(Hazelcast::new(&settings)?) as Box<dyn Target>) }.boxed(),
};

const MAP: Field = Field::text("map_name", "the map; defaults to the binding's");
const KEY: Field = Field::text("key", "the key").required();
const TTL: Field = Field { about: "the key's TTL, such as `10m`; with 0, the map's TTL applies", ..keys::TTL };

struct Hazelcast {
    client: Client,
    map: Option<String>,
    mapping: Option<KeyMapping>,
    serializer: i32,
}

impl Hazelcast {
    fn new(settings: &Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        let map = values.optional(MAP.name).map(str::to_owned);
        let mapping = KeyMapping::read(values)?;
        if mapping.is_some() && map.is_none() {
            return Err(Failure::permanent("`key` needs `map_name`"));
        }
        let serializer = match values.text("value_type") {
            "string" => protocol::STRING,
            "json" => protocol::JSON,
            _ => protocol::BYTES,
        };
        Ok(Self { client: Client::new(settings)?, map, mapping, serializer })
    }

    fn command(&self, map: Option<&str>, key: &str, action: &Action) -> Result<Command, Failure> {
        let map = map.or(self.map.as_deref()).ok_or_else(|| Failure::permanent("`map_name` is missing"))?;
        let (value, ttl) = match action {
            Action::Get => return Ok(Command::get(map, key)),
            Action::Delete => return Ok(Command::delete(map, key)),
            Action::Set { value, ttl } => (value, *ttl),
        };
        let value = if self.serializer == protocol::JSON { kubemq_schema::json::source(value) } else { &value[..] };

        // The cluster stores a value unchecked, and its readers would fail.
        match self.serializer {
            protocol::STRING if std::str::from_utf8(value).is_err() => {
                Err(Failure::permanent("the value is not valid UTF-8"))
            }
            protocol::JSON if serde_json::from_slice::<&RawValue>(value).is_err() => {
                Err(Failure::permanent("the value is not JSON"))
            }
            serializer => Ok(Command::set(map, key, protocol::serialize(serializer, value), ttl)),
        }
    }

    async fn values(&self, command: Command) -> Result<Vec<Value>, Failure> {
        only(self.client.send(&[command]).await?)?.values().map_err(Failure::unavailable)
    }

    async fn run(&self, map: Option<&str>, key: &str, action: &Action) -> Result<Response, Failure> {
        let data = match self.values(self.command(map, key, action)?).await?.pop() {
            Some(Value::Bytes(bytes) | Value::Text(bytes) | Value::Json(bytes)) => Some(bytes),
            Some(Value::Other(serializer)) => return Err(java_object(serializer)),
            None if matches!(action, Action::Get) => return Err(Failure::retryable("no data found for this key")),
            None => None,
        };
        Ok(Response { data, ..Response::ok().with_metadata("key", key) })
    }

    async fn list(&self, name: &str) -> Result<Response, Failure> {
        let json = |item: Value| match item {
            Value::Bytes(bytes) => Ok(format!("\"{}\"", STANDARD.encode(bytes))),
            Value::Json(json) if serde_json::from_slice::<&RawValue>(&json).is_ok() => {
                Ok(String::from_utf8_lossy(&json).into_owned())
            }
            Value::Text(text) | Value::Json(text) => {
                Ok(serde_json::Value::from(String::from_utf8_lossy(&text)).to_string())
            }
            Value::Other(serializer) => Err(java_object(serializer)),
        };
        let items: Vec<String> =
            self.values(Command::list_items(name)).await?.into_iter().map(json).collect::<Result<_, _>>()?;
        Ok(Response { data: Some(Bytes::from(format!("[{}]", items.join(",")))), ..Response::ok() })
    }
}

fn java_object(serializer: i32) -> Failure {
    Failure::permanent(format_args!(
        "the value is a Java object (serializer {serializer}); store bytes, a string or JSON"
    ))
}

#[async_trait]
impl Target for Hazelcast {
    fn input_format(&self) -> InputFormat {
        if self.mapping.is_some() { InputFormat::Messages } else { InputFormat::Requests }
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        if let Some(mapping) = &self.mapping {
            let (key, action) = mapping.resolve(&request.message)?;
            return self.run(None, &key, &action).await;
        }
        let (operation, values) = request.operation(KIND.operations, &[])?;
        let action = match operation {
            "get_list" => return self.list(values.text("list_name")).await,
            "get" => Action::Get,
            "delete" => Action::Delete,
            _ => Action::Set { value: request.data, ttl: values.number(TTL.name) },
        };
        self.run(values.optional(MAP.name), values.text(KEY.name), &action).await
    }

    fn batching(&self) -> Batching {
        KeyMapping::batching(self.mapping.as_ref())
    }

    async fn execute_batch(&self, requests: &[Request]) -> BatchOutcome {
        let Some(mapping) = self.mapping.as_ref().filter(|_| self.batching() != Batching::NONE) else {
            return BatchOutcome::one_by_one(self, requests).await;
        };
        let mut keys = BTreeSet::new();
        let commands = valid_prefix(requests, |request| {
            let (key, action) = mapping.resolve(&request.message)?;
            let command = self.command(None, &key, &action)?;
            // While a partition migrates, a write can overtake an earlier one. This ends the batch.
            if keys.insert(key) { Ok(command) } else { Err(Failure::retryable("the key is repeated")) }
        });
        let results = match commands {
            Ok(commands) => self.client.send(&commands).await,
            Err(failure) => return BatchOutcome::first_failed(failure),
        };
        results.map_or_else(BatchOutcome::failed, |results| {
            let confirmed = vec![Response::ok(); results.iter().take_while(|result| result.is_ok()).count()];
            let failure = results.into_iter().find_map(Result::err);
            BatchOutcome { confirmed, blames_first: failure.is_some(), failure }
        })
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.values(Command::ping()).await.map(drop)
    }

    async fn close(&self) {
        self.client.close();
    }
}
