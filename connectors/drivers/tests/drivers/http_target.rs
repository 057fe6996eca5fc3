//! The `http` target against a test server.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
#[cfg(target_os = "linux")]
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::Path;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{AppendHeaders, IntoResponse as _, Redirect};
use axum::routing::any;
use kubemq_connectors::{FailureClass, InputFormat, Message, Request};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::compliance::binding::{self, Store};
use crate::kinds::{message, request, target};

/// Starts a server that echoes requests to `/echo`, responds to `/status/N` with status N, and redirects some other
/// paths.
async fn service() -> String {
    services().await.0
}

/// Like [`service`], but also returns the server to which `/away` redirects.
async fn services() -> (String, String) {
    let echo = |method: Method, uri: Uri, headers: HeaderMap, body: Bytes| async move {
        let header =
            |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned();
        let echoed = json!({
            "method": method.as_str(),
            "uri": uri.to_string(),
            "type": header("content-type"),
            "login": header("authorization"),
            "key": header("x-key"),
            "body": String::from_utf8_lossy(&body),
        });
        (AppendHeaders([("x-one", "1"), ("x-one", "2")]), echoed.to_string())
    };
    let other = Router::new().fallback(echo);
    let other = serve(other).await;
    let elsewhere = format!("{other}/away");
    let router = Router::new()
        .route("/echo/{*rest}", any(echo))
        .route(
            "/status/{code}",
            any(|Path(code): Path<u16>| async move { (StatusCode::from_u16(code).unwrap(), "told why") }),
        )
        .route("/moved", any(|| async { Redirect::permanent("/echo/there") }))
        .route("/found", any(|| async { (StatusCode::FOUND, [("location", "/echo/there")]).into_response() }))
        .route("/away", any(move || async move { Redirect::temporary(&elsewhere) }))
        .route("/slash", any(|| async { Redirect::temporary("/slash/") }))
        .route("/slash/", any(echo))
        .route("/guarded", any(|| async { Redirect::temporary("/echo/login?rd=/guarded") }))
        .route("/circle", any(|| async { Redirect::temporary("/circle") }))
        .route("/large", any(|| async { vec![b'x'; 2000] }));
    (serve(router).await, other)
}

async fn serve(router: Router) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let Ok((connection, _)) = listener.accept().await else { continue };
            let service = hyper_util::service::TowerToHyperService::new(router.clone());
            tokio::spawn(async move {
                let builder = hyper_util::server::conn::auto::Builder::new(hyper_util::rt::TokioExecutor::new());
                builder.serve_connection(hyper_util::rt::TokioIo::new(connection), service).await.ok();
            });
        }
    });
    format!("http://{address}")
}

fn json(data: Option<bytes::Bytes>) -> Value {
    serde_json::from_slice(&data.unwrap()).unwrap()
}

