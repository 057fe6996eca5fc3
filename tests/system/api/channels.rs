//! Channels through `/api/v1` on one node, and KubeMQ's own management routes.

use kubemq_tests::api::Api;
use kubemq_tests::client::{bodies, message};
use kubemq_tests::rest::Rest;
use kubemq_tests::{Client, Options, Server};
use serde_json::{Value, json};

fn names(page: &Value) -> Vec<&str> {
    page["items"].as_array().unwrap().iter().map(|item| item["name"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn channels_are_created_filled_purged_and_deleted() {
    let server = Server::start().await;
    let (api, client) = (Api::of(&server), Client::connect(&server.grpc()).await);
    let (name, path) = ("eu/orders:?#%é", "/channels/queues/eu%2Forders:%3F%23%25%C3%A9");
    assert_eq!(api.problem("GET", path, &Value::Null).await.0, 404);
    assert_eq!(api.get(&format!("{path}/backlog")).await, json!({"backlog": 0}));
    api.ok("PUT", path, &Value::Null).await;
    let messages = format!("{path}/messages");
    let sent = api.ok("POST", &messages, &json!({"id": "first", "body": "one", "tags": {"a": "b"}})).await;
    assert_eq!(sent["id"], "first");
    api.ok("POST", &messages, &json!({"bodyBase64": "dH\ndv"})).await;
    api.ok("POST", &messages, &json!({"body": "later", "policy": {"delaySeconds": 3600}})).await;
    assert_eq!(bodies(&client.peek(name, 2, 1).await.messages), ["one", "two"]);

    let mut worker = client.downstream().await;
    worker.hold(name, 1).await;
    let channel = api.get(path).await;
    let figures = ["ready", "inFlight", "delayed", "consumers", "firstSequence"].map(|field| channel[field].clone());
    assert_eq!(figures, [1, 1, 1, 1, 1].map(Value::from), "{channel}");
    assert!(channel["oldestAt"].as_str().unwrap() <= channel["now"].as_str().unwrap(), "{channel}");
    assert_eq!(channel["clients"][0]["inFlight"], 1, "{channel}");
    assert_eq!(api.get(&format!("{path}/backlog")).await["backlog"], 2);

    assert_eq!(api.ok("POST", &format!("{path}/purge"), &Value::Null).await["count"], 1);
    assert_eq!(api.ok("DELETE", path, &Value::Null).await["count"], 2);
    client.assert_empty(name).await;
}

#[tokio::test]
async fn the_list_is_searched_sorted_and_paged() {
    let server = Server::start().await;
    let (api, client) = (Api::of(&server), Client::connect(&server.grpc()).await);
    for (queue, count) in [("c.Old", 1), ("a.long", 3), ("b.new", 2)] {
        client.fill(queue, vec!["x"; count]).await;
    }
    api.ok("POST", "/channels/events/d.live/messages", &json!({"body": "x"})).await;
    api.ok("POST", "/channels/events_store/a.long/messages", &json!({"body": "x"})).await;
    assert_eq!(names(&api.get("/channels").await), ["a.long", "a.long", "b.new", "c.Old", "d.live"]);
    assert_eq!(names(&api.get("/channels?kind=queues&sort=oldest").await), ["c.Old", "a.long", "b.new"]);
    assert_eq!(names(&api.get("/channels?sort=messages&limit=2").await), ["a.long", "b.new"]);
    assert_eq!(names(&api.get("/channels?search=.oLD").await), ["c.Old"]);
    assert_eq!(api.get("/channels?kind=events").await["items"][0]["totals"]["sent"], 1);

    client.fill_with((0..2500).map(|number| message(&format!("many.{number:04}"), "x"))).await;
    let (mut seen, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = api.get(&format!("/channels?search=many&limit=1000&cursor={cursor}")).await;
        seen.extend(names(&page).into_iter().map(str::to_owned));
        // Deleting a listed channel does not shift the next page.
        api.ok("DELETE", &format!("/channels/queues/{}", names(&page)[0]), &Value::Null).await;
        let Some(next) = page["next"].as_str() else { break };
        next.clone_into(&mut cursor);
    }
    assert_eq!(seen, Vec::from_iter((0..2500).map(|number| format!("many.{number:04}"))));
}

#[tokio::test]
async fn bad_requests_name_their_field() {
    let server = Server::start().await;
    let (api, send) = (Api::of(&server), "/channels/queues/q/messages");
    let rows = [
        ("GET", "/channels?limit=1001", Value::Null, (422, "limit")),
        ("GET", "/channels?limit=ten", Value::Null, (422, "limit")),
        ("GET", "/channels?cursor=x", Value::Null, (422, "cursor")),
        ("GET", "/channels?serach=x", Value::Null, (422, "serach")),
        ("GET", "/channels/topics/q", Value::Null, (422, "kind")),
        ("GET", "/channels/events_store/e/backlog", Value::Null, (422, "group")),
        ("PUT", "/channels/queues/a*", Value::Null, (422, "name")),
        ("POST", send, json!({}), (422, "/body")),
        ("POST", send, json!({"body": {"a": 1}}), (422, "/body")),
        ("POST", send, json!({"bodyBase64": "!"}), (422, "/bodyBase64")),
        ("POST", send, json!({"body": "x", "tags": {"a/b": 1}}), (422, "/tags/a~1b")),
        ("POST", send, json!({"body": "x", "policy": {"delay": 1}}), (422, "/policy/delay")),
        ("POST", send, json!({"body": "x", "policy": {"delaySeconds": u32::MAX}}), (422, "/policy/delaySeconds")),
        ("POST", "/cluster/remove", json!({}), (422, "/member")),
        ("POST", "/cluster/snapshot", json!({}), (409, "")),
        ("GET", "/channels/queues/a/b/c", Value::Null, (404, "")),
        ("PATCH", "/channels", Value::Null, (405, "")),
    ];
    for (method, path, body, (status, field)) in rows {
        assert_eq!(api.problem(method, path, &body).await, (status, field.to_owned()), "{method} {path} {body}");
    }
    let (port, json) = (Rest::new(server.http()), [("Content-Type", "application/json")]);
    assert_eq!(port.call("POST", &format!("/api/v1{send}"), &json, "{\"body\": ").await.status, 400);
    assert_eq!(port.call("POST", &format!("/api/v1{send}"), &json, "\u{feff}{\"body\": \"x\"}\r\n").await.status, 200);
    assert_eq!(api.get("/channels").await["items"][0]["ready"], 1, "only the valid request stored a message");
}

#[tokio::test]
async fn kubemqctl_statistics_and_the_configuration_are_served() {
    let settings = [
        "--set=authorization.enable=false",
        "--set=authorization.url=https://user:hush@policies.example/",
        "--set=store.maxMessages=7",
    ];
    let server =
        Server::start_with(Options { arguments: settings.map(str::to_owned).into(), ..Options::default() }).await;
    let (api, port, client) = (Api::of(&server), Rest::new(server.http()), Client::connect(&server.grpc()).await);
    client.fill("SALES", ["a", "b", "c"]).await;
    client.take("SALES", 1).await;
    api.ok("POST", "/channels/events_store/log/messages", &json!({"body": "x"})).await;

    let stats = port.get("/v1/stats/queues").await.json();
    assert_eq!(
        (&stats["error"], &stats["data"]["total"], &stats["data"]["waiting"]),
        (&json!(false), &json!(1), &json!(2))
    );
    let queue = &stats["data"]["queues"][0];
    assert_eq!((&queue["name"], &queue["clients"][0]["pending"]), (&json!("SALES"), &json!(2)), "{queue}");
    let stored = port.get("/v1/stats/events_stores").await.json();
    assert_eq!(
        (&stored["data"]["total"], &stored["data"]["queues"][0]["messages"]),
        (&json!(1), &json!(1)),
        "{stored}"
    );
    assert_eq!(port.get("/v1/stats/attach").await.status, 501);

    let config = port.get("/config").await;
    assert_eq!(config.json()["store"]["maxMessages"], 7, "{config:?}");
    let listed = api.get("/config").await.to_string();
    assert!([config.text, listed].iter().all(|text| text.contains("policies.example") && !text.contains("hush")));
    let limit = &api.get("/channels/events_store/log").await["settings"][1];
    assert_eq!(limit, &json!({"name": "maxMessages", "value": "7", "rule": "store.maxMessages", "pattern": null}));
}

#[tokio::test]
async fn the_dashboard_and_the_description_are_served() {
    let server = Server::start().await;
    let port = Rest::new(server.http());
    assert!(server.ready().unwrap()["dashboard"].as_str().unwrap().starts_with("http://"));
    let page = port.get("/").await;
    assert!(
        page.headers["content-security-policy"].starts_with("default-src 'self'; frame-ancestors 'none'"),
        "{page:?}"
    );
    assert_eq!(port.call("GET", "/", &[("If-None-Match", &page.headers["etag"])], "").await.status, 304);
    assert_eq!(
        port.call("GET", "/app.js", &[("Accept-Encoding", "gzip")], "").await.headers["content-encoding"],
        "gzip"
    );
    assert!(Api::of(&server).get("/openapi.json").await["paths"]["/overview"].is_object());
}
