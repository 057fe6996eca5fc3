//! Calls HTTP services: the one configured in the binding, or one that the sender names.

mod auth;
mod hosts;
mod redact;
mod redirects;
pub(super) mod statuses;

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt as _;
use kubemq_connectors::content::Content;
use kubemq_connectors::template::Template;
use kubemq_connectors::{
    Failure, Field, InputFormat, KindInfo, Message, Operation, Request, Response, Settings, Target, TargetKind, Values,
    WaitScope,
};
use reqwest::header::{AUTHORIZATION, HeaderMap};
use reqwest::{Certificate, Client, Identity, Method, Proxy, StatusCode, Url};

use self::auth::Auth;
use self::hosts::{Destination, Hosts};
use self::redirects::{MAX_REDIRECTS, Purpose};
use self::statuses::Statuses;
use crate::http;
use crate::http::Reply;

/// The `http` target.
pub const KIND: TargetKind = TargetKind {
    about: KindInfo {
        name: "http",
        about: "Calls HTTP services.",
        fields: FIELDS,
        tested_with: "the test suite's HTTP server",
        notes: "With `url`, each message is sent to that URL unchanged, and is acknowledged after a 2xx \
             response. Without `url`, the sender names the service in a request and finds the status in the \
             response's `code`. The section \"HTTP statuses\" of the bindings manual has the outcome of each status. \
             A call that times out is canceled by closing its connection or resetting its HTTP/2 stream, but the \
             service may finish it anyway. It is retried like any interrupted call, so add `Idempotency-Key: \
             {message_id}` to the headers if the service supports it.",
        example: "url: http://localhost:8000/customers/{tags.customer}/orders\n\
                  default_headers: '{\"Idempotency-Key\": \"{message_id}\"}'",
        ..KindInfo::DEFAULTS
    },
    operations: OPERATIONS,
    connect: |settings| async move { Ok(Box::new(Http::new(&settings)?) as Box<dyn Target>) }.boxed(),
};

const METHODS: &[&str] = &["post", "get", "put", "patch", "delete", "head", "options"];

const FIELDS: &[Field] = &[
    Field::text(
        "url",
        "the URL that each message is sent to, with placeholders such as `{body.id}`; if unset, each request names \
         its URL",
    )
    .secret()
    .example("http://localhost:8000/orders"),
    hosts::ALLOWED_HOSTS,
    Field::choice("method", METHODS, "the HTTP method for sending messages to `url`").default("post"),
    Field::map("default_headers", "headers for every call; with `url` they may contain placeholders")
        .aliases(&["headers"])
        .secret(),
    Field::choice(
        "auth_type",
        &["no_auth", "no-auth", "basic", "auth_token", "oauth2"],
        "how to authenticate to the service",
    )
    .default("no_auth"),
    Field::text("username", "the user name for `auth_type: basic`"),
    Field::text("password", "the password for `auth_type: basic`").secret(),
    Field::text("token", "the token for `auth_type: auth_token`, sent as `Authorization: Bearer`").secret(),
    Field::text("token_url", "the token endpoint for `auth_type: oauth2`, which uses the client credentials grant")
        .secret(),
    Field::text("client_id", "the client id for `auth_type: oauth2`"),
    Field::text("client_secret", "the client secret for `auth_type: oauth2`").secret(),
    Field::list("scopes", "the scopes to request for `auth_type: oauth2`"),
    Field::map("token_parameters", "further parameters for the token endpoint, such as `audience`").secret(),
    Field::choice("client_auth", &["header", "body"], "how the client id and secret are sent to the token endpoint")
        .default("header"),
    Field::text("proxy", "the URL of a proxy for all calls").secret(),
    Field::text(
        "root_certificate",
        "a CA certificate to trust in addition to the system's, in PEM; with it, a URL needs https:// unless \
         `allowed_hosts` lists it",
    ),
    Field::text("client_public_key", "the client certificate to present to services, in PEM"),
    Field::text("client_private_key", "private key of the client certificate, in PEM").secret(),
    Field::number("timeout_seconds", 1, 3600, "call timeout in seconds").default("30"),
    Field::number("max_answer_bytes", 1, 104_857_600, "maximum size of a response body that is read")
        .default("16777216"),
    Field::choice(
        "retry_after",
        &["message", "key", "all"],
        "which messages wait after a response with `Retry-After`; if unset, those to the same host",
    ),
    statuses::SUCCESS,
    statuses::RETRYABLE,
    statuses::PERMANENT,
];

