//! The key-value store of Consul.

use std::time::Instant;

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::FutureExt as _;
use kubemq_connectors::target::valid_prefix;
use kubemq_connectors::{BatchOutcome, Batching, Failure, Field, KindInfo, Operation, Response, TargetKind, Values};
use reqwest::{Client, Method, StatusCode, Url};
use serde_json::{Value, json};

use crate::cloud::operations::{self, Call, Service, operation, required};
use crate::cloud::{self, Reply, batch};
use crate::http;
use crate::messaging::tls;

/// The `stores.consulkv` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "stores.consulkv",
        about: "Reads and writes keys in Consul.",
        fields: &[
            Field::text("address", "the agent's address, as HOST:PORT").required().example("localhost:8500"),
            Field::choice("scheme", &["http", "https"], "whether to use TLS; `tls` or a certificate also enables it"),
            Field::flag("tls", "whether to use TLS"),
            Field::text("data_center", "the datacenter; defaults to the agent's"),
            Field::text("token", "the ACL token").secret(),
            tls::CA_CERT,
            tls::CLIENT_CERTIFICATE,
            tls::CLIENT_KEY,
            tls::INSECURE.aliases(&["insecure_skip_verify"]),
            operations::METHOD,
            operations::METADATA,
            cloud::TIMEOUT,
        ],
        ignored: &["wait_time"],
        tested_with: "Consul 1.7",
        notes: "With `method: put` in the binding, each body is the value of `key`, and messages that are waiting are \
             written in one transaction. A repeated `put` or `delete` is harmless. Consul limits a value to 512 KiB.",
        example: "address: localhost:8500\nmethod: put\nmetadata: {key: \"orders/{body.id}\"}",
        ..KindInfo::DEFAULTS
    },
    operations: OPERATIONS,
    connect: |settings| {
        async move { operations::target(Consul::new(&settings.values)?, OPERATIONS, &settings.values) }.boxed()
    },
};

const KEY: Field = required("key", "the key");
const STALE: Field = Field::flag("allow_stale", "whether any server may respond");
const CONSISTENT: Field = Field::flag("require_consistent", "whether the leader first confirms that it still leads");

const OPERATIONS: &[Operation] = &[
    operation("get", "returns an entry, with its `Value` as base64", &[KEY, STALE, CONSISTENT]),
    operation(
        "put",
        "writes an entry; in a request, `data` is `{\"Key\": KEY, \"Value\": BASE64, \"Flags\": NUMBER}`",
        &[Field::text("key", "the key, unless `data` has one")],
    ),
    operation(
        "list",
        "returns entries as a JSON array",
        &[Field::text("prefix", "the start of their keys"), STALE, CONSISTENT],
    ),
    operation("delete", "deletes a key", &[KEY]),
];

/// Consul's limits for a transaction are 64 operations and 512 KiB.
const MAX_BATCH_ENTRIES: usize = 64;
const MAX_BATCH_BYTES: usize = 500_000;

struct Consul {
    client: Client,
    base: Url,
    values: Values,
}

impl Consul {
    fn new(values: &Values) -> Result<Self, Failure> {
        let address = values.text("address");
        let has_certificate = values.has("ca_cert") || values.has("client_certificate");
        let scheme =
            if values.flag("tls") || has_certificate || values.text("scheme") == "https" { "https" } else { "http" };
        let url = if address.contains("://") { address.to_owned() } else { format!("{scheme}://{address}") };
        let base = cloud::parse_url("address", &url)?;
        if scheme == "https" && base.scheme() != "https" {
            return Err(Failure::permanent(
                "`ca_cert`, `client_certificate`, `tls` or `scheme` asks for TLS, but `address` starts with `http://`; \
                 write `https://`, or remove that setting",
            ));
        }

        let mut client = http::client(values.seconds(cloud::TIMEOUT.name));
        if base.scheme() == "https" {
            client = client.tls_backend_preconfigured(tls::config(values)?);
        }
        Ok(Self { client: http::build(client)?, base, values: values.clone() })
    }

    /// Makes a call, and returns the response if it is a success or has status 404.
    async fn send(&self, method: Method, url: Url, body: Bytes) -> Result<Reply, Failure> {
        let token = self.values.optional("token").map(|token| ("x-consul-token", token));
        let is_read = method == Method::GET;
        let reply = cloud::send(&self.client, cloud::request(method, url, token.as_slice(), body)?).await?;
        if reply.status.is_success() || is_read && reply.status == StatusCode::NOT_FOUND {
            return Ok(reply);
        }
        Err(failure(reply.status, &reply.body))
    }

    fn url(&self, endpoint: &[&str], query: &[(&str, &str)]) -> Result<Url, Failure> {
        cloud::join(
            &self.base,
            &[&["v1"], endpoint].concat(),
            &[query, &[("dc", self.values.text("data_center"))]].concat(),
        )
    }

    /// Returns the URL of a key or prefix. Consul decodes the path before it interprets it.
    fn key_url(&self, key: &str, query: &[(&str, &str)]) -> Result<Url, Failure> {
        let segments = ["kv"].into_iter().chain(key.split_terminator('/'));
        let mut url = self.url(&segments.collect::<Vec<_>>(), query)?;
        if key.is_empty() || key.ends_with('/') {
            url.set_path(&format!("{}/", url.path()));
        }
        Ok(url)
    }

