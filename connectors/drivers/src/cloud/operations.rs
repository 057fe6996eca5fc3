//! The target for a service that is a table of operations. Either each sender names the operation in a request, or the
//! binding names it and each message is its data.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use kubemq_connectors::describe::Kind;
use kubemq_connectors::target::{DEFAULT_MAX_DURATION, valid_prefix};
use kubemq_connectors::template::{Template, escape_path_segment};
use kubemq_connectors::{
    BatchOutcome, Batching, Failure, Field, InputFormat, Message, Operation, Request, Response, Target, Values,
};
use serde::de::DeserializeOwned;

use super::cause::Scope;

pub(crate) const METHOD: Field = Field::text(
    "method",
    "the operation to run for each message, whose body is then the operation's `data`; if unset, each request names \
     its operation",
);
pub(crate) const METADATA: Field =
    Field::map("metadata", "with `method`: that operation's metadata; values may have placeholders");
pub(crate) const NEXT_TOKEN: Field = Field::text("next_token", "the previous response's token, to get the next page");

/// Fields in which a slash is syntax, so that a placeholder's value is escaped.
const PATH_FIELDS: &[&str] =
    &["child_ref", "collection", "file_name", "key", "object", "prefix", "ref_path", "rename_object", "service_url"];
/// Fields in a language of their own. They take no placeholders, so message text cannot become syntax in them.
const LITERAL_FIELDS: &[&str] = &["detail", "query"];

/// Pairs of fields that name a destination together: the parent, and what is within it.
const NESTED_FIELDS: &[[&str; 2]] = &[
    ["log_group_name", "log_stream_name"],
    ["dataset_id", "table_name"],
    ["table_name", "column_family"],
    ["db_name", "table"],
];

/// Describes an operation. Its first field names the destination, such as a table or a bucket, unless it has
/// [`NESTED_FIELDS`].
pub(crate) const fn operation(name: &'static str, about: &'static str, fields: &'static [Field]) -> Operation {
    Operation { name, about, fields }
}

/// Describes a required text field.
pub(crate) const fn required(name: &'static str, about: &'static str) -> Field {
    Field::text(name, about).required()
}

/// One validated use of an operation.
pub(crate) struct Call {
    pub(crate) method: &'static str,
    pub(crate) values: Values,
    pub(crate) data: Bytes,
    /// The message, if the binding names the operation.
    pub(crate) message: Option<Arc<Message>>,
    /// The message, whichever names the operation.
    pub(crate) carrier: Arc<Message>,
    pub(crate) scope: Scope,
    /// Whether the sender reads the response, and so learns of failures that are reported in it.
    pub(crate) sender_is_waiting: bool,
}

impl Call {
    pub(crate) fn text(&self, name: &str) -> &str {
        self.values.text(name)
    }

    /// Returns a value if it was given. The operation need not have such a field.
    pub(crate) fn given(&self, name: &str) -> Option<&str> {
        self.values.has(name).then(|| self.text(name))
    }

    /// Parses the data as JSON. `expected` describes it for the error.
    pub(crate) fn json<T: DeserializeOwned>(&self, expected: &str) -> Result<T, Failure> {
        let data = if self.data.is_empty() { b"null" } else { &self.data[..] };
        kubemq_schema::json::parse(data)
            .map_err(|error| Failure::permanent(format_args!("`data` is not {expected}: {error}")))
    }

    /// Parses data that is empty or a JSON object of strings.
    pub(crate) fn string_map(&self) -> Result<BTreeMap<String, String>, Failure> {
        self.json::<Option<_>>("a JSON object of strings").map(Option::unwrap_or_default)
    }

    /// Returns the [id](super::stable_id) of this use of the message.
    pub(crate) fn stable_id(&self) -> Result<String, Failure> {
        super::stable_id(&self.carrier, &format!("{} {:?}", self.method, self.values))
    }

    /// Returns the failure for an invalid value in a field that takes no placeholders.
    pub(crate) fn invalid_literal(&self, text: impl std::fmt::Display) -> Failure {
        if self.message.is_some() { Failure::setup(text) } else { Failure::permanent(text) }
    }

    /// Returns the failure for an invalid name of the destination.
    pub(crate) fn invalid_destination(&self, text: impl std::fmt::Display) -> Failure {
        if matches!(self.scope, Scope::Binding | Scope::Within) {
            Failure::setup(text)
        } else {
            Failure::permanent(text)
        }
    }

    pub(crate) fn utf8(&self) -> Result<&str, Failure> {
        std::str::from_utf8(&self.data).map_err(|_| Failure::permanent("the body is not valid UTF-8"))
    }
}