#[tokio::test]
async fn request_specifies_the_call_and_gets_its_status() {
    let base_url = service().await;
    let target = target(
        "http",
        &[
            ("auth_type", "basic"),
            ("username", "u"),
            ("password", "p"),
            ("default_headers", r#"{"X-Key":"k"}"#),
            ("allowed_hosts", &base_url),
        ],
    )
    .await
    .unwrap();
    assert_eq!(target.input_format(), InputFormat::Requests);
    let url = format!("{base_url}/echo/a?b=c");
    let response = target
        .execute(request(&[("method", "POST"), ("url", &url), ("headers", r#"{"Content-Type":"a/b"}"#)], b"hello"))
        .await
        .unwrap();
    assert_eq!((response.metadata["code"].as_str(), response.metadata["status"].as_str()), ("200", "200 OK"));
    let headers: Value = serde_json::from_str(&response.metadata["headers"]).unwrap();
    assert_eq!(headers["X-One"], "1,2");
    let echoed = json(response.data);
    let expected =
        json!({"method":"POST","uri":"/echo/a?b=c","type":"a/b","login":"Basic dTpw","key":"k","body":"hello"});
    assert_eq!(echoed, expected);

    let missing =
        target.execute(request(&[("method", "get"), ("url", &format!("{base_url}/status/404"))], b"")).await.unwrap();
    assert_eq!((missing.metadata["code"].as_str(), missing.data.unwrap().as_ref()), ("404", &b"told why"[..]));
    for (status, class) in [(503, FailureClass::Unavailable), (429, FailureClass::Unavailable)] {
        let failure = target
            .execute(request(&[("method", "get"), ("url", &format!("{base_url}/status/{status}"))], b""))
            .await
            .unwrap_err();
        assert_eq!(failure.class(), class, "{failure}");
    }
    for invalid in [
        &[("method", "get")][..],
        &[("url", "http://x")],
        &[("method", "get"), ("url", "x")],
        &[("method", "get"), ("url", "file:///etc/passwd")],
    ] {
        assert_eq!(
            target.execute(request(invalid, b"")).await.unwrap_err().class(),
            FailureClass::Permanent,
            "{invalid:?}"
        );
    }
}

#[tokio::test]
async fn configured_call_escapes_its_placeholders() {
    let base_url = service().await;
    let url = format!("{base_url}/echo/{{body.id}}?region={{tags.region}}");
    let headers = r#"{"X-Key":"{message_id}"}"#;
    let target = target("http", &[("url", &url), ("method", "put"), ("headers", headers)]).await.unwrap();
    assert_eq!(target.input_format(), InputFormat::Messages);
    let sent = |body: &str, region: &str| {
        let message = Message { tags: [("region".to_owned(), region.to_owned())].into(), ..message("m1", body) };
        target.execute(Request::raw(message))
    };
    let echoed = json(sent(r#"{"id":"a/../b?x#y"}"#, "e u&x=1").await.unwrap().data);
    assert_eq!(echoed["uri"], "/echo/a%2F..%2Fb%3Fx%23y?region=e%20u%26x%3D1");
    assert_eq!(
        (echoed["method"].as_str(), echoed["key"].as_str(), echoed["type"].as_str()),
        (Some("PUT"), Some("m1"), Some("application/json"))
    );
    for id in ["", ".", ".."] {
        let failure = sent(&json!({"id": id}).to_string(), "").await.unwrap_err();
        assert_eq!(failure.class(), FailureClass::Permanent, "{id:?}: {failure}");
    }
    assert_eq!(sent(r#"{"id":1}"#, "").await.unwrap().metadata["code"], "200");
    assert!(sent("{}", "").await.unwrap_err().to_string().contains("body.id"));
}

#[tokio::test]
async fn message_is_confirmed_only_by_a_success_status() {
    let base_url = service().await;
    for (path, class) in [
        ("status/200", None),
        ("status/204", None),
        ("status/303", Some(FailureClass::Unavailable)),
        ("status/302", Some(FailureClass::Unavailable)),
        ("status/400", Some(FailureClass::Permanent)),
        ("status/401", Some(FailureClass::Unavailable)),
        ("status/404", Some(FailureClass::Unavailable)),
        ("status/409", Some(FailureClass::Retryable)),
        ("status/500", Some(FailureClass::Unavailable)),
        // Following this redirect would drop the body.
        ("found", Some(FailureClass::Unavailable)),
        ("moved", None),
        ("slash", None),
        ("guarded", Some(FailureClass::Unavailable)),
        ("circle", Some(FailureClass::Unavailable)),
    ] {
        let target = target("http", &[("url", &format!("{base_url}/{path}"))]).await.unwrap();
        let failure = target.execute(Request::raw(message("m1", "x"))).await.err();
        assert_eq!(failure.as_ref().map(kubemq_connectors::Failure::class), class, "{path}: {failure:?}");
    }
}

#[tokio::test]
async fn secrets_are_not_sent_on_cross_origin_redirects() {
    let (base_url, other) = services().await;
    let both = format!("{base_url},{other}");
    let secrets = [("auth_type", "auth_token"), ("token", "t"), ("default_headers", r#"{"X-Key":"k"}"#)];
    let target = target("http", &[&secrets[..], &[("allowed_hosts", &both)]].concat()).await.unwrap();
    let call = async |path: &str| {
        json(
            target
                .execute(request(&[("method", "post"), ("url", &format!("{base_url}/{path}"))], b"b"))
                .await
                .unwrap()
                .data,
        )
    };
    let same_origin = call("moved").await;
    assert_eq!(
        (same_origin["login"].as_str(), same_origin["key"].as_str(), same_origin["body"].as_str()),
        (Some("Bearer t"), Some("k"), Some("b"))
    );
    let other_origin = call("away").await;
    assert_eq!(
        (other_origin["login"].as_str(), other_origin["key"].as_str(), other_origin["body"].as_str()),
        (Some(""), Some(""), Some("b"))
    );
}

#[tokio::test]
async fn login_page_confirms_no_message() {
    let base_url = service().await;
    let url = format!("{base_url}/found");

    let notifying = target("http", &[("url", &url), ("method", "get")]).await.unwrap();
    let failure = notifying.execute(Request::raw(message("m1", "x"))).await.unwrap_err();
    assert!(failure.is_ambiguous() && failure.to_string().contains("a redirect is not a delivery"), "{failure}");

    let fetching = target("http", &[]).await.unwrap();
    let page = fetching.execute(request(&[("method", "get"), ("url", &url)], b"")).await.unwrap();
    assert_eq!(json(page.data)["uri"], "/echo/there");

    let url = format!("{base_url}/status/303");
    let trusting = target("http", &[("url", &url), ("success_statuses", "303")]).await.unwrap();
    trusting.execute(Request::raw(message("m1", "x"))).await.unwrap();
}

#[tokio::test]
async fn error_status_is_a_response_only_for_a_sender_that_waits() {
    let base_url = service().await;

    for topic in ["status/303", "status/404"] {
        let settings = [("gateway", base_url.as_str()), ("username", "u"), ("password", "p"), ("topic", topic)];
        let function = target("serverless.openfaas", &settings).await.unwrap();
        function.execute(request(&[], b"x")).await.unwrap();

        // An event, or an item from another broker, has no sequence either.
        function.execute(Request::raw(Message::default())).await.unwrap_err();
    }
}

#[tokio::test]
async fn credentials_need_a_list_of_hosts() {
    let token = [("auth_type", "auth_token"), ("token", "t")];
    for settings in [&token[..], &[("headers", r#"{"X-Key":"k"}"#)], &[("url", "http://{tags.to}.localhost/?key=k")]] {
        let failure = target("http", settings).await.err().expect("the settings are invalid");
        assert!(failure.class() == FailureClass::Permanent && failure.to_string().contains("allowed_hosts"));
    }

    target("http", &[("headers", r#"{"Content-Type":"a/b"}"#)]).await.unwrap();
}

#[tokio::test]
async fn only_named_hosts_are_called() {
    let (base_url, other) = services().await;
    let with_token = async |more: &[(&str, &str)]| {
        target("http", &[&[("auth_type", "auth_token"), ("token", "t")], more].concat()).await.unwrap()
    };
    let post = |url: &str| request(&[("method", "post"), ("url", url)], b"");
    let away = format!("{base_url}/away");

    let listed = with_token(&[("allowed_hosts", &base_url)]).await;
    let failure = listed.execute(post(&other)).await.unwrap_err();
    assert_eq!(failure.class(), FailureClass::Permanent);
    assert_eq!(failure.to_string(), format!("{other} is not in the binding's `allowed_hosts`"));

    for redirected in [listed, with_token(&[("url", &away)]).await] {
        let failure = redirected.execute(post(&away)).await.unwrap_err();
        assert!(failure.is_ambiguous() && failure.to_string().contains("allowed_hosts"), "{failure}");
    }

    let templated = with_token(&[("url", "http://127.0.0.1:{body}/echo/a"), ("allowed_hosts", &base_url)]).await;
    let to_port_of = |url: &str| Request::raw(message("m1", url.rsplit(':').next().unwrap()));
    templated.execute(to_port_of(&base_url)).await.unwrap();
    templated.execute(to_port_of(&other)).await.unwrap_err();
}

#[tokio::test]
async fn ca_certificate_rules_out_plain_http() {
    let base_url = service().await;
    let ca = crate::servers::certificates::Certificates::new(crate::servers::folder().path()).ca;
    let post = || request(&[("method", "post"), ("url", &format!("{base_url}/echo/a"))], b"");

    assert!(target("http", &[("root_certificate", &ca), ("url", &base_url)]).await.is_err());

    let open = target("http", &[("root_certificate", &ca)]).await.unwrap();
    assert!(open.execute(post()).await.unwrap_err().to_string().contains("has no TLS"));

    let listed = target("http", &[("root_certificate", &ca), ("allowed_hosts", &base_url)]).await.unwrap();
    listed.execute(post()).await.unwrap();
}

#[tokio::test]
async fn response_size_and_time_are_limited() {
    let base_url = service().await;
    let small = target("http", &[("max_answer_bytes", "1000")]).await.unwrap();
    let failure =
        small.execute(request(&[("method", "get"), ("url", &format!("{base_url}/large"))], b"")).await.unwrap_err();
    assert!(failure.to_string().contains("max_answer_bytes"), "{failure}");

    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://user:hidden@{}/", silent.local_addr().unwrap());
    let target = target("http", &[("url", &url), ("timeout_seconds", "1")]).await.unwrap();
    let failure = target.execute(Request::raw(message("m1", "x"))).await.unwrap_err();
    assert_eq!(failure.class(), FailureClass::Unavailable);
    drop(silent);
    let probe_failure = target.probe().await.unwrap_err();
    assert_eq!(probe_failure.class(), FailureClass::Unavailable);
    assert!(!format!("{failure} {probe_failure}").contains("hidden"), "{failure} {probe_failure}");
}

#[tokio::test]
async fn errors_name_the_invalid_setting() {
    for (settings, named) in [
        (&[("url", "localhost/x")][..], "`url`"),
        // The placeholder is not quoted, because it may be part of a secret.
        (&[("url", "http://x/{id}")], "`url`: it has an unmatched brace, or a name in braces that is not a known"),
        (&[("root_certificate", "x")], "root_certificate"),
        (&[("client_public_key", "x")], "client_private_key"),
        (&[("timeout_seconds", "ten")], "timeout_seconds"),
    ] {
        let failure = target("http", settings).await.err().expect("the settings are invalid");
        assert!(failure.class() == FailureClass::Permanent && failure.to_string().contains(named), "{failure}");
    }
}

#[tokio::test]
async fn openfaas_functions_are_invoked() {
    let base_url = service().await;
    let gateway = format!("{base_url}/echo");
    let settings = [("gateway", gateway.as_str()), ("username", "u"), ("password", "p")];
    let named = target("serverless.openfaas", &settings).await.unwrap();
    let response = named.execute(request(&[("topic", "function/resize")], b"x")).await.unwrap();
    assert_eq!(response.metadata["status"], "200");
    let echoed = json(response.data);
    assert_eq!((echoed["uri"].as_str(), echoed["login"].as_str()), (Some("/echo/function/resize"), Some("Basic dTpw")));
    for invalid in ["", "../status/200", "."] {
        assert_eq!(
            named.execute(request(&[("topic", invalid)], b"")).await.unwrap_err().class(),
            FailureClass::Permanent,
            "{invalid}"
        );
    }
    let configured =
        target("serverless.openfaas", &[("gateway", &base_url), settings[1], settings[2], ("topic", "status/500")])
            .await
            .unwrap();
    assert_eq!(
        configured.execute(Request::raw(message("m1", "x"))).await.unwrap_err().class(),
        FailureClass::Unavailable
    );
}

#[tokio::test]
#[ignore = "waits for outages: tests/services"]
async fn passes_the_binding_suite() {
    let stored = Arc::new(Mutex::new(BTreeMap::new()));
    let is_busy = Arc::new(AtomicBool::new(false));
    let put = {
        let stored = Arc::clone(&stored);
        let is_busy = Arc::clone(&is_busy);
        move |Path(id): Path<String>, body: Bytes| async move {
            match binding::text_of(&body) {
                _ if is_busy.load(Ordering::Relaxed) => StatusCode::SERVICE_UNAVAILABLE,
                None => StatusCode::UNPROCESSABLE_ENTITY,
                Some(text) => {
                    stored.lock().unwrap().insert(id, text);
                    StatusCode::OK
                }
            }
        }
    };
    let url = serve(Router::new().route("/items/{id}", any(put))).await;
    let store = Store {
        kind: &kubemq_drivers::targets::http::KIND,
        server: url.rsplit(':').next().unwrap().parse().unwrap(),
        properties: |port| vec![("url", format!("http://127.0.0.1:{port}/items/{{body.id}}"))],
        rejected: Some(r#"{"id":"x"}"#),
    };
    let read = async |id: &str| stored.lock().unwrap().get(id).cloned();
    binding::all(&store, read, Some(&|busy| is_busy.store(busy, Ordering::Relaxed))).await;
}

#[tokio::test]
async fn empty_body_has_a_length_and_gzip_is_unpacked() {
    let packed = |headers: HeaderMap| async move {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        encoder.write_all(&headers["content-length"].as_bytes().repeat(2000)).unwrap();
        ([("content-encoding", "gzip")], encoder.finish().unwrap())
    };
    let url = serve(Router::new().fallback(packed)).await;
    let call = || request(&[("method", "post"), ("url", &url)], b"");
    let response = target("http", &[]).await.unwrap().execute(call()).await.unwrap();
    assert_eq!(response.data.unwrap(), "0".repeat(2000));
    assert!(!response.metadata["headers"].contains("gzip"), "{}", response.metadata["headers"]);
    let failure = target("http", &[("max_answer_bytes", "1000")]).await.unwrap().execute(call()).await.unwrap_err();
    assert!(failure.to_string().contains("max_answer_bytes"), "{failure}");
}

#[tokio::test]
async fn oauth2_token_is_reused_until_it_is_rejected() {
    // The number of tokens issued, and the oldest that is still valid.
    let tokens = Arc::new((AtomicUsize::new(0), AtomicUsize::new(0)));
    let issuing = Arc::clone(&tokens);
    let checking = Arc::clone(&tokens);
    let issue = move |headers: HeaderMap, form: String| async move {
        // `id:s%26`
        if headers["authorization"] != "Basic aWQ6cyUyNg==" || form != "grant_type=client_credentials&scope=a+b" {
            return (StatusCode::BAD_REQUEST, json!({"error": "invalid_client"}).to_string());
        }
        let token = issuing.0.fetch_add(1, Ordering::Relaxed).to_string();
        (StatusCode::OK, json!({"access_token": token, "expires_in": 3600}).to_string())
    };
    let check = move |headers: HeaderMap| async move {
        let token: usize = headers["authorization"].to_str().unwrap()["Bearer ".len()..].parse().unwrap();
        if token >= checking.1.load(Ordering::Relaxed) { StatusCode::OK } else { StatusCode::UNAUTHORIZED }
    };
    let url = serve(Router::new().route("/token", any(issue)).fallback(check)).await;
    let token_url = format!("{url}/token");
    let client = async |secret: &str| {
        let grant = [("token_url", &*token_url), ("client_id", "id"), ("client_secret", secret), ("scopes", "a, b")];
        target("http", &[&[("url", &*url), ("auth_type", "oauth2")], &grant[..]].concat()).await.unwrap()
    };
    let target = client("s&").await;
    for (oldest_valid, issued) in [(0, 1), (0, 1), (1, 2)] {
        tokens.1.store(oldest_valid, Ordering::Relaxed);
        target.execute(Request::raw(message("m1", "x"))).await.unwrap();
        assert_eq!(tokens.0.load(Ordering::Relaxed), issued);
    }
    let failure = client("wrong").await.execute(Request::raw(message("m1", "x"))).await.unwrap_err();
    assert!(
        failure.class() == FailureClass::Unavailable && failure.to_string().contains("invalid_client"),
        "{failure}"
    );
}

#[tokio::test]
async fn messages_wait_for_a_right_a_path_or_free_space() {
    use std::sync::atomic::{AtomicU16, Ordering};

    use crate::compliance::faults::{self, Case};

    let fails_with = async |case, code: u16| {
        let status = std::sync::Arc::new(AtomicU16::new(200));
        let current = std::sync::Arc::clone(&status);
        let respond =
            move || std::future::ready(axum::http::StatusCode::from_u16(current.load(Ordering::Relaxed)).unwrap());
        let url = format!("{}/orders", serve(Router::new().fallback(respond)).await);
        let set_fault = async |is_on: bool| status.store(if is_on { code } else { 200 }, Ordering::Relaxed);
        faults::waits(&kubemq_drivers::targets::http::KIND, &vec![("url", url)], case, set_fault).await;
    };
    tokio::join!(fails_with(Case::Denied, 403), fails_with(Case::Missing, 404), fails_with(Case::Full, 507));
}

#[tokio::test]
async fn content_type_and_encoding_are_those_of_the_message_unless_configured() {
    let echo = |headers: HeaderMap| async move {
        ["content-type", "content-encoding"].map(|name| headers[name].to_str().unwrap()).join(" ")
    };
    let url = serve(Router::new().fallback(echo)).await;

    for (headers, expected) in [("{}", "text/xml gzip"), (r#"{"Content-Type":"a/b"}"#, "a/b gzip")] {
        let target = target("http", &[("url", &url), ("headers", headers)]).await.unwrap();
        let mut message = message("m1", "x");
        message.tags.insert("content-type".into(), "text/xml".into());
        message.tags.insert("content-encoding".into(), "gzip".into());

        assert_eq!(target.execute(Request::raw(message)).await.unwrap().data.unwrap(), expected);
    }
}

#[tokio::test]
async fn receiver_that_responds_before_it_reads_gets_the_whole_body() {
    const BODY_BYTES: usize = 100_000;
    // Most of the body has to wait in the sender's kernel.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(8192).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let url = format!("http://{}/", socket.local_addr().unwrap());
    let listener = socket.listen(1).unwrap();

    let respond = async {
        let (mut connection, _) = listener.accept().await.unwrap();
        connection.read_u8().await.unwrap();
        connection.write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n").await.unwrap();
        connection
    };
    let send = async {
        let target = target("http", &[("url", &url)]).await.unwrap();
        target.execute(crate::compliance::message("m", &vec![b'x'; BODY_BYTES])).await.unwrap();
    };
    let (mut connection, ()) = tokio::join!(respond, send);

    let mut received = String::new();
    connection.read_to_string(&mut received).await.unwrap();
    assert_eq!(received.split_once("\r\n\r\n").unwrap().1.len(), BODY_BYTES);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn kernel_gives_up_on_a_request_that_has_timed_out() {
    const BODY_BYTES: usize = 100_000;
    // Most of the body has to wait in the sender's kernel.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(8192).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let server = socket.local_addr().unwrap();
    let listener = socket.listen(1).unwrap();

    let url = format!("http://{server}/");
    let target = target("http", &[("url", &url), ("timeout_seconds", "2")]).await.unwrap();
    target.execute(crate::compliance::message("m", &vec![b'x'; BODY_BYTES])).await.unwrap_err();
    let (mut connection, client) = listener.accept().await.unwrap();

    // The sender's socket disappears without a packet. With the library's default, that takes 30 seconds.
    let sender = format!(":{:04X} 0100007F:{:04X} ", client.port(), server.port());
    let is_discarded = async || !std::fs::read_to_string("/proc/net/tcp").unwrap().contains(&sender);
    crate::compliance::wait_until("the socket is discarded", Duration::from_secs(20), is_discarded).await;

    let mut late = Vec::new();
    connection.read_to_end(&mut late).await.ok();
    assert!(late.len() < BODY_BYTES, "{} bytes arrived", late.len());
}