const CALL: &[Field] = &[
    Field::text("url", "the full URL").required().example("http://localhost:8000/orders"),
    Field::map("headers", "headers, which override the binding's"),
];

const OPERATIONS: &[Operation] = &[
    Operation { name: "post", about: "POST with `data` as the body", fields: CALL },
    Operation { name: "get", about: "GET", fields: CALL },
    Operation { name: "put", about: "PUT with `data` as the body", fields: CALL },
    Operation { name: "patch", about: "PATCH with `data` as the body", fields: CALL },
    Operation { name: "delete", about: "DELETE with `data` as the body", fields: CALL },
    Operation { name: "head", about: "HEAD", fields: CALL },
    Operation { name: "options", about: "OPTIONS", fields: CALL },
];

struct Http {
    client: Client,
    headers: BTreeMap<String, String>,
    auth: Auth,
    hosts: Hosts,
    max_response_bytes: usize,
    statuses: Statuses,
    /// What a `Retry-After` covers, unless that depends on the host of each call.
    wait_scope: Option<WaitScope>,
    /// The call to make for each message; `None` if each request specifies its call.
    call: Option<CallTemplate>,
}

/// The call that a binding makes for each message.
struct CallTemplate {
    method: Method,
    url: Template,
    headers: Vec<(String, Template)>,
}

impl Http {
    fn new(settings: &Settings) -> Result<Self, Failure> {
        let values = &settings.values;
        let call = values.optional("url").map(|url| CallTemplate::read(url, values)).transpose()?;
        let headers = if call.is_some() { BTreeMap::new() } else { values.map("default_headers") };
        let destination = match &call {
            Some(call) => call.destination()?,
            None => Destination::Request,
        };
        let wait_scope = match values.optional("retry_after") {
            Some("message") => Some(WaitScope::Message),
            Some("key") => Some(WaitScope::Key),
            Some(_) => Some(WaitScope::Queue),
            None => matches!(destination, Destination::Fixed(_)).then_some(WaitScope::Binding),
        };

        Ok(Self {
            client: client(values)?,
            headers,
            hosts: Hosts::read(values, destination)?,
            auth: Auth::read(values)?,
            max_response_bytes: values.count("max_answer_bytes"),
            statuses: Statuses::read(values)?,
            wait_scope,
            call,
        })
    }

    /// Returns the scheme, the host and the port that a request goes to.
    fn origin(&self, request: &Request) -> Result<String, Failure> {
        let url = match &self.call {
            Some(call) => parse_url(&call.url.render(&request.message, http::percent_encode)?)?,
            None => parse_url(request.operation(OPERATIONS, &[])?.1.text("url"))?,
        };
        Ok(url.origin().ascii_serialization())
    }

    async fn call(
        &self,
        method: Method,
        url: &str,
        headers: &BTreeMap<String, String>,
        request: &Request,
    ) -> Result<Reply, Failure> {
        let url = parse_url(url)?;
        self.hosts.check(&url)?;

        let mut sent = HeaderMap::new();
        if has_body(&method) {
            http::add(&mut sent, Content::of(&request.message, &request.data).headers())?;
        }
        let pairs = self.headers.iter().chain(headers).map(|(name, value)| (name.as_str(), value.as_str()));
        http::add(&mut sent, pairs)?;
        let data = if has_body(&method) { request.data.clone() } else { Bytes::new() };
        http::set_content_type(&mut sent, &data);
        let mut may_renew = !sent.contains_key(AUTHORIZATION);
        loop {
            let authorization = self.auth.header(&self.client).await?;
            let mut all = sent.clone();
            if let Some(authorization) = &authorization {
                all.entry(AUTHORIZATION).or_insert_with(|| authorization.clone());
            }
            let response = self.send_following_redirects(method.clone(), url.clone(), all, &data).await?;
            // A token may be revoked before it expires.
            if may_renew
                && response.status() == StatusCode::UNAUTHORIZED
                && self.auth.discard(authorization.as_ref()).await
            {
                may_renew = false;
                continue;
            }
            let mut reply = Reply::read(response, self.max_response_bytes).await?;
            if !reply.status.is_success() || self.statuses.check(&reply, false).is_err() {
                let configured = self.call.as_ref().map_or(&self.headers, |_| headers).values().map(String::as_str);
                let credentials = configured.chain(authorization.as_ref().and_then(|value| value.to_str().ok()));
                let url = self.call.as_ref().map(|_| &url);
                reply.body = reply.body.map(|body| redact::without_secrets(body, url, credentials));
            }
            return Ok(reply);
        }
    }