/// The calls of one service.
#[async_trait]
pub(crate) trait Service: Send + Sync + 'static {
    async fn call(&self, call: &Call) -> Result<Response, Failure>;

    /// Returns the batches for messages of this operation. Unless there are none, every such message goes to
    /// [`call_batch`](Self::call_batch), also a lone one.
    fn batching(&self, _method: &str) -> Batching {
        Batching::NONE
    }

    /// Returns the fields that a batch needs, although a request may omit them.
    fn batch_fields(&self) -> &'static [&'static str] {
        &[]
    }

    /// Runs the first calls, as many as fit into one request.
    async fn call_batch(&self, _calls: &[Call]) -> BatchOutcome {
        BatchOutcome::failed(Failure::permanent("this operation has no batches"))
    }

    async fn probe(&self) -> Result<(), Failure>;
}

/// Creates the target for a service.
pub(crate) fn target(
    service: impl Service,
    operations: &'static [Operation],
    values: &Values,
) -> Result<Box<dyn Target>, Failure> {
    let mapping = Mapping::read(operations, values)?;
    let batching = mapping.as_ref().map_or(Batching::NONE, |mapping| service.batching(mapping.operation.name));
    let is_missing = |name: &&&str| mapping.iter().flat_map(|it| &it.templates).all(|(given, _)| given != *name);
    if let Some(name) = service.batch_fields().iter().find(is_missing).filter(|_| batching != Batching::NONE) {
        return Err(Failure::permanent(format_args!("`metadata`: `{name}` is missing")));
    }
    let timeout = values.seconds(super::TIMEOUT.name);
    Ok(Box::new(OperationTarget { service: Box::new(service), operations, mapping, batching, timeout }))
}

/// The operation that the binding names.
struct Mapping {
    operation: &'static Operation,
    templates: Vec<(&'static str, Template)>,
    scope: Scope,
}

impl Mapping {
    fn read(operations: &'static [Operation], values: &Values) -> Result<Option<Self>, Failure> {
        let Some(method) = values.optional(METHOD.name) else {
            let unused = || Err(Failure::permanent("`metadata` has no effect without `method`"));
            return if values.has(METADATA.name) { unused() } else { Ok(None) };
        };
        let Some(operation) = operations.iter().find(|operation| operation.name.eq_ignore_ascii_case(method)) else {
            let names: Vec<&str> = operations.iter().map(|operation| operation.name).collect();
            return Err(Failure::permanent(format_args!("`method: {method}` is not one of: {}", names.join(", "))));
        };
        let templates = Self::templates(operation, values).map_err(|failure| failure.with_context("`metadata`"))?;
        Ok(Some(Self { operation, scope: Self::scope(operation, &templates), templates }))
    }

    fn scope(operation: &Operation, templates: &[(&str, Template)]) -> Scope {
        let is_fixed =
            |field: &str| templates.iter().any(|(name, template)| *name == field && template.parts().next().is_none());
        let has_field = |name: &&str| operation.fields.iter().any(|field| field.name == *name);
        match NESTED_FIELDS.iter().find(|pair| pair.iter().all(has_field)) {
            Some([parent, child]) if is_fixed(parent) && is_fixed(child) => Scope::Binding,
            Some([parent, _]) if is_fixed(parent) => Scope::Within,
            None if operation.fields.first().is_some_and(|first| is_fixed(first.name)) => Scope::Binding,
            _ => Scope::Message,
        }
    }

    fn templates(operation: &Operation, values: &Values) -> Result<Vec<(&'static str, Template)>, Failure> {
        let mut templates = Vec::new();
        for (name, text) in values.map(METADATA.name).into_iter().filter(|(_, text)| !text.is_empty()) {
            let Some(field) = operation.fields.iter().find(|field| field.has_name(&name)) else {
                return Err(Failure::permanent(format_args!("`{}` has no field `{name}`", operation.name)));
            };
            let is_literal = matches!(field.kind, Kind::Map) || LITERAL_FIELDS.contains(&field.name);
            let template =
                Template::parse(&if is_literal { text.replace('{', "{{").replace('}', "}}") } else { text })?;
            if template.parts().next().is_none() {
                kubemq_connectors::values::normalize(field, template.prefix())?;
            }
            templates.push((field.name, template));
        }
        let is_missing = |field: &&Field| field.required && templates.iter().all(|(name, _)| *name != field.name);
        match operation.fields.iter().find(is_missing) {
            Some(field) => Err(Failure::permanent(format_args!("`{}` is missing: {}", field.name, field.about))),
            None => Ok(templates),
        }
    }

