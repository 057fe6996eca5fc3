//! Guarantee: on a channel with `dedupBy`, a repeated HTTP request with an `Idempotency-Key` stores nothing and says so.

use kubemq_tests::api::Api;
use kubemq_tests::http_source::WithHttpSource;
use kubemq_tests::rest::Rest;
use kubemq_tests::{Options, Server};
use serde_json::{Value, json};

use super::with_rules;

/// Sends a request that must succeed, and returns whether it was a replay. An empty key is left out.
async fn post(port: &Rest, path: &str, key: &str, body: &Value) -> bool {
    let headers = [("Content-Type", "application/json"), ("Idempotency-Key", key)];
    let response = port.call("POST", path, &headers[..if key.is_empty() { 1 } else { 2 }], &body.to_string()).await;
    assert!(response.status == 200 && response.json()["data"]["IsError"] != true, "{response:?}");
    response.headers.get("idempotent-replayed").is_some_and(|value| value == "true")
}

async fn stored(api: &Api, channel: &str) -> usize {
    api.ok("POST", &format!("/channels/{channel}/browse"), &json!({})).await["items"].as_array().unwrap().len()
}

#[tokio::test]
async fn rest_takes_the_key_from_the_header() {
    let rules =
        ["queues", "events_store"].map(|kind| json!({"kind": kind, "pattern": "once.*", "dedupBy": "tags.key"}));
    let server = Server::start_with(with_rules(&json!(rules))).await;
    let (rest, api) = (Rest::new(server.rest()), Api::of(&server));
    let message = |channel: &str| json!({"ClientID": "c", "Channel": channel, "Metadata": "m"});
    let batch = json!({"Messages": [message("once.batch"), message("once.batch")]});
    let event = json!({"ClientID": "c", "Channel": "once.event", "Metadata": "m", "Store": true});
    for (path, body, channel, count) in [
        ("/queue/send", &message("once.one"), "queues/once.one", 3),
        ("/queue/send_batch", &batch, "queues/once.batch", 6),
        ("/send/event", &event, "events_store/once.event", 3),
    ] {
        for (key, is_replay) in [("a", false), ("a", true), ("b", false), ("", false), ("a", true)] {
            assert_eq!(post(&rest, path, key, body).await, is_replay, "{path} with {key:?}");
        }
        assert_eq!(stored(&api, channel).await, count, "{path}");
    }

    let tagged = json!({"ClientID": "c", "Channel": "once.tagged", "Metadata": "m", "Tags": {"key": "own"}});
    assert!(!post(&rest, "/queue/send", "a", &tagged).await);
    assert!(post(&rest, "/queue/send", "b", &tagged).await, "the message's own key counts");
    for _ in 0..2 {
        assert!(!post(&rest, "/queue/send", "a", &message("plain")).await);
    }
    assert_eq!(stored(&api, "queues/plain").await, 2);
}

#[tokio::test]
async fn the_http_source_takes_the_key_from_the_header() {
    let hooks = WithHttpSource::start(Options::default(), &[]).await;
    let (source, api, body) = (Rest::new(&hooks.source), Api::of(&hooks.server), json!({}));
    for _ in 0..2 {
        assert!(!post(&source, "/hook", "a", &body).await);
    }
    for key in ["tags.other", "message_id"] {
        api.ok("PUT", "/rules/queues/hooks", &json!({"spec": {"dedupBy": key}})).await;
        assert_eq!([post(&source, "/hook", key, &body).await, post(&source, "/hook", key, &body).await], [false, true]);
    }
    let page = api.ok("POST", "/channels/queues/hooks/browse", &json!({})).await;
    assert_eq!(page["items"].as_array().unwrap().len(), 4);
    assert!(!page.to_string().contains("x-kubemq-policy"), "{page}");
}
