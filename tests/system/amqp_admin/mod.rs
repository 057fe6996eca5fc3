//! What operators see of the AMQP port, the import of RabbitMQ's definitions, and publishing over HTTP.

mod exchanges;
mod http_publish;
mod import;

use kubemq_tests::Server;
use kubemq_tests::api::Api;
use kubemq_tests::process::Options;
use kubemq_tests::rest::{Rest, RestResponse};
use serde_json::{Value, json};

const ADMIN: &str = "admin:the-admins-password";
const NO_BODY: &Value = &Value::Null;

fn with_amqp(mut options: Options) -> Options {
    options.set(&["amqp.enable=true", "amqp.port=0", "amqp.virtualHosts=shop"]);
    options
}

/// Declares a topology of which nothing may be rejected.
async fn declare(api: &Api, topology: Value) {
    let results = api.ok("POST", "/topology", &topology).await;

    let mut all = results.as_object().unwrap().values().flat_map(|kind| kind.as_array().unwrap());
    assert!(all.all(|result| result["error"].is_null()), "{results}");
}

fn message(key: &str, properties: Value) -> Value {
    json!({"properties": properties, "routing_key": key, "payload": "hello", "payload_encoding": "string"})
}

/// Publishes to `VHOST/NAME`.
async fn post(server: &Server, exchange: &str, headers: &[(&str, &str)], message: &Value) -> RestResponse {
    let path = format!("/api/exchanges/{exchange}/publish");

    Rest::new(server.rest()).call("POST", &path, headers, &message.to_string()).await
}

/// Publishes a plain message, and returns whether it was routed.
async fn publish(server: &Server, exchange: &str, key: &str) -> bool {
    let response = post(server, exchange, &[], &message(key, json!({}))).await;

    response.json()["routed"].as_bool().unwrap_or_else(|| panic!("{response:?}"))
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}
