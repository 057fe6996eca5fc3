//! The `http` source, called by test clients.

use std::time::Duration;

use kubemq_connectors::Failure;
use reqwest::{Client, Method, Response};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::kinds::{Channel, source};
use crate::servers::free_port;

/// A running `http` source.
struct Binding {
    base_url: String,
    channel: Channel,
    stop: CancellationToken,
    task: JoinHandle<Result<(), Failure>>,
}

impl Binding {
    async fn start(port: u16, settings: &[(&str, &str)]) -> Self {
        let listen = format!("127.0.0.1:{port}");
        let settings: Vec<_> = [("listen", listen.as_str()), ("access_log", "false")]
            .into_iter()
            .chain(settings.iter().copied())
            .collect();
        let mut source = source("http", &settings).await.unwrap();
        let channel = Channel::default();
        let stop = CancellationToken::new();
        let sink = channel.sink();
        let token = stop.clone();
        let task = tokio::spawn(async move { source.run(sink, token).await });
        for _ in 0..500 {
            if task.is_finished() || tokio::net::TcpStream::connect(&listen).await.is_ok() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Self { base_url: format!("http://{listen}"), channel, stop, task }
    }

    async fn post(&self, path: &str, headers: &[(&str, &str)], body: &str) -> Response {
        self.send(Method::POST, path, headers, body).await
    }

    async fn send(&self, method: Method, path: &str, headers: &[(&str, &str)], body: &str) -> Response {
        let mut request = client().request(method, format!("{}{path}", self.base_url)).body(body.to_owned());
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.send().await.unwrap()
    }

    async fn shutdown(self) -> Result<(), Failure> {
        self.stop.cancel();
        tokio::time::timeout(Duration::from_secs(20), self.task).await.expect("the source stops in time").unwrap()
    }
}

#[expect(deprecated, reason = "the alternative provider needs a C++ toolchain to build")]
fn client() -> Client {
    rustls::crypto::ring::default_provider().install_default().ok();
    Client::builder().no_proxy().build().unwrap()
}

const ORDERS: [(&str, &str); 2] = [("methods", "post,put"), ("path", "/orders/*")];

fn with(settings: &[(&'static str, &'static str)]) -> Vec<(&'static str, &'static str)> {
    ORDERS.into_iter().chain(settings.iter().copied()).collect()
}

#[tokio::test]
async fn each_request_becomes_a_message() {
    let binding = Binding::start(free_port(), &with(&[("dynamic_mapping", "true")])).await;
    let headers = [("Authorization", "Bearer hidden"), ("Cookie", "a=hidden"), ("X-Request-ID", "r1")];
    let response = binding.post("/orders/new?region=eu", &headers, "\u{0}raw").await;
    assert_eq!((response.status().as_u16(), response.text().await.unwrap().as_str()), (200, ""));
    let items = binding.channel.wait_for(1).await;
    let item = &items[0];
    assert_eq!((item.channel.as_str(), item.data.as_ref()), (".orders.new", &b"\0raw"[..]));
    assert!(item.metadata.starts_with("POST /orders/new?region=eu HTTP/1.1\r\nHost: 127.0.0.1:"), "{}", item.metadata);
    assert!(!format!("{item:?}").contains("hidden"), "{item:?}");
    assert!(
        item.tags.contains(&("x-request-id".into(), "r1".into()))
            && item.tags.contains(&("http.query.region".into(), "eu".into()))
    );

    assert_eq!(binding.post("/other", &[], "").await.status(), 404);
    let other = binding.send(Method::GET, "/orders/1", &[], "").await;
    assert_eq!((other.status().as_u16(), other.headers()["allow"].to_str().unwrap()), (405, "POST, PUT"));
    binding.shutdown().await.unwrap();
}

#[tokio::test]
async fn only_stored_messages_get_a_success_status() {
    let binding = Binding::start(free_port(), &with(&[("response_mode", "receipt")])).await;
    for (failure, status, retry) in [
        (Failure::permanent("no such channel"), 400, None),
        (Failure::retryable("the responder said no"), 502, None),
        (Failure::unavailable("no leader"), 503, Some("1")),
    ] {
        binding.channel.fail_with(Some(failure.clone()));
        let response = binding.post("/orders/1", &[], "x").await;
        assert_eq!(response.status(), status);
        assert_eq!(response.headers().get("retry-after").map(|value| value.to_str().unwrap()), retry);
        assert_eq!(response.text().await.unwrap().trim(), failure.to_string());
    }
    binding.channel.fail_with(None);
    let response = binding.post("/orders/1", &[], "x").await;
    assert_eq!(response.status(), 202);
    let receipt: serde_json::Value = serde_json::from_slice(&response.bytes().await.unwrap()).unwrap();
    assert_eq!(receipt["message_id"].as_str(), binding.channel.items()[0].id.as_deref());
    binding.shutdown().await.unwrap();
}

#[tokio::test]
async fn body_size_and_content_type_are_enforced() {
    let settings = with(&[("body_limit", "10"), ("content_types", "application/json, text/plain")]);
    let binding = Binding::start(free_port(), &settings).await;
    let json = [("Content-Type", "Application/JSON; charset=utf-8")];
    assert_eq!(binding.post("/orders/1", &json, "0123456789").await.status(), 200);
    assert_eq!(binding.post("/orders/1", &json, "0123456789a").await.status(), 413);
    assert_eq!(binding.post("/orders/1", &[("Content-Type", "text/html")], "").await.status(), 415);
    let chunks = futures_util::stream::iter((0..4).map(|_| Ok::<_, std::io::Error>("01234")));
    let streamed = client().post(format!("{}/orders/1", binding.base_url)).header("Content-Type", "text/plain");
    assert_eq!(streamed.body(reqwest::Body::wrap_stream(chunks)).send().await.unwrap().status(), 413);
    assert_eq!(binding.channel.items().len(), 1);
    binding.shutdown().await.unwrap();
}

#[tokio::test]
async fn callers_are_authenticated() {
    let keys = Binding::start(free_port(), &with(&[("auth", "api-key"), ("auth_keys", "one, two")])).await;
    assert_eq!(keys.post("/orders/1", &[("X-Api-Key", "two")], "").await.status(), 200);
    for wrong in [&[][..], &[("X-Api-Key", "three")], &[("X-Api-Key", "")]] {
        let response = keys.post("/orders/1", wrong, "").await;
        assert_eq!(
            (response.status().as_u16(), response.headers()["www-authenticate"].to_str().unwrap()),
            (401, "ApiKey")
        );
    }
    assert!(!format!("{:?}", keys.channel.items()).contains("two"));
    keys.shutdown().await.unwrap();

    let basic = Binding::start(free_port(), &with(&[("auth", "basic"), ("auth_keys", "ann:secret")])).await;
    let login = async |name: &str, password: &str| {
        let request = client().post(format!("{}/orders/1", basic.base_url)).basic_auth(name, Some(password));
        request.send().await.unwrap().status().as_u16()
    };
    assert_eq!(
        (login("ann", "secret").await, login("ann", "Secret").await, login("bob", "secret").await),
        (200, 401, 401)
    );
    basic.shutdown().await.unwrap();

    let signed = Binding::start(free_port(), &with(&[("auth", "hmac"), ("auth_keys", "key")])).await;
    assert_eq!(signed.post("/orders/1", &[("X-Signature", "515a")], "body").await.status(), 401);
    let signature = ring::hmac::sign(&ring::hmac::Key::new(ring::hmac::HMAC_SHA256, b"key"), b"body");
    let signature: String = signature.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(signed.post("/orders/1", &[("X-Signature", &signature)], "body").await.status(), 200);
    assert_eq!(signed.post("/orders/1", &[("X-Signature", &signature)], "other").await.status(), 401);
    signed.shutdown().await.unwrap();
}

/// Creates a CA and a certificate signed by it for each name. Returns everything in PEM, each certificate with its key.
fn certificates<const N: usize>(names: [&str; N]) -> (String, [(String, String); N]) {
    let mut ca = rcgen::CertificateParams::new(Vec::new()).unwrap();
    ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let key = rcgen::KeyPair::generate().unwrap();
    let pem = ca.self_signed(&key).unwrap().pem();
    let issuer = rcgen::Issuer::new(ca, key);
    let certificates = names.map(|name| {
        let mut params = rcgen::CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        let key = rcgen::KeyPair::generate().unwrap();
        (params.signed_by(&key, &issuer).unwrap().pem(), key.serialize_pem())
    });
    (pem, certificates)
}

#[tokio::test]
async fn client_certificates_authenticate_callers() {
    let (ca, [server, ann]) = certificates(["server", "ann"]);
    let settings =
        [("tls_certificate", server.0.as_str()), ("tls_key", &server.1), ("client_authority", &ca), ("auth", "mtls")];
    let binding = Binding::start(free_port(), &[&ORDERS[..], &settings].concat()).await;
    client();
    let base_url = binding.base_url.replace("http://", "https://");
    let post = async |identity: Option<&(String, String)>| {
        let trusted = reqwest::Certificate::from_pem(ca.as_bytes()).unwrap();
        let mut client = Client::builder().no_proxy().tls_certs_only([trusted]);
        if let Some((certificate, key)) = identity {
            client = client.identity(reqwest::Identity::from_pem(format!("{key}{certificate}").as_bytes()).unwrap());
        }
        client
            .build()
            .unwrap()
            .post(format!("{base_url}/orders/1"))
            .send()
            .await
            .map(|response| response.status().as_u16())
    };
    assert_eq!(post(Some(&ann)).await.unwrap(), 200);
    assert_eq!(post(None).await.unwrap(), 401);
    let (_, [untrusted]) = certificates(["ann"]);
    assert!(post(Some(&untrusted)).await.is_err());
    binding.shutdown().await.unwrap();
}

#[tokio::test]
async fn rate_limited_request_gets_retry_after() {
    let settings = with(&[("rate_per_second", "1"), ("rate_burst", "2"), ("rate_key", "header:X-Shop")]);
    let binding = Binding::start(free_port(), &settings).await;
    let from = async |shop: &str| binding.post("/orders/1", &[("X-Shop", shop)], "").await;
    let clock = kubemq_runtime::Clock::real();
    let started = clock.now();
    assert_eq!((from("a").await.status().as_u16(), from("a").await.status().as_u16()), (200, 200));

    // Each second that has passed allows one more request.
    let mut rejected = from("a").await;
    for seconds in 1..60 {
        if rejected.status() != 200 || clock.now().since(started).as_secs() < seconds {
            break;
        }
        rejected = from("a").await;
    }

    assert_eq!((rejected.status().as_u16(), rejected.headers()["retry-after"].to_str().unwrap()), (429, "1"));
    assert_eq!(rejected.headers()["ratelimit-limit"], "1");
    assert_eq!(from("b").await.status(), 200);
    binding.shutdown().await.unwrap();
}

#[tokio::test]
async fn bindings_share_a_port_without_interfering() {
    let port = free_port();
    let orders = Binding::start(port, &[("methods", "post"), ("path", "/orders")]).await;
    let all = Binding::start(port, &[("methods", "post"), ("path", "/*")]).await;
    let same = Binding::start(port, &[("methods", "get,post"), ("path", "orders/")]).await;
    let failure = same.task.await.unwrap().unwrap_err();
    assert!(failure.to_string().contains("already handles POST for this path"), "{failure}");
    assert_eq!(orders.post("/orders", &[], "").await.status(), 200);
    assert_eq!(orders.post("/else", &[], "").await.status(), 200);
    assert_eq!((orders.channel.items().len(), all.channel.items().len()), (1, 1));
    orders.shutdown().await.unwrap();
    assert_eq!(all.post("/orders", &[], "").await.status(), 200);
    all.shutdown().await.unwrap();
    // The last binding closed the port, so it is free immediately.
    let again = Binding::start(port, &[("methods", "post"), ("path", "/orders")]).await;
    assert_eq!(again.post("/orders", &[], "").await.status(), 200);
    again.shutdown().await.unwrap();
}

#[tokio::test]
async fn errors_name_the_invalid_setting() {
    for (settings, named) in [
        (&[("listen", "8083")][..], "listen"),
        (&[("auth", "api-key")], "auth_keys"),
        (&[("auth", "basic"), ("auth_keys", "ann")], "NAME:PASSWORD"),
        (&[("auth", "mtls")], "tls_certificate"),
        (&[("tag_headers", "cookie")], "tag_headers"),
        (&[("rate_key", "colour")], "rate_key"),
        (&[("trusted_proxies", "here")], "trusted_proxies"),
    ] {
        let failure = source("http", &with(settings)).await.err().expect("the settings are invalid");
        assert!(failure.to_string().contains(named), "{failure}");
    }
}

#[tokio::test]
async fn content_type_and_encoding_become_tags_without_being_listed() {
    let binding = Binding::start(free_port(), &with(&[("tag_headers", "x-event")])).await;
    let headers = [("content-type", "application/xml"), ("content-encoding", "gzip")];
    assert_eq!(binding.post("/orders/1", &headers, "x").await.status(), 200);

    for (name, value) in headers {
        assert!(binding.channel.items()[0].tags.contains(&(name.into(), value.into())), "{name}");
    }
    binding.shutdown().await.unwrap();
}
