//! RethinkDB.

mod connection;
mod errors;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_connectors::template::{Extracted, MessagePart};
use kubemq_connectors::{Failure, Fault, Field, KindInfo, Operation, Response, TargetKind, Values, field_list};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use self::connection::Connection;
use super::document::{self, Json};
use super::pool::Pool;
use super::with_timeout;
use crate::cloud;
use crate::cloud::cause::Scope;
use crate::cloud::operations::{self, Call, Service, operation, required};
use crate::messaging::{stream, tls};

/// The `stores.rethinkdb` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "stores.rethinkdb",
        about: "Reads and writes documents in RethinkDB 2.3 or later.",
        fields: &field_list![
            Field::list("host", "servers, as `HOST:PORT`; the first one that responds forwards all requests")
                .required(),
            Field::text("username", "the user").default("admin"),
            Field::text("password", "that user's password").secret(),
            Field::text("auth_key", "the password's former name, which is used if `password` is unset").secret(),
            Field::flag("ssl", "whether to use TLS; `ca_cert` also enables it").aliases(&["tls"]),
            ..tls::FIELDS,
            operations::METHOD,
            operations::METADATA,
            cloud::TIMEOUT,
        ],
        ignored: &[
            "timeout",
            "keep_alive_period",
            "number_of_retries",
            "initial_cap",
            "max_open",
            "hand_shake_version",
            "handShakeVersion",
        ],
        tested_with: "a stand-in: reqlite 2.3, which has no passwords and no TLS",
        notes: "A repeated `insert` fails if the document has a primary key, and otherwise adds a second document. To \
             make it harmless, give each document a key, with `primary_key` if it has none, and set `conflict: \
             replace`. A repeated `update` or `delete` is harmless. If the document does not exist, an `update` \
             fails, except in a request whose sender waits for the response. Without `key_type`, a key that is a \
             number in the message is looked up as a string and then as a number. Numbers are stored as 64-bit \
             floats, so one that would change fails its message. Objects with `$reql_type$` may be times, binary \
             data or geometry.",
        example: "host: localhost:28015\nmethod: insert\nmetadata: {db_name: shop, table: orders, conflict: replace}",
        ..KindInfo::DEFAULTS
    },
    operations: OPERATIONS,
    connect: |settings| {
        async move { operations::target(RethinkDb::new(&settings.values)?, OPERATIONS, &settings.values) }.boxed()
    },
};

const DATABASE: Field = required("db_name", "the database");
const TABLE: Field = required("table", "the table");
// A field named `key` would be escaped as a path.
const KEY: Field = required("primary_key", "the document's primary key").aliases(&["key"]);
const KEY_TYPE: Field = Field::choice("key_type", &["string", "number"], "the type of that key").default("string");
const NEW_KEY: Field =
    Field { about: "with `method` in the binding: the primary key to give the document", required: false, ..KEY };
const KEY_FIELD: Field = Field::text("key_field", "the name of the table's primary key").default("id");
const CONFLICT: Field =
    Field::choice("conflict", &["error", "replace", "update"], "what to do if the primary key exists").default("error");

const OPERATIONS: &[Operation] = &[
    operation("get", "returns a document, in a JSON array", &[DATABASE, TABLE, KEY, KEY_TYPE]),
    operation("insert", "inserts the JSON object `data`", &[DATABASE, TABLE, CONFLICT, NEW_KEY, KEY_TYPE, KEY_FIELD]),
    operation("update", "merges the JSON object `data` into a document", &[DATABASE, TABLE, KEY, KEY_TYPE]),
    operation("delete", "deletes a document", &[DATABASE, TABLE, KEY, KEY_TYPE]),
];

const NO_DOCUMENT: &str = "no document has this primary key; check `primary_key` and `key_type`";

const DEFAULT_PORT: u16 = 28015;
/// Firewalls drop idle connections without telling either end.
const MAX_IDLE: Duration = Duration::from_secs(60);
/// The server closes the connection over a query of 128 MiB.
const MAX_QUERY_BYTES: usize = 100 << 20;

/// The numbers of the protocol's query type, response type and terms.
const START: u32 = 1;
const SUCCESS_ATOM: u32 = 1;
mod term {
    pub(super) const DB: u32 = 14;
    pub(super) const TABLE: u32 = 15;
    pub(super) const GET: u32 = 16;
    pub(super) const UPDATE: u32 = 53;
    pub(super) const DELETE: u32 = 54;
    pub(super) const INSERT: u32 = 56;
    pub(super) const JSON: u32 = 98;
}

