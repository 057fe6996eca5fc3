//! Guarantee: a foreign web page reaches no port, and an allowed one can authenticate a WebSocket.
#![expect(clippy::disallowed_types, reason = "these tests choose their own Host header")]

use kubemq_tests::http_source::WithHttpSource;
use kubemq_tests::secured::SecurityFiles;
use kubemq_tests::{Options, Server};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Sends a request line with these headers, and returns the status and the whole response.
async fn call(address: &str, line: &str, headers: &str) -> (u16, String) {
    let mut connection = TcpStream::connect(address).await.unwrap();
    let request = format!("{line} HTTP/1.1\r\n{headers}\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{{}}");
    connection.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).await.unwrap();
    (response[9..12].parse().unwrap(), response)
}

#[tokio::test]
async fn foreign_hosts_and_origins_are_rejected_on_every_port() {
    let settings = ["grpc.bindAddress=127.0.0.1", "api.bindAddress=127.0.0.1", "api.hosts=broker.shop"];
    let WithHttpSource { server, source, .. } = &WithHttpSource::start(Options::default(), &settings).await;
    let rows = [
        ("Host: localhost:1", 200),
        ("Host: 192.0.2.1", 200),
        ("Host: broker.shop\r\nOrigin: https://broker.shop", 200),
        ("Host: broker.shop:443\r\nOrigin: https://broker.shop", 200),
        ("Host: localhost:1\r\nOrigin: http://localhost:3000", 200),
        ("Host: localhost:1\r\nOrigin: https://page.example", 403),
        ("Host: page.example\r\nOrigin: http://page.example", 403),
        ("Host: page.example", 403),
    ];
    for (address, line) in
        [(&server.rest(), "GET /queue/info"), (&server.http(), "GET /bindings"), (source, "GET /hook")]
    {
        for (headers, expected) in rows {
            let (status, response) = call(address, line, headers).await;
            assert_eq!(status, expected, "{line} with {headers}: {response}");
            assert_eq!(response.contains("setting `api.hosts`"), headers.starts_with("Host: page"), "{response}");
        }
    }
    for line in ["GET /health", "GET /ready"] {
        assert_eq!(call(&server.http(), line, "Host: balancer.example").await.0, 200, "{line}");
    }
    assert_eq!(call(source, "POST /hook", "Host: gateway.example").await.0, 200, "a gateway may pass on its host");
    assert_eq!(call(source, "POST /hook", "Host: page.example\r\nOrigin: http://page.example").await.0, 403);
}

#[tokio::test]
async fn the_dashboard_loads_under_any_host_name_and_the_api_names_the_setting() {
    let server = Server::start().await;
    let headers = "Host: broker.example:8080\r\nOrigin: http://broker.example:8080";
    assert_eq!(call(&server.http(), "GET /app.js", headers).await.0, 200);
    let (status, response) = call(&server.http(), "POST /api/v1/jobs", headers).await;
    assert!(status == 403 && response.contains("api.hosts"), "{response}");
}

#[tokio::test]
async fn browser_passes_its_token_as_a_subprotocol_or_in_the_query() {
    let files = SecurityFiles::create(&[]);
    let (server, token) = (Server::start_with(files.options(&[])).await, files.token("orders"));
    let upgrade = async |query: &str, protocols: &str| {
        let url = format!(
            "https://{}/subscribe/events?subscribe_type=events&client_id=orders&channel=a{query}",
            server.rest()
        );
        let protocols = format!("Sec-WebSocket-Protocol: {protocols}");
        let headers = [
            "Connection: Upgrade",
            "Upgrade: websocket",
            "Sec-WebSocket-Version: 13",
            "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==",
            &protocols,
        ];
        let mut arguments = vec!["--http1.1", "--include", "--max-time", "5", &url];
        arguments.extend(headers.into_iter().flat_map(|header| ["--header", header]));
        files.curl(&arguments).await
    };
    let (in_query, in_protocol) = (format!("&access_token={token}"), format!("bearer, {token}"));
    let (by_query, by_protocol, wrong) =
        tokio::join!(upgrade(&in_query, "chat"), upgrade("", &in_protocol), upgrade("&access_token=x", "chat"));
    assert_eq!((by_query.0, by_protocol.0, wrong.0), (101, 101, 401));
    assert!(by_protocol.1.contains("sec-websocket-protocol: bearer\r\n"), "{}", by_protocol.1);
    let ordinary = format!("https://{}/ping?access_token={token}", server.rest());
    assert_eq!(files.curl(&[&ordinary]).await.0, 401, "only a WebSocket takes a token from the query");
}

#[tokio::test]
async fn oversized_token_is_rejected_over_http2() {
    let files = SecurityFiles::create(&[]);
    let server = Server::start_with(files.options(&[])).await;
    let url = format!("https://{}/health", server.http());
    for (bytes, expected) in [(48_000, 200), (50_000, 431)] {
        let header = format!("Authorization: {}", "a".repeat(bytes));
        assert_eq!(files.curl(&["--http2", "--header", &header, &url]).await.0, expected);
    }
}
