//! MongoDB.

mod errors;
mod json;
mod keyed;
mod options;

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, Stream, TryStreamExt as _};
use kubemq_connectors::target::valid_prefix;
use kubemq_connectors::{
    BatchOutcome, Batching, Failure, Field, InputFormat, KindInfo, Operation, Request, Response, Settings, Target,
    TargetKind,
};
use mongodb::bson::{Bson, Document, doc};
use mongodb::error::{Error, ErrorKind};
use mongodb::{Client, ClientSession, Collection};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::errors::{Scope, classify};
use self::json::{document, documents, text};
use self::keyed::{Keyed, Mapping, Operation as KeyedOperation};
use crate::targets::keys::{self, KeyMapping};
use crate::targets::{MAX_RESPONSE_BYTES, tombstone, with_timeout};

const KEY: Field = Field::text("key", "the document's `_id`, as a string").required().example("customer-5");
const FILTER: Field = Field::text(
    "filter",
    "the query filter, as a JSON object; extended JSON such as `{\"_id\": {\"$oid\": \"…\"}}` is supported",
)
.required()
.example(r#"{"region": "eu"}"#);
const UPSERT: Field = Field::flag("set_upsert", "whether to insert a document if none matches");
const UPDATE: &[Field] = &[
    Field::text("filter", "the query filter, as a JSON object; by default all documents match")
        .example(r#"{"region": "eu"}"#),
    UPSERT,
];

const SYSTEM: &str = "MongoDB";

/// How long a connection is assumed to be alive without a ping.
const PING_AFTER_IDLE: Duration = Duration::from_secs(1);

/// How long the server gets to confirm that a request is canceled.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);

/// A timeout that is effectively infinite.
const NO_TIMEOUT: Duration = Duration::from_secs(i32::MAX as u64);

/// The `stores.mongodb` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "stores.mongodb",
        about: "Reads and writes documents in MongoDB.",
        fields: &[
            Field::text("host", "the servers, as a comma-separated list of `HOST:PORT` or as a `mongodb://` URL")
                .required()
                .secret()
                .example("localhost:27017"),
            Field::text("username", "the user name, unless the URL in `host` has one"),
            Field::text("password", "the password, unless the URL in `host` has one").secret(),
            Field::text("database", "the database").required().example("store"),
            Field::text("collection", "the collection").required().example("orders"),
            keys::KEY,
            keys::METHOD,
            tombstone::DELETE,
            Field::text("params", "connection options, which follow the database name in the URL")
                .example("?authSource=admin"),
            Field::text(
                "write_concurrency",
                "the write concern: a number of servers, or `majority`. It defaults to the option `w` of the \
                 address, and without one to `majority`",
            ),
            Field::choice(
                "read_concurrency",
                &["local", "majority", "available", "linearizable", "snapshot"],
                "the read concern; if it is not set, the option `readConcernLevel` of the address comes first",
            )
            .default("local"),
            Field::text("ca_cert", "CA certificates for verifying the server, in PEM, instead of the default ones")
                .aliases(&["ca"]),
            Field::number("timeout_seconds", 0, i32::MAX as i64, "request timeout in seconds; 0 means none")
                .aliases(&["operation_timeout_seconds"])
                .default("60"),
        ],
        tested_with: "FerretDB 1.24, which uses the same protocol, and MongoDB 8.3 for timeouts, logins, types and faults",
        notes: "With `key`, each message is stored as one document. A body that is a JSON object supplies the \
             document's fields, and any other body is stored in its `value` field. An object that is not valid \
             extended JSON is rejected. The `_id` is the key as a string, but with `key: \"{body._id}\"` it keeps its \
             type, such as a number or an ObjectId. A message with another `_id` in its body waits. A \
             redelivered message overwrites \
             the same document. A repeated `insert` creates a duplicate unless the document has an `_id`. With `key`, \
             messages that are waiting are written with one ordered bulk write. A number that neither a 64-bit \
             integer nor a double can hold becomes a `Decimal128`. A write that times out is canceled with \
             `killSessions` before its retry, if the server is reachable; what it has written by then stays.",
        example: "host: localhost:27017\ndatabase: store\ncollection: orders\nkey: \"{message_id}\"",
        ..KindInfo::DEFAULTS
    },
    operations: &[
        Operation { name: "get_by_key", about: "returns the `value` of a document", fields: &[KEY] },
        Operation { name: "set_by_key", about: "writes `data` as the `value` of a document", fields: &[KEY] },
        Operation { name: "delete_by_key", about: "deletes a document", fields: &[KEY] },
        Operation { name: "find", about: "returns the first matching document", fields: &[FILTER] },
        Operation { name: "find_many", about: "returns all matching documents", fields: &[FILTER] },
        Operation { name: "insert", about: "inserts the document in `data` and returns its id", fields: &[] },
        Operation { name: "insert_many", about: "inserts the documents in `data` and returns their ids", fields: &[] },
        Operation { name: "update", about: "sets the fields in `data` on one matching document", fields: UPDATE },
        Operation { name: "update_many", about: "sets the fields in `data` on all matching documents", fields: UPDATE },
        Operation { name: "delete", about: "deletes one matching document", fields: &[FILTER] },
        Operation { name: "delete_many", about: "deletes all matching documents", fields: &[FILTER] },
        Operation { name: "aggregate", about: "runs the pipeline in `data`, a JSON array", fields: &[] },
        Operation {
            name: "distinct",
            about: "returns the distinct values of a field",
            fields: &[Field::text("field_name", "the field").required().example("region"), FILTER],
        },
    ],
    connect: |settings| async move { Ok(Box::new(Mongodb::new(&settings).await?) as Box<dyn Target>) }.boxed(),
};

