//! Collects many messages into one file or object in the JSON Lines format.

use std::collections::BTreeMap;
use std::io::Write as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use kubemq_connectors::target::DEFAULT_MAX_DURATION;
use kubemq_connectors::template::{MessagePart, Template, escape_path_segment};
use kubemq_connectors::{Batching, Failure, FailureClass, Field, OnError, Request, Response, Settings, Target};
use kubemq_runtime::{Clock, Random};
use serde_json::value::RawValue;

pub(super) const FORMAT: Field = Field::choice(
    "format",
    &["raw", "jsonl"],
    "`raw` stores each message by itself. `jsonl` collects the JSON bodies that have the same name, one per line, and \
     adds the time and a random suffix to that name",
)
.default("raw");
pub(super) const COMPRESSION: Field = Field::choice(
    "compression",
    &["none", "gzip"],
    "with `format: jsonl`: how the lines are compressed; with `gzip` the name ends in `.gz`",
)
.default("none");
pub(super) const MAX_BYTES: Field = Field::bytes(
    "batch_max_bytes",
    1,
    104_857_600,
    "with `format: jsonl`: the size, before compression, at which the messages are written. From another broker, a \
     batch also holds no more than the source's `max_inflight` allows",
)
.default("8388608");
pub(super) const MAX_AGE: Field = Field::seconds(
    "batch_max_age_seconds",
    0,
    3600,
    "with `format: jsonl`: how long a message waits for others; it stays unacknowledged until it is written",
)
.default("10");

/// Maximum number of messages that are written at once.
const MAX_MESSAGES: usize = 10_000;

pub(super) struct Collector {
    name: Template,
    pub(super) batching: Batching,
    pub(super) is_gzipped: bool,
    /// Whether no message may overtake one that is rejected.
    blocks_at_rejection: bool,
    random: Random,
}

impl Collector {
    /// Reads a binding's settings, in which the field `name_field` holds the template `name`. Returns `None` if each
    /// message is stored by itself.
    pub(super) fn read(
        settings: &Settings,
        name_field: &str,
        name: Option<&Template>,
    ) -> Result<Option<Self>, Failure> {
        let values = &settings.values;
        if values.text(FORMAT.name) != "jsonl" {
            return match [COMPRESSION, MAX_BYTES, MAX_AGE].iter().find(|field| values.has(field.name)) {
                Some(field) => Err(Failure::permanent(format_args!("`{}` needs `format: jsonl`", field.name))),
                None => Ok(None),
            };
        }
        let name = name.ok_or_else(|| Failure::permanent(format_args!("`format: jsonl` needs `{name_field}`")))?;
        if let Some(unique) = name.parts().find(|part| matches!(part, MessagePart::Id | MessagePart::Sequence)) {
            return Err(Failure::permanent(format_args!(
                "with `format: jsonl`, remove `{{{unique}}}` from `{name_field}`: only messages with the same name are \
                 collected, and a unique suffix is added"
            )));
        }
        let max_bytes = values.count(MAX_BYTES.name);
        let max_age = values.seconds(MAX_AGE.name);
        let batching = Batching { max_messages: MAX_MESSAGES, max_bytes, max_age };
        let is_gzipped = values.has(COMPRESSION.name) && values.text(COMPRESSION.name) == "gzip";
        let blocks_at_rejection = settings.on_error == OnError::Block;

        Ok(Some(Self { name: name.clone(), batching, is_gzipped, blocks_at_rejection, random: Random::from_system() }))
    }

    /// Stores the messages with one call of `store` for each name, and returns the result of each message that was
    /// tried. The lines of one name succeed or fail together, so they stay in order and are not written again.
    pub(super) async fn write<F>(
        &self,
        requests: &[Request],
        store: impl Fn(String, Bytes) -> F,
    ) -> Vec<Result<Response, Failure>>
    where
        F: Future<Output = Result<(), Failure>>,
    {
        let names = self.names(requests);
        let mut contents: BTreeMap<String, Vec<u8>> = BTreeMap::new();
        for (name, request) in names.iter().zip(requests) {
            if let Ok(name) = name {
                super::push_json_line(contents.entry(name.clone()).or_default(), &request.data);
            }
        }

        // The engine abandons a call that takes too long, and would then repeat the files that are already written.
        let deadline = tokio::time::Instant::now() + DEFAULT_MAX_DURATION / 2;
        let mut failures: BTreeMap<String, Failure> = BTreeMap::new();
        let mut outage: Option<Failure> = None;
        for name in &names {
            let Ok(name) = name else { continue };
            let Some(content) = contents.remove(name) else { continue };
            if let Some(outage) = &outage {
                failures.insert(name.clone(), outage.clone());
                continue;
            }

            let storing = async {
                let content = if self.is_gzipped { gzip(content).await? } else { content };
                store(self.full_name(name), content.into()).await
            };
            if let Err(failure) = storing.await {
                outage = (failure.class() == FailureClass::Unavailable).then(|| failure.clone());
                failures.insert(name.clone(), failure);
            } else if tokio::time::Instant::now() > deadline {
                outage = Some(Failure::unavailable("the batch has too many files to write in time; use fewer names"));
            }
        }

        let result = |name: String| match failures.get(&name) {
            Some(failure) => Err(failure.clone()),
            None => Ok(Response::ok()),
        };
        names.into_iter().map(|name| name.and_then(result)).collect()
    }

    /// Returns the name of each message that is to be tried, or why the message is rejected.
    fn names(&self, requests: &[Request]) -> Vec<Result<String, Failure>> {
        let mut names = Vec::with_capacity(requests.len());
        for request in requests {
            let name = kubemq_schema::json::parse::<&RawValue>(&request.data)
                .map_err(|error| Failure::permanent(format_args!("the body is not JSON: {error}")))
                .and_then(|_| self.name.render(&request.message, escape_path_segment));
            let is_last = name.is_err() && self.blocks_at_rejection;

            names.push(name);
            if is_last {
                break;
            }
        }
        names
    }

    fn full_name(&self, name: &str) -> String {
        if self.is_gzipped { self.unique(name.strip_suffix(".gz").unwrap_or(name)) + ".gz" } else { self.unique(name) }
    }

    /// Makes a name unique. After a restart a batch may have other members, so it must never replace an earlier one.
    fn unique(&self, name: &str) -> String {
        let suffix = format!("{}-{:016x}", Clock::real().wall().0 / 1_000_000, self.random.u64());
        let start = name.rfind('/').map_or(0, |slash| slash + 1);
        match name[start..].rfind('.').filter(|dot| *dot > 0) {
            _ if start == name.len() => format!("{name}{suffix}.jsonl"),
            Some(dot) => format!("{}-{suffix}{}", &name[..start + dot], &name[start + dot..]),
            None => format!("{name}-{suffix}"),
        }
    }
}

/// Writes one message as a batch of its own.
pub(super) async fn write_one(target: &impl Target, request: Request) -> Result<Response, Failure> {
    let result = target.execute_unordered(&[request]).await.pop();
    result.unwrap_or_else(|| Err(Failure::retryable("the message was not written")))
}

/// Compresses on another thread, because a batch can take seconds.
async fn gzip(content: Vec<u8>) -> Result<Vec<u8>, Failure> {
    let compressing = tokio::task::spawn_blocking(move || {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(&content)?;
        encoder.finish()
    });
    let compressed = compressing.await.unwrap_or_else(|error| Err(error.into()));
    compressed.map_err(|error| Failure::unavailable(format_args!("cannot compress the batch: {error}")))
}