struct RethinkDb {
    servers: Vec<(String, u16)>,
    /// The index of the server to connect to first.
    preferred: AtomicUsize,
    tls: Option<Arc<rustls::ClientConfig>>,
    user: String,
    password: String,
    timeout: Duration,
    pool: Pool<Connection>,
    /// The placeholder that is the whole `primary_key` of the binding.
    key_part: Option<MessagePart>,
}

impl RethinkDb {
    fn new(values: &Values) -> Result<Self, Failure> {
        let servers = values.list("host").into_iter().map(|address| stream::address(address, DEFAULT_PORT));
        let servers: Vec<_> = servers.collect::<Result<_, _>>()?;
        if servers.is_empty() {
            return Err(Failure::permanent("`host` is empty"));
        }
        // KubeMQ ignores a client certificate without `ssl`.
        let tls = (values.flag("ssl") || values.has(tls::CA_CERT.name)).then(|| tls::config(values)).transpose()?;
        Ok(Self {
            servers,
            preferred: AtomicUsize::new(0),
            tls: tls.map(Arc::new),
            user: values.text("username").to_owned(),
            password: values.optional("password").unwrap_or(values.text("auth_key")).to_owned(),
            timeout: values.seconds(cloud::TIMEOUT.name),
            pool: Pool::new(MAX_IDLE),
            key_part: key_part(values),
        })
    }

    /// Returns the key as a number, if the message has it as one and the binding sets no `key_type`.
    fn numeric_key(&self, call: &Call) -> Option<Value> {
        let part = self.key_part.as_ref().filter(|_| call.given(KEY_TYPE.name).is_none())?;

        match part.extract(&call.carrier).ok()? {
            Extracted::Json(json) => document::float(&json).ok().map(Value::from),
            _ => None,
        }
    }

    /// Runs the query of a call. A key is a string first, because `insert` stores a `primary_key` as one.
    async fn run_call(&self, call: &Call) -> Result<Box<RawValue>, Failure> {
        let result = self.run(query(call, None)?, call.scope).await?;
        let numeric = if is_missing(call, &result) { self.numeric_key(call) } else { None };
        if numeric.is_none() {
            return Ok(result);
        }

        self.run(query(call, numeric)?, call.scope).await
    }

    async fn connect(&self) -> Result<Connection, Failure> {
        let first = self.preferred.load(Ordering::Relaxed);
        let mut last_failure = Failure::unavailable("`host` is empty");
        for index in (first..self.servers.len()).chain(0..first) {
            let (host, port) = &self.servers[index];
            let logging_in = Box::pin(async {
                let stream = stream::connect(host, *port, self.tls.as_ref()).await?;
                let logged_in = Connection::log_in(stream, &self.user, &self.password).await;
                logged_in.map_err(|failure| failure.with_context(format_args!("cannot log in at {host}:{port}")))
            });
            match with_timeout(self.timeout, "RethinkDB", logging_in).await {
                Ok(connection) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Ok(connection);
                }
                Err(failure) => last_failure = failure,
            }
        }
        Err(last_failure)
    }

    /// Runs a term and returns its result. After a timeout the connection is closed, which interrupts the query.
    async fn run(&self, term: Value, scope: Scope) -> Result<Box<RawValue>, Failure> {
        let query = json!([START, term, {}]).to_string();
        if query.len() > MAX_QUERY_BYTES {
            return Err(Failure::permanent("the document is larger than 100 MiB"));
        }
        let _permit = self.pool.permit(self.timeout).await?;
        let mut connection = match self.pool.take(Connection::is_usable) {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        let broken = |error| Failure::unavailable(format_args!("the connection to RethinkDB broke: {error}"));
        let running = connection.run(&query).map(|result| result.map_err(broken));
        let mut reply = with_timeout(self.timeout, "RethinkDB", running).await.inspect_err(|_| self.change_server())?;
        self.pool.put(connection);
        let result = reply.results.pop().ok_or_else(|| cloud::invalid_response("it has no result"))?;
        if reply.response_type == SUCCESS_ATOM {
            return Ok(result);
        }
        let message: String = serde_json::from_str(result.get()).unwrap_or_default();
        let failure = errors::failure(reply.error_type, &message, scope);
        if failure.fault() == Fault::Availability {
            self.change_server();
        }
        Err(failure)
    }

    /// Makes the next request use another server, because this one may be cut off from the cluster.
    fn change_server(&self) {
        self.pool.clear();
        self.preferred.store((self.preferred.load(Ordering::Relaxed) + 1) % self.servers.len(), Ordering::Relaxed);
    }
}

