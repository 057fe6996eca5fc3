//! MongoDB.

mod json;
mod options;

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, Stream, TryStreamExt as _};
use mongodb::bson::{Bson, Document, doc};
use mongodb::error::{Error, ErrorKind, WriteFailure};
use mongodb::{Client, Collection};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::json::{document, documents, parse, text};
use crate::describe::KindInfo;
use crate::targets::keys::{self, Action, KeyMapping};
use crate::targets::{MAX_RESPONSE_BYTES, valid_prefix, with_timeout};
use crate::{
    BatchOutcome, Batching, Failure, FailureClass, Field, InputFormat, Operation, Request, Response, Settings, Target,
    TargetKind,
};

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

/// A timeout that is effectively infinite.
const NO_TIMEOUT: Duration = Duration::from_secs(i32::MAX as u64);

/// The `stores.mongodb` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "stores.mongodb",
        aliases: &[],
        about: "Reads and writes documents in MongoDB.",
        fields: &[
            Field::text("host", "the servers, as a comma-separated list of `HOST:PORT` or as a `mongodb://` URL")
                .required()
                .secret()
                .example("localhost:27017"),
            Field::text("username", "the user name"),
            Field::text("password", "the password").secret(),
            Field::text("database", "the database").required().example("store"),
            Field::text("collection", "the collection").required().example("orders"),
            keys::KEY,
            keys::METHOD,
            Field::text("params", "connection options, which follow the database name in the URL")
                .example("?authSource=admin"),
            Field::text("write_concurrency", "the write concern: a number of servers, or `majority`").default("1"),
            Field::choice(
                "read_concurrency",
                &["local", "majority", "available", "linearizable", "snapshot"],
                "the read concern",
            )
            .default("local"),
            Field::text("ca_cert", "CA certificates for verifying the server, in PEM, instead of the default ones")
                .aliases(&["ca"]),
            Field::number("timeout_seconds", 0, i32::MAX as i64, "request timeout in seconds; 0 means none")
                .aliases(&["operation_timeout_seconds"])
                .default("60"),
        ],
        ignored: &[],
        tested_with: "FerretDB 1.24, which uses the same protocol",
        notes: "With `key`, each message is stored as one document. A body that is a JSON object supplies the \
             document's fields, and any other body is stored in its `value` field. A redelivered message overwrites \
             the same document. A repeated `insert` creates a duplicate unless the document has an `_id`. With `key`, \
             messages that are waiting are written with one ordered bulk write.",
        example: "host: localhost:27017\ndatabase: store\ncollection: orders\nkey: \"{message_id}\"",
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
    mapping: Option<KeyMapping>,
    used_at: Mutex<Instant>,
}

impl Mongodb {
    async fn new(settings: &Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        let (client, collection, _certificates) = options::read(values).await?;
        crate::check::before_connecting()?;
        let client = Client::with_options(client).map_err(|error| classify(&error))?;
        Ok(Self {
            collection: client
                .database(values.text("database"))
                .collection_with_options(values.text("collection"), collection),
            client,
            timeout: Some(values.seconds("timeout_seconds")).filter(|timeout| !timeout.is_zero()).unwrap_or(NO_TIMEOUT),
            mapping: KeyMapping::read(values)?,
            used_at: Mutex::new(Instant::now()),
        })
    }

    async fn ping(&self) -> Result<(), Error> {
        let database = self.client.database(&self.collection.namespace().db);
        database.run_command(doc! { "ping": 1 }).await.map(drop)
    }

    /// Does work within the request timeout. After an idle time a ping goes first, because the driver drops its closed
    /// connections only when one fails, and it repeats a write only on a replica set.
    async fn run<T>(&self, work: BoxFuture<'_, Result<T, Failure>>) -> Result<T, Failure> {
        let used_at = std::mem::replace(&mut *self.used_at.lock(), Instant::now());
        let attempt = async {
            if used_at.elapsed() > PING_AFTER_IDLE
                && let Err(error) = Box::pin(self.ping()).await
                && matches!(*error.kind, ErrorKind::ServerSelection { .. })
            {
                return Err(classify(&error));
            }
            work.await
        };
        with_timeout(self.timeout, SYSTEM, attempt).await
    }

