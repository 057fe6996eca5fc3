//! Restricted users and unusual set-ups of the cloud kinds. No emulator has them, so scripted stand-ins reply with the
//! errors in the providers' SDKs and API references.

mod aliases;
mod delivery;
mod faults;
mod logins;
mod objects;
mod options;

use std::sync::Arc;

use axum::http::{HeaderMap, Method, StatusCode, Uri};
use bytes::Bytes;
use serde_json::json;

use crate::compliance::{Properties, extended};

/// A request to a stand-in.
struct Call {
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
}

impl Call {
    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    fn has_parameter(&self, pair: &str) -> bool {
        self.uri.query().unwrap_or_default().split('&').any(|other| other == pair)
    }
}

/// A status and a body.
type Reply = (u16, String);

async fn listen(router: axum::Router) -> String {
    format!("http://127.0.0.1:{}", crate::clouds::listen(router).await)
}

/// Starts a stand-in, and returns its URL. Every response has the ETag `"e"`.
async fn serve(respond: impl Fn(&Call) -> Reply + Send + Sync + 'static) -> String {
    let respond = Arc::new(respond);
    let handler = move |method: Method, uri: Uri, headers: HeaderMap, body: Bytes| {
        let (status, body) = respond(&Call { method, uri, headers, body });
        std::future::ready((StatusCode::from_u16(status).unwrap(), [("etag", "\"e\"")], body))
    };
    listen(axum::Router::new().fallback(handler)).await
}

fn aws(url: &str, more: &[(&'static str, &str)]) -> Properties {
    let login = [("endpoint", url), ("region", "eu-west-1"), ("aws_key", "own"), ("aws_secret_key", "secret")];
    extended(extended(Vec::new(), &login), more)
}

/// An endpoint outside Google gets no token, so none is fetched.
fn google(url: &str) -> Properties {
    extended(Vec::new(), &[("endpoint", url), ("project_id", "shop")])
}

fn azure(url: &str) -> Properties {
    extended(Vec::new(), &[("endpoint", url), ("storage_account", "shop"), ("storage_access_key", "a2V5")])
}

fn ok(body: &str) -> Reply {
    (200, body.to_owned())
}

fn aws_error(status: u16, code: &str, message: &str) -> Reply {
    (status, json!({"__type": code, "message": message}).to_string())
}

fn xml_error(status: u16, code: &str) -> Reply {
    (status, format!("<Error><Code>{code}</Code><Message>why</Message></Error>"))
}

fn google_error(status: u16, reason: &str, message: &str) -> Reply {
    (status, json!({"error": {"message": message, "errors": [{"reason": reason}]}}).to_string())
}