    async fn read(&self, call: &Call) -> Result<Response, Failure> {
        let is_list = call.method == "list";
        let flag = |is_set: bool| if is_set { "true" } else { "" };
        let key = call.text(if is_list { "prefix" } else { KEY.name });
        let [stale, consistent] = [STALE, CONSISTENT].map(|field| flag(call.values.flag(field.name)));
        let url = self.key_url(key, &[("recurse", flag(is_list)), ("stale", stale), ("consistent", consistent)])?;
        let reply = self.send(Method::GET, url, Bytes::new()).await?;
        let data = match (reply.status.is_success(), is_list) {
            (true, true) => reply.json()?,
            (true, false) => reply.json()?[0].clone(),
            (false, true) => Value::Null,
            (false, false) => return Err(Failure::retryable(format_args!("failed to find key {key}"))),
        };
        let header = |name: &str| reply.header(name).and_then(|text| text.parse::<Value>().ok());
        let query = json!({"LastIndex": header("x-consul-index"), "KnownLeader": header("x-consul-knownleader")});
        Ok(Response::with_data(data.to_string()).with_metadata("key", key).with_metadata("query_metadata", query))
    }
}

fn failure(status: StatusCode, body: &[u8]) -> Failure {
    let text = format!("Consul responded with {status}: {}", cloud::excerpt(&String::from_utf8_lossy(body)));
    match status {
        // Either the token is wrong or it does not cover this key. A transaction reports the latter as a conflict.
        StatusCode::FORBIDDEN | StatusCode::CONFLICT => Failure::ambiguous(text),
        status => cloud::cause::unknown_error(status, text),
    }
}

#[async_trait]
impl Service for Consul {
    async fn call(&self, call: &Call) -> Result<Response, Failure> {
        let started_at = Instant::now();
        match call.method {
            "put" => {
                let entry = Value::Object(call.json("a JSON object with `Key` and `Value`")?);
                let key = entry["Key"].as_str().or_else(|| call.given(KEY.name)).filter(|key| !key.is_empty());
                let key = key.ok_or_else(|| Failure::permanent("`data` has no `Key`"))?;
                let encoded = if entry["Value"].is_null() { Some("") } else { entry["Value"].as_str() };
                let value = encoded.and_then(|encoded| STANDARD.decode(encoded).ok());
                let value = value.ok_or_else(|| Failure::permanent("`Value` is not base64"))?;
                let flags = entry["Flags"].as_u64().unwrap_or(0).to_string();
                self.send(Method::PUT, self.key_url(key, &[("flags", &flags)])?, value.into()).await?
            }
            "delete" => self.send(Method::DELETE, self.key_url(call.text(KEY.name), &[])?, Bytes::new()).await?,
            _ => return self.read(call).await,
        };
        let data = json!({"RequestTime": started_at.elapsed().as_nanos() as u64}).to_string();
        Ok(Response::with_data(data).with_metadata("key", call.text(KEY.name)))
    }

    fn batching(&self, method: &str) -> Batching {
        if method == "put" { Batching { max_messages: MAX_BATCH_ENTRIES, ..Batching::WAITING } } else { Batching::NONE }
    }

    fn batch_fields(&self) -> &'static [&'static str] {
        &["key"]
    }

    async fn call_batch(&self, calls: &[Call]) -> BatchOutcome {
        let writing = async {
            let entries = valid_prefix(&calls[..calls.len().min(MAX_BATCH_ENTRIES)], |call| {
                let key = call.given(KEY.name).ok_or_else(|| Failure::permanent("`key` is empty"))?;
                // A key without a URL could be written here, but never read.
                self.key_url(key, &[])?;
                Ok(json!({"KV": {"Verb": "set", "Key": key, "Value": STANDARD.encode(&call.data)}}).to_string())
            })?;
            let count = batch::fitting(&entries, MAX_BATCH_BYTES, String::len);
            // Without base64, a lone value may be a third larger.
            let (url, body) = match &calls[..count] {
                [call] => (self.key_url(call.text(KEY.name), &[])?, call.data.clone()),
                _ => (self.url(&["txn"], &[])?, format!("[{}]", entries[..count].join(",")).into()),
            };
            self.send(Method::PUT, url, body).await?;
            Ok(vec![Response::ok(); count])
        };
        writing.await.map_or_else(BatchOutcome::failed, BatchOutcome::confirmed)
    }

    async fn probe(&self) -> Result<(), Failure> {
        // This lists only what the token may read, so any valid token passes.
        let url = self.key_url("kubemq-probe", &[("keys", "true")])?;
        self.send(Method::GET, url, Bytes::new()).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kubemq_connectors::FailureClass::{Permanent, Unavailable};

    #[test]
    fn errors_are_classified() {
        let class = |status| failure(StatusCode::from_u16(status).unwrap(), b"").class();
        assert_eq!(class(413), Permanent);
        assert_eq!([400, 403, 409, 429, 500, 503].map(class), [Unavailable; 6]);
    }
}
