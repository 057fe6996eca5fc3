//! A client for WebHDFS, the HTTP interface of NameNodes, HttpFS and Knox.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use kubemq_connectors::{Failure, Values};
use reqwest::{Method, StatusCode, Url};
use serde_json::Value;

use crate::chosen_by::ChosenBy;
use crate::cloud::{self, Reply};
use crate::http;
use crate::messaging::{stream, tls};

pub(super) struct Client {
    http: reqwest::Client,
    name_nodes: Vec<Url>,
    /// The index of the NameNode that was active last.
    active: AtomicUsize,
    /// The query parameter that identifies the user.
    login: (&'static str, String),
    chosen_by: ChosenBy,
}

/// An absolute path without `.`, `..` or empty segments.
pub(super) struct Path(Vec<String>);

impl Path {
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        let segments: Vec<String> = text.split('/').filter(|segment| !segment.is_empty()).map(str::to_owned).collect();
        if segments.iter().any(|segment| matches!(segment.as_str(), "." | "..") || segment.contains(':')) {
            return Err(Failure::permanent("a path in HDFS cannot contain `:`, or `.` or `..` between slashes"));
        }
        Ok(Self(segments))
    }

    pub(super) fn root() -> Self {
        Self(Vec::new())
    }

    pub(super) fn name(&self) -> &str {
        self.0.last().map_or("/", String::as_str)
    }

    /// Returns the path of another file in the same folder.
    pub(super) fn sibling(&self, name: String) -> Self {
        Self(self.0.iter().take(self.0.len().saturating_sub(1)).cloned().chain([name]).collect())
    }
}

impl std::fmt::Display for Path {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "/{}", self.0.join("/"))
    }
}

impl Client {
    /// `chosen_by` says whether the binding or each request names the operation.
    pub(super) fn new(values: &Values, chosen_by: ChosenBy) -> Result<Self, Failure> {
        let name_nodes = values.list("address").into_iter().map(|address| base_url(address, values.text("http_port")));
        let name_nodes: Vec<Url> = name_nodes.collect::<Result<_, _>>()?;
        if name_nodes.is_empty() {
            return Err(Failure::permanent("`address` is empty"));
        }
        let has_certificate = values.has(tls::CA_CERT.name) || values.has(tls::CLIENT_CERTIFICATE.name);
        if has_certificate && name_nodes.iter().any(|url| url.scheme() != "https") {
            return Err(Failure::permanent(
                "`ca_cert` or `client_certificate` is set, but `address` has a NameNode without TLS; write \
                 `https://HOST:PORT`, or remove that setting",
            ));
        }

        // A NameNode redirects to DataNodes, which get the content and the login.
        let mut client = http::client(values.seconds(cloud::TIMEOUT.name)).https_only(has_certificate);
        if name_nodes.iter().any(|url| url.scheme() == "https") {
            client = client.tls_backend_preconfigured(tls::config(values)?);
        }
        let login = match (values.optional("delegation_token"), values.optional("user")) {
            (Some(token), _) => ("delegation", token.to_owned()),
            (None, Some(user)) => ("user.name", user.to_owned()),
            (None, None) => return Err(Failure::permanent("set `user` or `delegation_token`")),
        };
        Ok(Self { http: http::build(client)?, name_nodes, active: AtomicUsize::new(0), login, chosen_by })
    }

    /// Runs an operation on the active NameNode, and follows its redirect to a DataNode, which alone gets `content`.
    pub(super) async fn call(
        &self,
        method: Method,
        path: &Path,
        query: &[(&str, &str)],
        content: Option<Bytes>,
    ) -> Result<Reply, Failure> {
        let (url, mut reply) = self.ask_active(&method, path, query).await?;
        if reply.status == StatusCode::TEMPORARY_REDIRECT {
            let location = reply.header("location").and_then(|location| url.join(location).ok());
            let location =
                location.filter(|location| location.scheme() == "https" || location.scheme() == url.scheme());
            let location = location.ok_or_else(|| cloud::invalid_response("its redirect is invalid, or leaves TLS"))?;
            // HttpFS insists on this type.
            let request = cloud::request(
                method,
                location,
                &[("content-type", "application/octet-stream")],
                content.unwrap_or_default(),
            )?;
            reply = cloud::send(&self.http, request).await.map_err(|failure| failure.with_context("the DataNode"))?;
        } else if content.is_some() && reply.status.is_success() {
            return Err(cloud::invalid_response("it does not redirect to a DataNode"));
        }
        if reply.status.is_success() { Ok(reply) } else { Err(failure(&reply, self.chosen_by)) }
    }