    /// Returns a document's value, or the whole document if it was written by another application.
    async fn get(&self, key: &str) -> Result<Response, Error> {
        let found = self.collection.find_one(doc! { "_id": key }).await?;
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

    async fn set(&self, key: &str, value: Document) -> Result<Response, Error> {
        self.collection.replace_one(doc! { "_id": key }, value).upsert(true).await?;
        Ok(written(key))
    }

    async fn delete(&self, key: &str) -> Result<Response, Error> {
        self.collection.delete_one(doc! { "_id": key }).await?;
        Ok(written(key))
    }

    async fn execute_request(&self, request: &Request) -> Result<Response, Failure> {
        let (operation, values) = request.operation(KIND.operations, &[])?;
        let (collection, data) = (&self.collection, &request.data);
        let filter = || match values.optional("filter") {
            Some(filter) => document(filter.as_bytes(), "`filter`"),
            None => Ok(Document::new()),
        };
        let ok = Response::done().with_metadata("result", "ok");
        let with_value = |value: Bson| Response { data: Some(text(value)), ..ok.clone() };
        let result = match operation {
            "get_by_key" => self.get(values.text("key")).await,
            "set_by_key" => self.set(values.text("key"), doc! { "value": json::value(data) }).await,
            "delete_by_key" => self.delete(values.text("key")).await,
            "find" => collection
                .find_one(filter()?)
                .await
                .map(|found| Response { data: found.map(|found| text(found.into())), ..ok.clone() }),
            "find_many" => match collection.find(filter()?).await {
                Ok(found) => return Ok(Response { data: Some(to_json_array(found).await?), ..ok }),
                Err(error) => Err(error),
            },
            "aggregate" => match collection.aggregate(documents(data)?).await {
                Ok(found) => return Ok(Response { data: Some(to_json_array(found).await?), ..ok }),
                Err(error) => Err(error),
            },
            "distinct" => {
                collection.distinct(values.text("field_name"), filter()?).await.map(|found| with_value(found.into()))
            }
            "insert" => collection.insert_one(document(data, "`data`")?).await.map(|done| with_value(done.inserted_id)),
            "insert_many" => collection.insert_many(documents(data)?).await.map(|done| {
                let mut ids: Vec<_> = done.inserted_ids.into_iter().collect();
                ids.sort_by_key(|(at, _)| *at);
                with_value(ids.into_iter().map(|(_, id)| id).collect::<Vec<_>>().into())
            }),
            "update" | "update_many" => {
                let (filter, change) = (filter()?, doc! { "$set": document(data, "`data`")? });
                let update = match operation {
                    "update" => collection.update_one(filter, change),
                    _ => collection.update_many(filter, change),
                };
                update.upsert(values.flag("set_upsert")).await.map(|done| {
                    with_value(done.upserted_id.unwrap_or(Bson::Null))
                        .with_metadata("modified_count", done.modified_count)
                })
            }
            _ => {
                let delete = match operation {
                    "delete" => collection.delete_one(filter()?),
                    _ => collection.delete_many(filter()?),
                };
                delete.await.map(|done| ok.clone().with_metadata("deleted_count", done.deleted_count))
            }
        };
        let response = result.map_err(|error| classify(&error))?;
        if response.data.is_none() && matches!(operation, "get_by_key" | "find") {
            return Err(Failure::retryable("no data found for this key or filter"));
        }
        Ok(response)
    }

    async fn execute_message(&self, mapping: &KeyMapping, request: &Request) -> Result<Response, Failure> {
        let (key, action) = resolve_write(mapping, request)?;
        let done = match action {
            Action::Get => self.get(&key).await,
            Action::Delete => self.delete(&key).await,
            Action::Set { value, .. } => self.set(&key, replacement(&value)).await,
        };
        done.map_err(|error| classify(&error))
    }

    /// Writes documents in order with one command, up to the first that fails. The driver's own bulk write needs
    /// MongoDB 8.
    async fn write_all(&self, writes: Vec<(String, Action)>) -> Result<BatchOutcome, Failure> {
        let is_delete = matches!(writes.first(), Some((_, Action::Delete)));
        let (name, list) = if is_delete { ("delete", "deletes") } else { ("update", "updates") };
        let statements = writes.iter().map(|(key, action)| match action {
            Action::Set { value, .. } => doc! { "q": { "_id": key }, "u": replacement(value), "upsert": true },
            _ => doc! { "q": { "_id": key }, "limit": 1 },
        });
        let statements: Vec<Document> = statements.collect();
        let max_time = i32::try_from(self.timeout.as_millis()).unwrap_or(0);
        let mut command =
            doc! { name: self.collection.name(), list: statements, "ordered": true, "maxTimeMS": max_time };
        if let Some(concern) = self.collection.write_concern() {
            command.insert("writeConcern", mongodb::bson::to_bson(concern).map_err(Failure::permanent)?);
        }
        let database = self.client.database(&self.collection.namespace().db);
        let reply = database.run_command(command).await.map_err(|error| classify(&error))?;
        if let Ok(error) = reply.get_document("writeConcernError") {
            return Err(Failure::unavailable(error.get_str("errmsg").unwrap_or("the write concern was not met")));
        }
        let error = reply.get_array("writeErrors").ok().and_then(|errors| errors.first()?.as_document());
        let index = |error: &Document| usize::try_from(error.get_i32("index").unwrap_or(0)).unwrap_or(0);
        let confirmed = writes.iter().take(error.map_or(writes.len(), index)).map(|(key, _)| written(key)).collect();
        let failure = error.map(|error| {
            Failure::new(classify_code(error.get_i32("code").unwrap_or(0)), error.get_str("errmsg").unwrap_or_default())
        });
        Ok(BatchOutcome { confirmed, failure, blames_first: false })
    }
}

fn written(key: &str) -> Response {
    Response::done().with_metadata("key", key).with_metadata("result", "ok")
}

/// Returns the document for a body.
fn replacement(body: &[u8]) -> Document {
    match parse(body) {
        Some(Bson::Document(mut fields)) => {
            fields.remove("_id");
            fields
        }
        _ => doc! { "value": json::value(body) },
    }
}

/// Returns a message's write. In a bulk write, a field such as `$inc` would turn the replacement into an update.
fn resolve_write(mapping: &KeyMapping, request: &Request) -> Result<(String, Action), Failure> {
    let (key, action) = mapping.resolve(&request.message)?;
    // A dollar sign may be written as an escape.
    if let Action::Set { value, .. } = &action
        && (value.contains(&b'$') || value.contains(&b'\\'))
        && replacement(value).keys().next().is_some_and(|name| name.starts_with('$'))
    {
        return Err(Failure::permanent("the first field of a document must not start with `$`"));
    }
    Ok((key, action))
}

/// Encodes documents as a JSON array while they stream in.
async fn to_json_array(mut found: impl Stream<Item = Result<Document, Error>> + Unpin) -> Result<Bytes, Failure> {
    let mut written = Vec::from(b"[");
    while let Some(next) = found.try_next().await.map_err(|error| classify(&error))? {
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
        match &self.mapping {
            Some(mapping) => self.run(self.execute_message(mapping, &request).boxed()).await,
            None => self.run(self.execute_request(&request).boxed()).await,
        }
    }

    fn batching(&self) -> Batching {
        KeyMapping::batching(self.mapping.as_ref())
    }

    async fn execute_batch(&self, requests: &[Request]) -> BatchOutcome {
        let Some(mapping) = self.mapping.as_ref().filter(|_| self.batching() != Batching::NONE) else {
            return BatchOutcome::one_by_one(self, requests).await;
        };
        match valid_prefix(requests, |request| resolve_write(mapping, request)) {
            Ok(writes) => self.run(self.write_all(writes).boxed()).await.unwrap_or_else(BatchOutcome::failed),
            Err(failure) => BatchOutcome::first_failed(failure),
        }
    }

    async fn probe(&self) -> Result<(), Failure> {
        with_timeout(self.timeout, SYSTEM, self.ping().map(|pinged| pinged.map_err(|error| classify(&error)))).await
    }

    async fn close(&self) {
        self.client.clone().shutdown().immediate(true).await;
    }
}

/// Classifies a driver error.
fn classify(error: &Error) -> Failure {
    let class = match &*error.kind {
        ErrorKind::Command(command) => classify_code(command.code),
        ErrorKind::Write(WriteFailure::WriteError(error)) => classify_code(error.code),
        ErrorKind::InsertMany(error) => error
            .write_errors
            .iter()
            .flatten()
            .next()
            .map_or(FailureClass::Unavailable, |error| classify_code(error.code)),
        ErrorKind::InvalidArgument { .. }
        | ErrorKind::InvalidTlsConfig { .. }
        | ErrorKind::BsonSerialization(_)
        | ErrorKind::BsonDeserialization(_)
        | ErrorKind::IncompatibleServer { .. } => FailureClass::Permanent,
        // Unreachable servers, failovers, authentication errors, and unmet write concerns.
        _ => FailureClass::Unavailable,
    };
    let text = match &*error.kind {
        ErrorKind::Command(command) => command.message.clone(),
        ErrorKind::Write(WriteFailure::WriteError(error)) => error.message.clone(),
        kind => kind.to_string(),
    };
    Failure::new(class, text)
}

/// Classifies a server error code.
fn classify_code(code: i32) -> FailureClass {
    match code {
        // Invalid values, queries, types and documents.
        2 | 9 | 14 | 17 | 40 | 52 | 54 | 56 | 57 | 121 | 10334 | 40324 => FailureClass::Permanent,
        // Authentication, or a server that is stopping, starting, full or no longer the primary.
        6 | 7 | 18 | 64 | 89 | 91 | 100 | 189 | 262 | 9001 | 10107 | 11600 | 11602 | 13435 | 13436 | 14031 => {
            FailureClass::Unavailable
        }
        _ => FailureClass::Retryable,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_classified() {
        for (codes, expected) in [
            ([2, 9, 14, 121], FailureClass::Permanent),
            ([18, 91, 10107, 14031], FailureClass::Unavailable),
            ([11000, 13, 26, 112], FailureClass::Retryable),
        ] {
            assert_eq!(codes.map(classify_code), [expected; 4]);
        }
        let io: Error = std::io::Error::from(std::io::ErrorKind::ConnectionReset).into();
        assert_eq!(classify(&io).class(), FailureClass::Unavailable);
    }
}
