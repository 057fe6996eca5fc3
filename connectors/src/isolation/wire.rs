//! The messages between the broker and a driver's process. Both run the same program, so they need no versions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::log_wire::{LogReply, Offsets};
use crate::{BatchOutcome, FailureClass};

/// A call, or something about the call with this id.
#[derive(prost::Message)]
pub(super) struct Frame {
    #[prost(uint64, tag = 1)]
    pub(super) id: u64,
    #[prost(oneof = "Body", tags = "2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23")]
    pub(super) body: Option<Body>,
}

/// `Report` and the calls about pipelines come from the child. The others come from the broker.
#[derive(prost::Oneof)]
pub(super) enum Body {
    #[prost(message, tag = 2)]
    Reply(Reply),
    /// The caller has stopped waiting.
    #[prost(message, tag = 3)]
    Cancel(()),
    #[prost(message, tag = 4)]
    OpenSource(Endpoint),
    /// With whether the sink collects batches.
    #[prost(bool, tag = 5)]
    Run(bool),
    #[prost(message, tag = 6)]
    Stop(()),
    /// Adds an item to its pipeline. It has no reply.
    #[prost(message, tag = 7)]
    Push(Item),
    #[prost(message, tag = 8)]
    ConnectTarget(Endpoint),
    #[prost(message, tag = 9)]
    Execute(Request),
    #[prost(message, tag = 10)]
    ExecuteUnordered(Requests),
    #[prost(message, tag = 11)]
    Probe(()),
    /// Any reply shows that the process still responds.
    #[prost(message, tag = 12)]
    Ping(()),
    /// Whether the source can read. It has no reply.
    #[prost(message, tag = 13)]
    Report(Reply),
    /// With a new pipeline's id. It has no reply.
    #[prost(uint64, tag = 14)]
    OpenPipeline(u64),
    /// Waits for the outcome of a pipeline's oldest item. The reply also has the known outcomes that directly follow it.
    #[prost(uint64, tag = 15)]
    TakeOutcomes(u64),
    /// Withdraws a pipeline's items. It has no reply.
    #[prost(uint64, tag = 16)]
    ClosePipeline(u64),
    /// The reply has the outcomes up to the first failure.
    #[prost(message, tag = 17)]
    ExecuteBatch(Requests),
    #[prost(message, tag = 18)]
    OpenLog(Endpoint),
    #[prost(message, tag = 19)]
    ListTopics(()),
    #[prost(message, tag = 20)]
    Assign(Offsets),
    #[prost(message, tag = 21)]
    Unassign(Offsets),
    #[prost(message, tag = 22)]
    ReadLog(()),
    #[prost(message, tag = 23)]
    PublishProgress(Offsets),
}

#[derive(prost::Message)]
pub(super) struct Endpoint {
    #[prost(string, tag = 1)]
    pub(super) kind: String,
    #[prost(string, tag = 2)]
    pub(super) binding: String,
    #[prost(btree_map = "string, string", tag = 3)]
    pub(super) values: BTreeMap<String, String>,
    #[prost(string, tag = 4)]
    pub(super) cluster_id: String,
    #[prost(string, repeated, tag = 5)]
    pub(super) local_channels: Vec<String>,
    /// The fields of the baseline, if there is one.
    #[prost(uint64, optional, tag = 6)]
    pub(super) defined_at_ms: Option<u64>,
    #[prost(string, tag = 7)]
    pub(super) old_topics: String,
}

#[derive(prost::Message)]
pub(super) struct Item {
    #[prost(string, tag = 1)]
    metadata: String,
    #[prost(bytes = "bytes", tag = 2)]
    data: Bytes,
    #[prost(string, tag = 3)]
    channel: String,
    #[prost(message, repeated, tag = 4)]
    tags: Vec<Tag>,
    #[prost(string, optional, tag = 5)]
    id: Option<String>,
    #[prost(uint64, tag = 6)]
    pub(super) pipeline: u64,
}

#[derive(prost::Message)]
struct Tag {
    #[prost(string, tag = 1)]
    name: String,
    #[prost(string, tag = 2)]
    value: String,
}

impl Item {
    pub(super) fn new(pipeline: u64, crate::Item { metadata, data, channel, tags, id }: crate::Item) -> Self {
        let tags = tags.into_iter().map(|(name, value)| Tag { name, value }).collect();
        Self { metadata, data, channel, tags, id, pipeline }
    }
}

impl From<Item> for crate::Item {
    fn from(Item { metadata, data, channel, tags, id, .. }: Item) -> Self {
        Self { metadata, data, channel, tags: tags.into_iter().map(|tag| (tag.name, tag.value)).collect(), id }
    }
}

#[derive(prost::Message)]
pub(super) struct Requests {
    #[prost(message, repeated, tag = 1)]
    requests: Vec<Request>,
}