struct Mongodb {
    client: Client,
    collection: Collection<Document>,
    timeout: Duration,
    mapping: Option<Mapping>,
    used_at: Mutex<Instant>,
}

impl Mongodb {
    async fn new(settings: &Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        let (client, collection, _certificates) = options::read(values).await?;
        kubemq_connectors::check::before_connecting()?;
        let client = Client::with_options(client).map_err(|error| Failure::permanent(&error.kind))?;
        Ok(Self {
            collection: client
                .database(values.text("database"))
                .collection_with_options(values.text("collection"), collection),
            client,
            timeout: Some(values.seconds("timeout_seconds")).filter(|timeout| !timeout.is_zero()).unwrap_or(NO_TIMEOUT),
            mapping: Mapping::read(values)?,
            used_at: Mutex::new(Instant::now()),
        })
    }

    async fn ping(&self) -> Result<(), Error> {
        let database = self.client.database(&self.collection.namespace().db);
        database.run_command(doc! { "ping": 1 }).await.map(drop)
    }

    /// Starts a session for one request. The driver would do the same implicitly, but not reveal its id.
    async fn session(&self) -> Result<(Document, ClientSession), Failure> {
        let session = self
            .client
            .start_session()
            .causal_consistency(false)
            .await
            .map_err(|error| classify(&error, Scope::Command))?;
        Ok((session.id().clone(), session))
    }

    /// Does work within the request timeout, and then cancels what is still running in its session. After an idle time
    /// a ping goes first, because the driver drops its closed connections only when one fails, and it repeats a write
    /// only on a replica set.
    async fn run<T>(&self, session_id: Document, work: BoxFuture<'_, Result<T, Failure>>) -> Result<T, Failure> {
        let used_at = std::mem::replace(&mut *self.used_at.lock(), Instant::now());
        let mut is_in_progress = false;
        let attempt = async {
            if used_at.elapsed() > PING_AFTER_IDLE
                && let Err(error) = Box::pin(self.ping()).await
                && matches!(*error.kind, ErrorKind::ServerSelection { .. })
            {
                return Err(classify(&error, Scope::Command));
            }
            is_in_progress = true;
            let result = work.await;
            is_in_progress = false;
            result
        };
        let result = with_timeout(self.timeout, SYSTEM, attempt).await;
        if is_in_progress {
            Box::pin(self.cancel(session_id)).await;
        }
        result
    }

    /// The server stops a read when its connection closes, but not a write.
    async fn cancel(&self, session_id: Document) {
        let admin = self.client.database("admin");
        let killing = async {
            admin
                .run_command(doc! { "killSessions": [session_id] })
                .await
                .map_err(|error| classify(&error, Scope::Command))
        };
        if let Err(error) = with_timeout(CANCEL_TIMEOUT, SYSTEM, killing).await {
            tracing::warn!(%error, "could not cancel a MongoDB request that timed out; it may still take effect");
        }
    }

    /// Returns a document's value, or the whole document if it was written by another application.
    async fn get(&self, key: &str, id: Bson) -> Result<Response, Error> {
        let found = self.collection.find_one(doc! { "_id": id }).await?;
        let value = found.map(|mut found| match found.remove("value") {
            Some(Bson::String(value)) if found.len() == 1 => Bytes::from(value),
            Some(Bson::Binary(value)) if found.len() == 1 => value.bytes.into(),
            Some(value) => {
                found.insert("value", value);
                text(found.into())
            }
            None => text(found.into()),
        });
        Ok(Response { data: value, ..Response::done().with_metadata("key", key) })
    }