    fn call(&self, request: &Request) -> Result<Call, Failure> {
        let mut rendered = Vec::with_capacity(self.templates.len());
        for (name, template) in &self.templates {
            let escape: fn(&str) -> String =
                if PATH_FIELDS.contains(name) { escape_path_segment } else { str::to_owned };
            rendered.push((*name, template.render(&request.message, escape)?));
        }
        let pairs = rendered.iter().map(|(name, value)| (*name, value.as_str()));
        Ok(Call {
            method: self.operation.name,
            values: Values::check(&[self.operation.fields], pairs)?,
            data: request.data.clone(),
            message: Some(Arc::clone(&request.message)),
            carrier: Arc::clone(&request.message),
            scope: self.scope,
            // An item from an external source has no sequence either, but is acknowledged after any response.
            sender_is_waiting: false,
        })
    }
}

struct OperationTarget {
    service: Box<dyn Service>,
    operations: &'static [Operation],
    mapping: Option<Mapping>,
    batching: Batching,
    timeout: Duration,
}

#[async_trait]
impl Target for OperationTarget {
    fn input_format(&self) -> InputFormat {
        if self.mapping.is_some() { InputFormat::Messages } else { InputFormat::Requests }
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        let call = match &self.mapping {
            Some(_) if self.batching != Batching::NONE => return self.execute_batch(&[request]).await.into_single(),
            Some(mapping) => mapping.call(&request)?,
            None => {
                let (method, values) = request.operation(self.operations, &[])?;
                let sender_is_waiting = request.message.is_awaited;
                let Request { data, message: carrier, .. } = request;
                Call { method, values, data, message: None, carrier, scope: Scope::Message, sender_is_waiting }
            }
        };
        let mut response = self.service.call(&call).await?;
        response.metadata.entry("result".to_owned()).or_insert_with(|| "ok".to_owned());
        Ok(response)
    }

    fn batching(&self) -> Batching {
        self.batching
    }

    async fn execute_batch(&self, requests: &[Request]) -> BatchOutcome {
        let Some(mapping) = self.mapping.as_ref().filter(|_| self.batching != Batching::NONE) else {
            return BatchOutcome::one_by_one(self, requests).await;
        };
        match valid_prefix(requests, |request| mapping.call(request)) {
            Ok(calls) => self.service.call_batch(&calls).await,
            Err(failure) => BatchOutcome::first_failed(failure),
        }
    }

    fn max_duration(&self) -> Duration {
        DEFAULT_MAX_DURATION.max(2 * self.timeout)
    }

    async fn probe(&self) -> Result<(), Failure> {
        self.service.probe().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPERATIONS: &[Operation] = &[
        operation(
            "put",
            "",
            &[
                required("bucket", "b"),
                Field::text("object", ""),
                Field::text("query", ""),
                Field::number("n", 1, 2, ""),
            ],
        ),
        operation("insert", "", &[required("table_name", ""), required("dataset_id", "")]),
    ];

    fn read(method: &str, metadata: &str) -> Result<Mapping, String> {
        let values = Values::check(&[&[METHOD, METADATA]], [("method", method), ("metadata", metadata)]).unwrap();
        Mapping::read(OPERATIONS, &values).map(Option::unwrap).map_err(|failure| failure.to_string())
    }

    #[test]
    fn mistakes_in_the_binding_are_found_before_the_first_message() {
        for (method, metadata, expected) in [
            ("get", "{}", "`method: get` is not one of: put, insert"),
            ("", r#"{"bucket":"a"}"#, "`metadata` has no effect without `method`"),
            ("put", "{}", "`metadata`: `bucket` is missing: b"),
            ("put", r#"{"buket":"a"}"#, "`metadata`: `put` has no field `buket`"),
            ("put", r#"{"bucket":"a","n":"3"}"#, "`metadata`: `n: 3` is not between 1 and 2"),
        ] {
            assert_eq!(read(method, metadata).err().as_deref(), Some(expected));
        }
    }

    #[test]
    fn message_text_never_becomes_syntax() {
        let mapping = read("put", r#"{"bucket":"a","object":"in/{body}","query":"SELECT {body}"}"#).unwrap();
        let call = mapping.call(&Request::raw(Message { body: "../x".into(), ..Message::default() })).unwrap();
        assert_eq!((call.text("object"), call.text("query")), ("in/..%2Fx", "SELECT {body}"));
        assert_eq!((call.scope, call.sender_is_waiting), (Scope::Binding, false));
        assert_eq!(read("put", r#"{"bucket":"{channel}"}"#).unwrap().scope, Scope::Message);
    }

    #[test]
    fn a_placeholder_in_any_part_of_the_destination_counts() {
        for (dataset, table, expected) in
            [("a", "b", Scope::Binding), ("a", "{channel}", Scope::Within), ("{channel}", "b", Scope::Message)]
        {
            let metadata = serde_json::json!({"dataset_id": dataset, "table_name": table}).to_string();
            assert_eq!(read("insert", &metadata).unwrap().scope, expected);
        }
    }
}