impl Requests {
    pub(super) fn into_vec(self) -> Vec<crate::Request> {
        self.requests.into_iter().map(Into::into).collect()
    }
}

impl From<&[crate::Request]> for Requests {
    fn from(requests: &[crate::Request]) -> Self {
        Self { requests: requests.iter().cloned().map(Into::into).collect() }
    }
}

/// A request and the message that carried it.
#[derive(prost::Message)]
pub(super) struct Request {
    #[prost(btree_map = "string, string", tag = 1)]
    fields: BTreeMap<String, String>,
    /// `None` if it is the whole body.
    #[prost(bytes = "bytes", optional, tag = 2)]
    data: Option<Bytes>,
    #[prost(string, tag = 3)]
    id: String,
    #[prost(string, tag = 4)]
    channel: String,
    #[prost(uint64, tag = 5)]
    sequence: u64,
    #[prost(int64, tag = 6)]
    sent_at: i64,
    #[prost(string, tag = 7)]
    client: String,
    #[prost(string, tag = 8)]
    metadata: String,
    #[prost(bytes = "bytes", tag = 9)]
    body: Bytes,
    #[prost(btree_map = "string, string", tag = 10)]
    tags: BTreeMap<String, String>,
    #[prost(string, optional, tag = 11)]
    output_channel: Option<String>,
}

impl From<crate::Request> for Request {
    fn from(crate::Request { metadata: fields, data, message }: crate::Request) -> Self {
        let crate::Message { id, channel, output_channel, sequence, sent_at, client, metadata, body, tags, .. } =
            Arc::unwrap_or_clone(message);
        let data = (data != body).then_some(data);
        Self { fields, data, id, channel, output_channel, sequence, sent_at, client, metadata, body, tags }
    }
}

impl From<Request> for crate::Request {
    fn from(request: Request) -> Self {
        let Request { fields, data, id, channel, output_channel, sequence, sent_at, client, metadata, body, tags } =
            request;
        let data = data.unwrap_or_else(|| body.clone());
        let message = crate::Message {
            id,
            channel,
            output_channel,
            sequence,
            sent_at,
            client,
            metadata,
            body,
            tags,
            ..crate::Message::default()
        };
        Self { metadata: fields, data, message: Arc::new(message) }
    }
}

/// One outcome for each request of the call, or a single one if the call has no requests.
#[derive(prost::Message)]
pub(super) struct Reply {
    #[prost(message, repeated, tag = 1)]
    outcomes: Vec<Outcome>,
    /// Whether the failure of a batch belongs to its first unconfirmed request.
    #[prost(bool, tag = 2)]
    blames_first: bool,
    /// What a log reader has returned.
    #[prost(message, optional, tag = 3)]
    pub(super) log: Option<LogReply>,
}

impl Reply {
    pub(super) fn into_results(self) -> impl Iterator<Item = Result<crate::Response, crate::Failure>> {
        self.outcomes.into_iter().map(|Outcome { metadata, data, failure }| match failure {
            None => Ok(crate::Response { metadata, data }),
            Some(failure) => Err(failure.into()),
        })
    }

    pub(super) fn into_single(self) -> Result<crate::Response, crate::Failure> {
        self.into_results().next().unwrap_or_else(|| Err(crate::Failure::unavailable("the driver sent no result")))
    }
}

/// The reply to a call that does not fit the endpoint's kind or state.
pub(super) fn unexpected_call() -> Reply {
    Err::<(), _>(crate::Failure::unavailable("the endpoint is not running")).into()
}

impl FromIterator<Result<crate::Response, crate::Failure>> for Reply {
    fn from_iter<I: IntoIterator<Item = Result<crate::Response, crate::Failure>>>(results: I) -> Self {
        let outcome = |result: Result<crate::Response, crate::Failure>| match result {
            Ok(crate::Response { metadata, data }) => Outcome { metadata, data, failure: None },
            Err(failure) => Outcome { failure: Some(failure.into()), ..Outcome::default() },
        };
        Self { outcomes: results.into_iter().map(outcome).collect(), blames_first: false, log: None }
    }
}

impl From<BatchOutcome> for Reply {
    fn from(BatchOutcome { confirmed, failure, blames_first }: BatchOutcome) -> Self {
        Self { blames_first, ..confirmed.into_iter().map(Ok).chain(failure.map(Err)).collect() }
    }
}

impl From<Reply> for BatchOutcome {
    fn from(reply: Reply) -> Self {
        let mut outcome = Self { blames_first: reply.blames_first, ..Self::default() };
        for result in reply.into_results() {
            match result {
                Ok(response) => outcome.confirmed.push(response),
                Err(failure) => return Self { failure: Some(failure), ..outcome },
            }
        }
        outcome
    }
}

