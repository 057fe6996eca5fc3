//! The ports for clients and operators.

use std::net::TcpStream;

use kubemq_tests::http::http_get;
use kubemq_tests::process::{binary, free_port};
use kubemq_tests::rest::Rest;
use kubemq_tests::{Options, Server};

use super::start;

#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_ports_and_the_data_directory_are_where_they_are_configured() {
    let data = tempfile::tempdir().unwrap();
    let ports = [(); 4].map(|()| free_port());
    let [grpc, rest, api, kafka] = ports.each_ref().map(|(_, port)| *port);
    let settings = [
        format!("store.storePath={}", data.path().display()),
        format!("grpc.port={grpc}"),
        format!("rest.port={rest}"),
        format!("api.port={api}"),
        format!("kafka.port={kafka}"),
        "kafka.enable=true".to_owned(),
        "grpc.bindAddress=127.0.0.2".to_owned(),
        "api.bindAddress=127.0.0.3".to_owned(),
    ];

    // This leaves out the flags that the harness would give.
    let shell = format!("exec '{}' server --set '{}'", binary().display(), settings.join("' --set '"));
    let _server = Server::start_with(Options { shell: Some(shell), ..Options::default() }).await;

    assert!(data.path().join("FORMAT").exists());
    TcpStream::connect(("127.0.0.2", grpc)).unwrap();
    TcpStream::connect(("127.0.0.2", kafka)).unwrap();
    assert_eq!(http_get(&format!("127.0.0.2:{rest}"), "/ping").unwrap().0, 200);
    assert_eq!(http_get(&format!("127.0.0.3:{api}"), "/health").unwrap().0, 200);
    for port in [grpc, rest, api, kafka] {
        TcpStream::connect(("127.0.0.1", port)).expect_err("each port listens on one address");
    }
}

#[tokio::test]
async fn rest_can_be_disabled() {
    let server = start(&["rest.enable=false"]).await;

    TcpStream::connect(server.rest()).unwrap_err();
}

#[tokio::test]
async fn browsers_get_the_configured_cors_headers() {
    let server = start(&[
        "rest.cors.allowOrigins=https://shop.example",
        "rest.cors.allowMethods=POST",
        "rest.cors.allowHeaders=x-order",
        "rest.cors.allowCredentials=true",
        "rest.cors.exposeHeaders=broker",
        "rest.cors.maxAge=77",
    ])
    .await;
    let rest = Rest::new(server.rest());
    let origin = ("Origin", "https://shop.example");

    let preflight = rest.call("OPTIONS", "/queue/send", &[origin, ("Access-Control-Request-Method", "POST")], "").await;
    for (header, value) in [
        ("allow-origin", "https://shop.example"),
        ("allow-methods", "POST"),
        ("allow-headers", "x-order"),
        ("allow-credentials", "true"),
        ("max-age", "77"),
    ] {
        assert_eq!(preflight.headers[&format!("access-control-{header}")], value);
    }

    assert_eq!(rest.call("GET", "/ping", &[origin], "").await.headers["access-control-expose-headers"], "broker");
    assert_eq!(rest.call("GET", "/ping", &[("Origin", "https://other.example")], "").await.status, 403);
}
