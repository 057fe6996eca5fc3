//! Helpers for the kinds that call a cloud service.

use std::sync::Arc;
use std::time::Duration;

use axum::http::request::Parts;
use bytes::Bytes;
use kubemq_connectors::{Failure, Request, Response, Target};
use serde_json::Value;

use crate::brokers::{Broker, RunningSource, item_to_request, tagged};
use crate::compliance::binding::RunningBinding;
use crate::compliance::{self, Properties, connected, extended};
use crate::servers::line::FaultProxy;

/// Builds a request from a line such as `get bucket=orders object=a`.
pub fn call(line: &str, data: impl AsRef<[u8]>) -> Request {
    let pairs = line.split(' ').map(|word| word.split_once('=').unwrap_or(("method", word)));
    compliance::request(&pairs.collect::<Vec<_>>(), data.as_ref())
}

/// Runs a request that must succeed.
pub async fn respond(target: &dyn Target, line: &str, data: &str) -> Response {
    target.execute(call(line, data)).await.unwrap_or_else(|failure| panic!("{line}: {failure}"))
}

/// Runs a request that must succeed, and returns its data as JSON.
pub async fn run(target: &dyn Target, line: &str, data: &str) -> Value {
    respond(target, line, data).await.data.map_or(Value::Null, |data| serde_json::from_slice(&data).unwrap())
}

/// Adds the settings with which the binding names the operation.
pub fn mapped(properties: Properties, method: &str, metadata: &Value) -> Properties {
    extended(properties, &[("method", method), ("metadata", &metadata.to_string())])
}

/// Sends messages as one batch, and returns how many are confirmed.
pub async fn send_batch(target: &dyn Target, bodies: &[&str]) -> usize {
    let requests: Vec<Request> = bodies.iter().map(|body| compliance::message("m", body.as_bytes())).collect();
    let outcome = target.execute_batch(&requests).await;
    assert_eq!(outcome.failure, None);
    outcome.confirmed.len()
}

/// Runs a request that must fail.
pub async fn failure(target: &dyn Target, line: &str, data: &str) -> Failure {
    target.execute(call(line, data)).await.expect_err(line)
}

/// Starts an in-test HTTP server, and returns its port.
pub async fn serve(respond: impl Fn(Parts, Bytes) -> axum::response::Response + Send + Sync + 'static) -> u16 {
    let respond = Arc::new(respond);
    let handler = move |request: Parts, body: Bytes| std::future::ready(respond(request, body));
    listen(axum::Router::new().fallback(handler).layer(axum::extract::DefaultBodyLimit::disable())).await
}

/// Serves a router on a free port, and returns the port.
pub async fn listen(router: axum::Router) -> u16 {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async { axum::serve(listener, router).await });
    port
}

/// Returns an HTTP client for setting up an emulator.
pub fn client() -> reqwest::Client {
    kubemq_listener::tls::crypto_provider().install_default().ok();
    reqwest::Client::builder().no_proxy().build().unwrap()
}

/// The suite for a source whose service leases messages for ten seconds, and does not keep their order. The source
/// connects through the proxy, and `prefix` starts its tags.
pub async fn leased_source(broker: &Broker, proxy: &FaultProxy, prefix: &str) {
    let target = connected(broker.target, &broker.target_properties).await;
    let properties = extended(broker.source_properties.clone(), &[("body_format", "raw"), ("receivers", "2")]);
    let mut source = RunningSource::open(broker.source, &properties).await;

    let text = " <ä> \"&\"\r\n\t";
    target.execute(tagged(text.as_bytes(), &[("region", "eu")])).await.unwrap();
    for _ in 0..2 {
        let item = source.next().await;
        assert_eq!(item.data, text);
        assert!(item.tags.contains(&(format!("{prefix}.h.region"), "eu".into())), "{item:?}");
        target.execute(item_to_request(&item)).await.unwrap();
    }
    source.next().await;

    // The second receiver would get the message again if its lease ended.
    source.set_holding(true);
    target.execute(tagged(b"held", &[])).await.unwrap();
    assert_eq!(source.next().await.data, "held");
    tokio::time::sleep(Duration::from_secs(13)).await;
    source.assert_no_item().await;
    source.set_holding(false);

    assert_eq!(send_batch(&*target, &["refused once", "b", "c"]).await, 3);
    let mut bodies = source.receive_until("refused once").await;
    bodies.sort();
    assert_eq!(bodies, ["b", "c", "refused once"]);

    // A message that was not acknowledged returns with its id.
    source.set_holding(true);
    target.execute(tagged(b"unacknowledged", &[])).await.unwrap();
    let first = source.next().await;
    proxy.break_connections();
    tokio::time::sleep(Duration::from_millis(200)).await;
    source.set_holding(false);
    tokio::time::sleep(Duration::from_secs(1)).await;
    proxy.open();
    let again = source.next().await;
    assert_eq!((&again.data, &again.id), (&first.data, &first.id));
    source.stop().await;

    // By default the body is the whole message, and nothing that was acknowledged returns.
    let mut source = RunningSource::open(broker.source, &broker.source_properties).await;
    target.execute(tagged(b"abc", &[])).await.unwrap();
    let envelope: Value = serde_json::from_slice(&source.next().await.data).unwrap();
    assert!(envelope["Body"] == "abc" || envelope["Data"] == "YWJj", "{envelope}");
    source.assert_no_item().await;
    source.stop().await;

    // An outage of the service counts against no message.
    let endpoint = format!("http://127.0.0.1:{}", proxy.port);
    let mut properties = extended(broker.target_properties.clone(), &[("timeout_seconds", "1")]);
    properties.iter_mut().filter(|(name, _)| *name == "endpoint").for_each(|(_, url)| url.clone_from(&endpoint));
    let binding = RunningBinding::start(broker.target, &properties, &["first".into()]).await;
    binding.drained().await;
    binding.survives("down", |is_down| if is_down { proxy.break_connections() } else { proxy.open() }).await;
    binding.survives("silent", |is_silent| if is_silent { proxy.silence() } else { proxy.open() }).await;
    binding.stop().await;
}