    async fn ask_active(&self, method: &Method, path: &Path, query: &[(&str, &str)]) -> Result<(Url, Reply), Failure> {
        let first = self.active.load(Ordering::Relaxed);
        let count = self.name_nodes.len();
        let segments: Vec<&str> = ["webhdfs", "v1"].into_iter().chain(path.0.iter().map(String::as_str)).collect();
        let query = [query, &[(self.login.0, self.login.1.as_str())]].concat();
        let mut errors = Vec::new();
        for index in (first..count).chain(0..first) {
            let mut url = cloud::join(&self.name_nodes[index], &segments, &query)?;
            if path.0.is_empty() {
                url.set_path(&format!("{}/", url.path()));
            }
            match cloud::send(&self.http, cloud::request(method.clone(), url.clone(), &[], Bytes::new())?).await {
                Ok(reply) if exception(&reply).is_some_and(|(name, _)| name == "StandbyException") => {
                    errors.push(failure(&reply, self.chosen_by).to_string());
                }
                Ok(reply) => {
                    self.active.store(index, Ordering::Relaxed);
                    return Ok((url, reply));
                }
                Err(failure) if failure.class() != kubemq_connectors::FailureClass::Unavailable => return Err(failure),
                // The operation may have taken effect, so only a retry goes to the next NameNode.
                Err(failure) if failure.is_ambiguous() => {
                    self.active.store((index + 1) % count, Ordering::Relaxed);
                    return Err(failure);
                }
                Err(failure) => errors.push(failure.to_string()),
            }
        }
        Err(Failure::unavailable(format_args!("no NameNode is active at its HTTP port: {}", errors.join("; "))))
    }
}

/// KubeMQ's `address` names the RPC port, which does not serve WebHDFS.
fn base_url(address: &str, http_port: &str) -> Result<Url, Failure> {
    let address = address.strip_prefix("hdfs://").unwrap_or(address).trim_end_matches('/');
    if address.contains("://") {
        return cloud::parse_url("address", address.trim_end_matches("/webhdfs/v1"));
    }
    let (host, _) = stream::address(address, 0)?;
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    cloud::parse_url("address", &format!("http://{host}:{http_port}"))
}

/// Returns the name and message of the exception that a response reports.
fn exception(reply: &Reply) -> Option<(String, String)> {
    let error = Some(&reply.body).filter(|_| !reply.status.is_success())?;
    let error = &serde_json::from_slice::<Value>(error).ok()?["RemoteException"];
    let message = error["message"].as_str().and_then(|message| message.lines().next()).unwrap_or_default();
    Some((error["exception"].as_str()?.to_owned(), cloud::excerpt(message)))
}

fn failure(reply: &Reply, chosen_by: ChosenBy) -> Failure {
    let Some((name, message)) = exception(reply) else {
        let text =
            format!("the response with status {} is not from WebHDFS; check `address` and the login", reply.status);
        return match reply.status.as_u16() {
            413 | 414 | 431 => Failure::permanent(format_args!("the path or the file is too long ({})", reply.status)),
            500.. => Failure::unavailable(text),
            _ => Failure::setup(text),
        };
    };
    let text = format!("{name}: {message}");
    match (name.as_str(), chosen_by) {
        ("InvalidPathException" | "PathComponentTooLongException", _) => Failure::permanent(text),
        ("InvalidToken" | "SecurityException", _) => {
            Failure::setup(text).with_advice("check `user` or `delegation_token`")
        }
        (
            "DSQuotaExceededException"
            | "NSQuotaExceededException"
            | "QuotaByStorageTypeExceededException"
            | "RetriableException"
            | "SafeModeException"
            | "StandbyException",
            _,
        ) => Failure::unavailable(text),
        // Another client holds the lease of the file.
        ("AlreadyBeingCreatedException" | "RecoveryInProgressException", _) => Failure::unavailable(text),
        ("FileAlreadyExistsException", ChosenBy::Message) => Failure::retryable(text),
        (
            "AccessControlException"
            | "FileNotFoundException"
            | "IllegalArgumentException"
            | "ParentNotDirectoryException"
            | "PathIsNotEmptyDirectoryException",
            ChosenBy::Message,
        ) => Failure::retryable(text),
        // In a binding those may concern one folder or all. A plain `IOException` may mean that no DataNode is left.
        _ => Failure::ambiguous(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kubemq_connectors::FailureClass::{Permanent, Retryable, Unavailable};

    #[test]
    fn rpc_address_leads_to_the_http_port() {
        for (address, expected) in [
            ("name-node:8020", "http://name-node:9870/"),
            ("hdfs://[::1]:9000/", "http://[::1]:9870/"),
            ("https://knox:8443/gateway/default/webhdfs/v1", "https://knox:8443/gateway/default"),
        ] {
            assert_eq!(base_url(address, "9870").unwrap().as_str(), expected);
        }
    }

    #[test]
    fn errors_are_classified() {
        for (name, expected) in [
            ("PathComponentTooLongException", [Permanent; 2]),
            ("FileNotFoundException", [Retryable, Unavailable]),
            ("AccessControlException", [Retryable, Unavailable]),
            ("SafeModeException", [Unavailable; 2]),
            ("DSQuotaExceededException", [Unavailable; 2]),
            ("IOException", [Unavailable; 2]),
        ] {
            let body = format!(r#"{{"RemoteException":{{"exception":"{name}"}}}}"#).into();
            let reply = Reply { status: StatusCode::FORBIDDEN, headers: Default::default(), body };
            assert_eq!(
                [ChosenBy::Message, ChosenBy::Binding].map(|by| failure(&reply, by).class()),
                expected,
                "{name}"
            );
        }
    }
}