/// Returns the term for a call's document. As a string for the server to parse, no part of it can be a term.
fn document(call: &Call) -> Result<Value, Failure> {
    if call.data.is_empty() {
        return Err(Failure::permanent("missing data"));
    }
    let Json::Object(mut members) = Json::parse(&call.data)? else {
        return Err(Failure::permanent("`data` is not a JSON object"));
    };
    // KubeMQ ignores the key in a request to insert.
    if let Some(given) = call.given(KEY.name).filter(|_| call.method == "insert" && call.message.is_some()) {
        let typed = Json::parse(key(call)?.to_string().as_bytes())?;
        match members.entry(call.text(KEY_FIELD.name).to_owned()).or_insert(typed.clone()) {
            Json::Text(own) | Json::Number(own) if own == given => {}
            own if *own == typed => {}
            _ => return Err(Failure::permanent("the document has another primary key than `primary_key`")),
        }
    }
    let document = Json::Object(members);
    document.check_all(&|part| match part {
        Json::Number(digits) => document::float(digits).map(drop),
        Json::Object(members) => match members.get("$reql_type$") {
            None => Ok(()),
            Some(Json::Text(name)) if matches!(name.as_str(), "TIME" | "BINARY" | "GEOMETRY") => Ok(()),
            Some(_) => Err(Failure::permanent("`$reql_type$` may only be TIME, BINARY or GEOMETRY")),
        },
        _ => Ok(()),
    })?;
    Ok(json!([term::JSON, [document.to_string()]]))
}

fn key(call: &Call) -> Result<Value, Failure> {
    let key = call.text(KEY.name);
    if call.text(KEY_TYPE.name) == "string" {
        return Ok(key.into());
    }
    document::float(key).map(Value::from).map_err(|_| Failure::permanent("`primary_key` is not an exact number"))
}

fn key_part(values: &Values) -> Option<MessagePart> {
    let (_, template) = values.map(operations::METADATA.name).into_iter().find(|(name, _)| KEY.has_name(name))?;
    let name = template.strip_prefix('{')?.strip_suffix('}').filter(|name| !name.contains('}'))?;

    MessagePart::parse(name.trim()).ok()
}

/// Returns whether a result says that no document has the call's key.
fn is_missing(call: &Call, result: &RawValue) -> bool {
    match call.method {
        "insert" => false,
        "get" => result.get() == "null",
        _ => result.get().parse::<Value>().is_ok_and(|summary| summary["skipped"].as_f64() == Some(1.0)),
    }
}

fn query(call: &Call, numeric_key: Option<Value>) -> Result<Value, Failure> {
    let table = json!([term::TABLE, [[term::DB, [call.text(DATABASE.name)]], call.text(TABLE.name)]]);
    if call.method == "insert" {
        return Ok(json!([term::INSERT, [table, document(call)?], {"conflict": call.text(CONFLICT.name)}]));
    }

    let primary_key = numeric_key.map_or_else(|| key(call), Ok)?;
    let row = json!([term::GET, [table, primary_key]]);
    Ok(match call.method {
        "update" => json!([term::UPDATE, [row, document(call)?]]),
        "delete" => json!([term::DELETE, [row]]),
        _ => row,
    })
}

#[async_trait]
impl Service for RethinkDb {
    async fn call(&self, call: &Call) -> Result<Response, Failure> {
        let result = self.run_call(call).await?;
        let table = call.text(TABLE.name);
        if call.method == "get" {
            return match result.get() {
                "null" => Err(Failure::retryable(format_args!("failed to find value for request on table {table}"))),
                document => Ok(Response::with_data(format!("[{document}]"))),
            };
        }

        let summary: Value = serde_json::from_str(result.get()).map_err(cloud::invalid_response)?;
        if summary["errors"].as_f64() != Some(0.0) {
            return Err(errors::failure(0, summary["first_error"].as_str().unwrap_or(result.get()), call.scope));
        }

        let is_skipped = is_missing(call, &result);
        if is_skipped && call.method == "update" && !call.sender_is_waiting {
            return Err(Failure::retryable(NO_DOCUMENT));
        }

        let response = Response::done().with_metadata("table", table).unapplied_if(is_skipped, NO_DOCUMENT);
        Ok(match summary["generated_keys"][0].as_str().or(call.given(KEY.name)) {
            Some(key) => response.with_metadata("key", key),
            None => response,
        })
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.run(1.into(), Scope::Probe).await.map(drop)
    }
}