impl From<Result<crate::Response, crate::Failure>> for Reply {
    fn from(result: Result<crate::Response, crate::Failure>) -> Self {
        Self::from_iter([result])
    }
}

impl From<Result<(), crate::Failure>> for Reply {
    fn from(result: Result<(), crate::Failure>) -> Self {
        result.map(|()| crate::Response::done()).into()
    }
}

#[derive(prost::Message)]
struct Outcome {
    #[prost(btree_map = "string, string", tag = 1)]
    metadata: BTreeMap<String, String>,
    #[prost(bytes = "bytes", optional, tag = 2)]
    data: Option<Bytes>,
    #[prost(message, optional, tag = 3)]
    failure: Option<Failure>,
}

/// What the engine needs to know about a failure of an external system.
#[derive(prost::Message)]
struct Failure {
    #[prost(string, tag = 1)]
    text: String,
    #[prost(enumeration = "Class", tag = 2)]
    class: i32,
    #[prost(uint64, optional, tag = 3)]
    retry_after_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, prost::Enumeration)]
enum Class {
    Unavailable = 0,
    Ambiguous = 1,
    Retryable = 2,
    Permanent = 3,
    Setup = 4,
}

impl From<crate::Failure> for Failure {
    fn from(failure: crate::Failure) -> Self {
        let class = match failure.class() {
            FailureClass::Unavailable if failure.is_ambiguous() => Class::Ambiguous,
            FailureClass::Unavailable if failure.is_setup() => Class::Setup,
            FailureClass::Unavailable => Class::Unavailable,
            FailureClass::Retryable => Class::Retryable,
            FailureClass::Permanent => Class::Permanent,
        };
        let retry_after_ms = failure.retry_after().map(|delay| u64::try_from(delay.as_millis()).unwrap_or(u64::MAX));
        Self { text: failure.to_string(), class: class.into(), retry_after_ms }
    }
}

impl From<Failure> for crate::Failure {
    fn from(failure: Failure) -> Self {
        let plain = match failure.class() {
            Class::Unavailable => Self::unavailable(&failure.text),
            Class::Ambiguous => Self::ambiguous(&failure.text),
            Class::Setup => Self::setup(&failure.text),
            Class::Retryable => Self::retryable(&failure.text),
            Class::Permanent => Self::permanent(&failure.text),
        };
        match failure.retry_after_ms {
            Some(delay) => plain.with_retry_after(Duration::from_millis(delay)),
            None => plain,
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    fn round_trip<W: Message + Default>(value: W) -> W {
        W::decode(Bytes::from(value.encode_to_vec())).unwrap()
    }

    #[test]
    fn results_arrive_unchanged() {
        let results = vec![
            Ok(crate::Response::done()),
            Ok(crate::Response::with_data("").with_metadata("offset", 7)),
            Err(crate::Failure::permanent("")),
            Err(crate::Failure::retryable("b")),
            Err(crate::Failure::ambiguous("c")),
            Err(crate::Failure::setup("e")),
            Err(crate::Failure::unavailable("")),
            Err(crate::Failure::unavailable("d").with_retry_after(Duration::from_secs(3))),
        ];
        assert_eq!(round_trip(Reply::from_iter(results.clone())).into_results().collect::<Vec<_>>(), results);
    }

    #[test]
    fn outcomes_of_batches_arrive_unchanged() {
        let failure = crate::Failure::permanent("no");
        for rest in
            [BatchOutcome::default(), BatchOutcome::failed(failure.clone()), BatchOutcome::first_failed(failure)]
        {
            let sent =
                BatchOutcome { confirmed: vec![crate::Response::with_data("a"), crate::Response::done()], ..rest };
            let expected = format!("{sent:?}");
            assert_eq!(format!("{:?}", BatchOutcome::from(round_trip(Reply::from(sent)))), expected);
        }
    }

    #[test]
    fn requests_and_items_arrive_unchanged() {
        let message = crate::Message {
            id: "id".into(),
            channel: "orders".into(),
            output_channel: Some("eu".into()),
            sequence: 7,
            sent_at: -1,
            client: "shop".into(),
            metadata: "\0".into(),
            body: Bytes::from_static(br#"{"metadata":{"key":"a"}}"#),
            tags: [(String::new(), String::new())].into(),
            ..crate::Message::default()
        };
        for request in [crate::Request::parse(message.clone()).unwrap(), crate::Request::raw(message)] {
            assert_eq!(crate::Request::from(round_trip(Request::from(request.clone()))), request);
        }
        let tags = vec![("b".to_owned(), String::new()), ("a".to_owned(), "1".to_owned())];
        let item =
            crate::Item { data: Bytes::from_static(b"\xff"), tags, id: Some(String::new()), ..Default::default() };
        assert_eq!(crate::Item::from(round_trip(Item::new(1, item.clone()))), item);
    }
}