    /// Makes a call, and follows the redirects that are safe.
    async fn send_following_redirects(
        &self,
        method: Method,
        mut url: Url,
        mut headers: HeaderMap,
        body: &Bytes,
    ) -> Result<reqwest::Response, Failure> {
        let purpose = match &self.call {
            _ if has_body(&method) => Purpose::Send,
            Some(_) => Purpose::Notify,
            None => Purpose::Fetch,
        };

        for _ in 0..=MAX_REDIRECTS {
            let call = http::request(&self.client, method.clone(), url.clone(), headers.clone(), body.clone());
            let response = call.send().await.map_err(http::transport_failure)?;
            let Some(next) = redirects::next_url(purpose, &url, response.status(), response.headers()) else {
                return Ok(response);
            };

            // The service chose this host, so the message may not be at fault.
            self.hosts
                .check(&next)
                .map_err(|failure| Failure::ambiguous(failure).with_context("cannot follow a redirect"))?;
            if next.origin() != url.origin() {
                // Any other header may be a secret meant only for the first service.
                headers = headers
                    .into_iter()
                    .filter_map(|(name, value)| Some((name?, value)))
                    .filter(|(name, _)| hosts::is_public_header(name.as_str()))
                    .collect();
            }
            url = next;
        }
        Err(Failure::ambiguous(format_args!("the service redirected the call more than {MAX_REDIRECTS} times")))
    }
}

#[async_trait]
impl Target for Http {
    fn input_format(&self) -> InputFormat {
        if self.call.is_some() { InputFormat::Messages } else { InputFormat::Requests }
    }

    async fn execute(&self, request: Request) -> Result<Response, Failure> {
        let sender_reads_response = self.call.is_none() && request.message.is_awaited;
        let response = match &self.call {
            Some(call) => {
                let (url, headers) = call.render(&request.message)?;
                self.call(call.method.clone(), &url, &headers, &request).await?
            }
            None => {
                let (method, values) = request.operation(OPERATIONS, &[])?;
                self.call(parse_method(method), values.text("url"), &values.map("headers"), &request).await?
            }
        };
        self.statuses.check(&response, sender_reads_response)?;
        if sender_reads_response && response.body.is_none() {
            return Err(Failure::permanent(format_args!(
                "the response is larger than `max_answer_bytes: {}`",
                self.max_response_bytes
            )));
        }
        Ok(to_response(response))
    }

    fn wait_scope(&self, request: &Request) -> WaitScope {
        // A request without a valid URL fails before any call.
        self.wait_scope.clone().unwrap_or_else(|| self.origin(request).map_or(WaitScope::Message, WaitScope::Host))
    }

    async fn probe(&self) -> Result<(), Failure> {
        let Some(Destination::Fixed(service)) = self.call.as_ref().map(CallTemplate::destination).transpose()? else {
            return Ok(());
        };
        // Any response shows that the service is up.
        self.client.head(service).send().await.map(drop).map_err(http::transport_failure)
    }
}

impl CallTemplate {
    fn read(url: &str, values: &Values) -> Result<Self, Failure> {
        if !["http://", "https://"].iter().any(|scheme| url.starts_with(scheme)) {
            return Err(Failure::permanent("`url` must start with http:// or https://"));
        }
        let headers = values.map("default_headers").into_iter().map(|(name, value)| {
            let value = Template::parse_secret(&value)
                .map_err(|failure| failure.with_context(format_args!("the header `{name}`")))?;
            Ok((name, value))
        });
        Ok(Self {
            method: parse_method(values.text("method")),
            url: Template::parse_secret(url).map_err(|failure| failure.with_context("`url`"))?,
            headers: headers.collect::<Result<_, Failure>>()?,
        })
    }

    /// Returns the URL and the headers for a message.
    fn render(&self, message: &Message) -> Result<(String, BTreeMap<String, String>), Failure> {
        let url = self.url.render(message, escape)?;
        // An empty, `.` or `..` segment would make the path refer to another resource.
        let path = url.split(['?', '#']).next().unwrap_or_default();
        if path.contains(EMPTY_MARKER) || path.split('/').any(|name| matches!(name, "." | "..")) {
            return Err(Failure::permanent(
                "a placeholder's value is empty, `.` or `..`, which is not allowed in a URL path",
            ));
        }
        let url = url.replace(EMPTY_MARKER, "");
        let headers =
            self.headers.iter().map(|(name, value)| Ok((name.clone(), value.render(message, str::to_owned)?)));
        Ok((url, headers.collect::<Result<_, Failure>>()?))
    }

