//! A client for the JSON APIs of Google Cloud.

use bytes::Bytes;
use kubemq_connectors::{Failure, Values};
use reqwest::header::AUTHORIZATION;
use reqwest::{Method, StatusCode};
use serde_json::Value;

use super::Access;
use crate::cloud::{self, Reply};
use crate::http;
use crate::messaging::destination::ChosenBy;

/// Maximum number of calls for one listing, query or copy.
pub(crate) const MAX_PAGES: usize = 1000;

pub(crate) struct Client {
    pub(crate) http: reqwest::Client,
    pub(crate) access: Access,
}

impl Client {
    pub(crate) fn new(service: &str, values: &Values) -> Result<Self, Failure> {
        let http = http::build(http::client(values.seconds(cloud::TIMEOUT.name)))?;
        Ok(Self { http, access: Access::read(service, values)? })
    }

    /// Authorizes and sends a request, and returns the response if it is a success.
    pub(crate) async fn send(&self, mut request: reqwest::Request, chosen_by: ChosenBy) -> Result<Reply, Failure> {
        request.headers_mut().extend(self.access.authorization().await?.map(|value| (AUTHORIZATION, value)));
        let reply = cloud::send(&self.http, request).await?;
        if reply.status.is_success() { Ok(reply) } else { Err(failure(&reply, chosen_by)) }
    }

    /// Makes a call whose body is JSON or empty, and returns the JSON of its response.
    pub(crate) async fn json(
        &self,
        method: Method,
        path: &[&str],
        query: &[(&str, &str)],
        body: String,
        chosen_by: ChosenBy,
    ) -> Result<Value, Failure> {
        let url = cloud::join(&self.access.endpoint, path, query)?;
        let headers = [("content-type", "application/json")];
        self.send(cloud::request(method, url, &headers, Bytes::from(body))?, chosen_by).await?.json()
    }

    /// Returns the items in the member `list` of all pages.
    pub(crate) async fn list(&self, path: &[&str], list: &str, chosen_by: ChosenBy) -> Result<Vec<Value>, Failure> {
        let mut items = Vec::new();
        let mut token = String::new();
        for _ in 0..MAX_PAGES {
            let page = self.json(Method::GET, path, &[("pageToken", &token)], String::new(), chosen_by).await?;
            items.extend(page[list].as_array().into_iter().flatten().cloned());
            match page["nextPageToken"].as_str().filter(|next| !next.is_empty()) {
                Some(next) => token = next.to_owned(),
                None => return Ok(items),
            }
        }
        Err(cloud::invalid_response("its pages do not end"))
    }
}

fn failure(reply: &Reply, chosen_by: ChosenBy) -> Failure {
    let document = reply.json().unwrap_or_default();
    let body = String::from_utf8_lossy(&reply.body);
    let message = cloud::excerpt(document["error"]["message"].as_str().unwrap_or(&body));
    let text = format!("the service responded with {}: {message}", reply.status);
    let reason = document["error"]["errors"][0]["reason"].as_str().unwrap_or_default();
    // These mistakes are in the text of a query. Others can come from its parameters.
    let is_in_query =
        ["Syntax error", "Unrecognized name", "Function not found"].iter().any(|it| message.starts_with(it));
    let failure = match (reply.status, reason) {
        // BigQuery reports throttling with status 403 or 400.
        (_, "rateLimitExceeded" | "quotaExceeded" | "jobRateLimitExceeded" | "backendError" | "jobBackendError")
        | (_, "accessNotConfigured" | "billingNotEnabled" | "tableUnavailable") => Failure::unavailable(text),
        (_, "internalError" | "jobInternalError" | "stopped" | "timeout") => Failure::ambiguous(text),
        (_, "invalidQuery") if is_in_query && chosen_by == ChosenBy::Binding => Failure::unavailable(text),
        (StatusCode::BAD_REQUEST, "invalid" | "invalidQuery") | (_, "responseTooLarge") => Failure::permanent(text),
        (StatusCode::FORBIDDEN | StatusCode::NOT_FOUND, _) => chosen_by.failure(text),
        (status, _) => cloud::unknown_error(status, text),
    };
    http::with_retry_after(failure, &reply.headers)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use kubemq_connectors::FailureClass::{Permanent, Retryable, Unavailable};

    #[test]
    fn errors_are_classified() {
        for (status, reason, message, expected) in [
            (400, "invalid", "", [Permanent, Permanent]),
            (400, "invalidQuery", "Bad int64 value", [Permanent, Permanent]),
            (400, "invalidQuery", "Syntax error: at [1:1]", [Permanent, Unavailable]),
            (400, "userProjectMissing", "", [Retryable, Retryable]),
            (401, "authError", "", [Unavailable, Unavailable]),
            (403, "forbidden", "", [Retryable, Unavailable]),
            (403, "quotaExceeded", "", [Unavailable, Unavailable]),
            (404, "notFound", "", [Retryable, Unavailable]),
            (429, "rateLimitExceeded", "", [Unavailable, Unavailable]),
            (503, "backendError", "", [Unavailable, Unavailable]),
        ] {
            let body = json!({"error": {"message": message, "errors": [{"reason": reason}]}}).to_string().into();
            let reply = Reply { status: StatusCode::from_u16(status).unwrap(), headers: Default::default(), body };
            assert_eq!(
                [ChosenBy::Message, ChosenBy::Binding].map(|by| failure(&reply, by).class()),
                expected,
                "{reason}"
            );
        }
    }
}
