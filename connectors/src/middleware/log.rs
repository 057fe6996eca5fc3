//! Optional request logging: `error` logs failed requests, `info` logs all, and `debug` adds their contents. Values
//! whose names look like secrets are masked.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::secret;
use crate::{Failure, Field, Request, Response, Values};

/// The logging settings.
pub const FIELDS: &[Field] =
    &[Field::choice("log_level", &["debug", "info", "error"], "which requests are logged; by default none")];

/// Maximum number of payload bytes that are logged.
const MAX_LOGGED_BYTES: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    None,
    Error,
    Info,
    Debug,
}

pub(super) struct Log {
    binding: Arc<str>,
    level: Level,
}

/// The parts of a request that are logged when it finishes.
pub(super) struct RequestSummary {
    metadata: BTreeMap<String, String>,
    data: Option<String>,
}

impl Log {
    pub(super) fn new(binding: &Arc<str>, properties: &Values) -> Self {
        let level = match properties.text("log_level") {
            "debug" => Level::Debug,
            "info" => Level::Info,
            "error" => Level::Error,
            _ => Level::None,
        };
        Self { binding: Arc::clone(binding), level }
    }

    /// Returns the summary to log for a request, or `None` if logging is off.
    pub(super) fn summarize(&self, request: &Request) -> Option<RequestSummary> {
        (self.level > Level::None).then(|| RequestSummary {
            metadata: secret::masked(&request.metadata),
            data: (self.level == Level::Debug).then(|| excerpt(&request.data)),
        })
    }

    pub(super) fn write(&self, summary: &RequestSummary, result: Result<&Response, &Failure>) {
        let binding = &*self.binding;
        let request = &summary.metadata;
        match result {
            Err(error) => {
                tracing::error!(
                    binding,
                    ?request,
                    data = summary.data,
                    error = %error.one_line(),
                    "error processing request"
                )
            }
            Ok(response) if self.level >= Level::Info => {
                let response_data =
                    (self.level == Level::Debug).then(|| response.data.as_deref().map(excerpt)).flatten();
                let response = secret::masked(&response.metadata);
                tracing::info!(
                    binding,
                    ?request,
                    data = summary.data,
                    ?response,
                    response_data,
                    "successful processing request"
                );
            }
            Ok(_) => {}
        }
    }
}

fn excerpt(data: &[u8]) -> String {
    let mut text = String::from_utf8_lossy(&data[..data.len().min(MAX_LOGGED_BYTES)]).into_owned();
    if data.len() > MAX_LOGGED_BYTES {
        text.push('…');
    }
    text
}