    async fn set(&self, key: &str, id: Bson, value: Document, session: &mut ClientSession) -> Result<Response, Error> {
        self.collection.replace_one(doc! { "_id": id }, value).upsert(true).session(session).await?;
        Ok(written(key))
    }

    async fn delete(&self, key: &str, id: Bson, session: &mut ClientSession) -> Result<Response, Error> {
        self.collection.delete_one(doc! { "_id": id }).session(session).await?;
        Ok(written(key))
    }

    async fn execute_request(&self, request: &Request, session: &mut ClientSession) -> Result<Response, Failure> {
        let (operation, values) = request.operation(KIND.operations, &[])?;
        let collection = &self.collection;
        let data = &request.data;
        let filter = || match values.optional("filter") {
            Some(filter) => document(filter.as_bytes(), "`filter`"),
            None => Ok(Document::new()),
        };
        let ok = Response::ok();
        let with_value = |value: Bson| Response { data: Some(text(value)), ..ok.clone() };
        let key = || values.text("key");
        let result = match operation {
            "get_by_key" => self.get(key(), key().into()).await,
            "set_by_key" => self.set(key(), key().into(), doc! { "value": json::value(data) }, session).await,
            "delete_by_key" => self.delete(key(), key().into(), session).await,
            "find" => collection
                .find_one(filter()?)
                .await
                .map(|found| Response { data: found.map(|found| text(found.into())), ..ok.clone() }),
            "find_many" => match collection.find(filter()?).await {
                Ok(found) => return Ok(Response { data: Some(to_json_array(found).await?), ..ok }),
                Err(error) => Err(error),
            },
            "aggregate" => match collection.aggregate(documents(data)?).session(&mut *session).await {
                Ok(mut found) => return Ok(Response { data: Some(to_json_array(found.stream(session)).await?), ..ok }),
                Err(error) => Err(error),
            },
            "distinct" => {
                collection.distinct(values.text("field_name"), filter()?).await.map(|found| with_value(found.into()))
            }
            "insert" => collection
                .insert_one(document(data, "`data`")?)
                .session(session)
                .await
                .map(|done| with_value(done.inserted_id)),
            "insert_many" => collection.insert_many(documents(data)?).session(session).await.map(|done| {
                let mut ids: Vec<_> = done.inserted_ids.into_iter().collect();
                ids.sort_by_key(|(at, _)| *at);
                with_value(ids.into_iter().map(|(_, id)| id).collect::<Vec<_>>().into())
            }),
            "update" | "update_many" => {
                let filter = filter()?;
                let change = doc! { "$set": document(data, "`data`")? };
                let update = match operation {
                    "update" => collection.update_one(filter, change),
                    _ => collection.update_many(filter, change),
                };
                update.upsert(values.flag("set_upsert")).session(session).await.map(|done| {
                    let is_unmatched = done.matched_count == 0 && done.upserted_id.is_none();
                    with_value(done.upserted_id.unwrap_or(Bson::Null))
                        .with_metadata("modified_count", done.modified_count)
                        .unapplied_if(is_unmatched, "no document matches the filter")
                })
            }
            _ => {
                let delete = match operation {
                    "delete" => collection.delete_one(filter()?),
                    _ => collection.delete_many(filter()?),
                };
                delete.session(session).await.map(|done| ok.clone().with_metadata("deleted_count", done.deleted_count))
            }
        };
        let is_query = matches!(operation, "aggregate" | "distinct" | "find" | "find_many");
        let scope = if is_query { Scope::Message } else { Scope::Command };
        let response = result.map_err(|error| classify(&error, scope))?;
        if response.data.is_none() && matches!(operation, "get_by_key" | "find") {
            return Err(Failure::retryable("no data found for this key or filter"));
        }
        Ok(response)
    }

    async fn execute_keyed(&self, keyed: Keyed, session: &mut ClientSession) -> Result<Response, Failure> {
        let Keyed { key, id, operation } = keyed;
        let done = match operation {
            KeyedOperation::Get => self.get(&key, id).await,
            KeyedOperation::Delete => self.delete(&key, id, session).await,
            KeyedOperation::Replace(document) => self.set(&key, id, document, session).await,
        };
        done.map_err(|error| classify(&error, Scope::Command))
    }