    /// Returns the service's root URL, unless a placeholder selects the host.
    fn destination(&self) -> Result<Destination, Failure> {
        let prefix = self.url.prefix();
        let has_whole_host = prefix.split_once("://").is_some_and(|(_, rest)| rest.contains(['/', '?']));
        if self.url.parts().next().is_some() && !has_whole_host {
            return Ok(Destination::Placeholder);
        }

        let mut url = parse_url(prefix)?;
        url.set_path("/");
        url.set_query(None);
        Ok(Destination::Fixed(url))
    }
}

fn to_response(reply: Reply) -> Response {
    let mut headers: BTreeMap<String, String> = BTreeMap::new();
    for (name, value) in &reply.headers {
        let value = String::from_utf8_lossy(value.as_bytes());
        let all = headers.entry(http::canonical_name(name)).or_default();
        if !all.is_empty() {
            all.push(',');
        }
        all.push_str(&value);
    }
    let response = match reply.body {
        Some(body) => Response::with_data(body),
        None => Response::done().with_metadata("truncated", true),
    };
    response
        .with_metadata("code", reply.status.as_u16())
        .with_metadata("status", reply.status)
        .with_metadata("headers", serde_json::json!(headers))
}

/// Marks an empty placeholder value until its position in the URL is known. No URL contains this character.
const EMPTY_MARKER: char = '\0';

fn escape(part: &str) -> String {
    if part.is_empty() { EMPTY_MARKER.into() } else { http::percent_encode(part) }
}

fn parse_method(name: &str) -> Method {
    // The name was validated against the list above.
    Method::from_bytes(name.to_ascii_uppercase().as_bytes()).unwrap_or(Method::POST)
}

fn has_body(method: &Method) -> bool {
    !matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS)
}

fn parse_url(text: &str) -> Result<Url, Failure> {
    let url =
        Url::parse(text).map_err(|error| Failure::permanent(format_args!("`url` is not a valid URL: {error}")))?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err(Failure::permanent(format_args!(
            "`url` starts with {}: instead of http:// or https://",
            url.scheme()
        )));
    }
    Ok(url)
}

fn client(values: &Values) -> Result<Client, Failure> {
    let invalid = |field: &'static str| {
        move |error: reqwest::Error| {
            Failure::permanent(format_args!("`{field}`: {}", kubemq_runtime::chain(&error.without_url())))
        }
    };
    let mut builder = http::client(values.seconds("timeout_seconds"));
    if let Some(proxy) = values.optional("proxy") {
        builder = builder.proxy(Proxy::all(proxy).map_err(invalid("proxy"))?);
    }
    if let Some(ca_cert) = values.optional("root_certificate") {
        let ca_certificates = Certificate::from_pem_bundle(ca_cert.as_bytes()).map_err(invalid("root_certificate"))?;
        if ca_certificates.is_empty() {
            return Err(Failure::permanent("`root_certificate` does not contain a PEM certificate"));
        }
        builder = builder.tls_certs_merge(ca_certificates);
    }
    match (values.optional("client_public_key"), values.optional("client_private_key")) {
        (Some(certificate), Some(key)) => {
            let both = format!("{key}\n{certificate}");
            builder = builder.identity(Identity::from_pem(both.as_bytes()).map_err(invalid("client_public_key"))?);
        }
        (None, None) => {}
        _ => {
            return Err(Failure::permanent("`client_public_key` and `client_private_key` must be set together"));
        }
    }
    http::build(builder)
}

#[cfg(test)]
mod tests {
    use super::parse_url;

    #[test]
    fn international_host_names_become_punycode() {
        for (name, expected) in [
            ("BÜCHER.example", "xn--bcher-kva.example"),
            ("bu\u{308}cher.example", "xn--bcher-kva.example"),
            ("faß.example", "xn--fa-hia.example"),
            ("例え。テスト", "xn--r8jz45g.xn--zckzah"),
        ] {
            assert_eq!(parse_url(&format!("https://{name}/hook")).unwrap().host_str(), Some(expected));
        }
    }
}