    /// Writes documents in order with one command, up to the first that fails or needs the other command. The
    /// driver's own bulk write needs MongoDB 8.
    async fn write_all(&self, mut writes: Vec<Keyed>, session: &mut ClientSession) -> Result<BatchOutcome, Failure> {
        let deletes = |write: &Keyed| matches!(write.operation, KeyedOperation::Delete);
        let is_delete = writes.first().is_some_and(deletes);
        writes.truncate(writes.iter().take_while(|write| deletes(write) == is_delete).count());
        let (name, list) = if is_delete { ("delete", "deletes") } else { ("update", "updates") };
        let statements = writes.into_iter().map(|Keyed { key, id, operation, .. }| match operation {
            KeyedOperation::Replace(document) => {
                (written(&key), doc! { "q": { "_id": id }, "u": document, "upsert": true })
            }
            _ => (written(&key), doc! { "q": { "_id": id }, "limit": 1 }),
        });
        let (mut confirmed, statements): (Vec<Response>, Vec<Document>) = statements.unzip();
        let max_time = i32::try_from(self.timeout.as_millis()).unwrap_or(0);
        let mut command =
            doc! { name: self.collection.name(), list: statements, "ordered": true, "maxTimeMS": max_time };
        if let Some(concern) = self.collection.write_concern() {
            command.insert("writeConcern", mongodb::bson::to_bson(concern).map_err(Failure::setup)?);
        }
        let database = self.client.database(&self.collection.namespace().db);
        let reply =
            database.run_command(command).session(session).await.map_err(|error| classify(&error, Scope::Command))?;
        if let Ok(error) = reply.get_document("writeConcernError") {
            let text = error.get_str("errmsg").unwrap_or("the write concern was not met");
            return Err(errors::of_write_concern(error.get_i32("code").unwrap_or(0), text));
        }
        let error = reply.get_array("writeErrors").ok().and_then(|errors| errors.first()?.as_document());
        let index = |error: &Document| usize::try_from(error.get_i32("index").unwrap_or(0)).unwrap_or(0);
        confirmed.truncate(error.map_or(usize::MAX, index));
        let failure = error.map(|error| {
            errors::of_code(
                error.get_i32("code").unwrap_or(0),
                error.get_str("errmsg").unwrap_or_default(),
                Scope::Message,
            )
        });
        Ok(BatchOutcome { confirmed, failure, blames_first: false })
    }
}

fn written(key: &str) -> Response {
    Response::ok().with_metadata("key", key)
}

/// Encodes documents as a JSON array while they stream in.
async fn to_json_array(mut found: impl Stream<Item = Result<Document, Error>> + Unpin) -> Result<Bytes, Failure> {
    let mut written = Vec::from(b"[");
    while let Some(next) = found.try_next().await.map_err(|error| classify(&error, Scope::Message))? {
        if written.len() > 1 {
            written.push(b',');
        }
        written.extend_from_slice(&text(next.into()));
        if written.len() > MAX_RESPONSE_BYTES {
            return Err(Failure::permanent("the response is larger than 100 MB: request fewer documents"));
        }
    }
    written.push(b']');
    Ok(written.into())
}

#[async_trait]
impl Target for Mongodb {
    fn input_format(&self) -> InputFormat {
        if self.mapping.is_some() { InputFormat::Messages } else { InputFormat::Requests }
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        let (id, mut session) = self.session().await?;
        let work = match self.mapping.as_ref().map(|mapping| mapping.resolve(&request.message)).transpose()? {
            Some(keyed) => self.execute_keyed(keyed, &mut session).boxed(),
            None => self.execute_request(&request, &mut session).boxed(),
        };
        self.run(id, work).await
    }

    fn batching(&self) -> Batching {
        KeyMapping::batching(self.mapping.as_ref().map(|mapping| &mapping.keys))
    }

    async fn execute_batch(&self, requests: &[Request]) -> BatchOutcome {
        let Some(mapping) = self.mapping.as_ref().filter(|_| self.batching() != Batching::NONE) else {
            return BatchOutcome::one_by_one(self, requests).await;
        };
        let writes = match valid_prefix(requests, |request| mapping.resolve(&request.message)) {
            Ok(writes) => writes,
            Err(failure) => return BatchOutcome::first_failed(failure),
        };
        let writing = async {
            let (id, mut session) = self.session().await?;
            self.run(id, self.write_all(writes, &mut session).boxed()).await
        };
        writing.await.unwrap_or_else(BatchOutcome::failed)
    }

    async fn probe(&self) -> Result<(), Failure> {
        with_timeout(
            self.timeout,
            SYSTEM,
            self.ping().map(|pinged| pinged.map_err(|error| classify(&error, Scope::Command))),
        )
        .await
    }

    async fn close(&self) {
        self.client.clone().shutdown().immediate(true).await;
    }
}
