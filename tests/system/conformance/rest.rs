//! The REST interface as clients see it. Test names start with the ids of their rules in the specification.

use std::time::Duration;

use kubemq_tests::client::unique;
use kubemq_tests::process::Options;
use kubemq_tests::rest::Rest;
use kubemq_tests::{Client, Server, now, sleep, timed};
use serde_json::{Value, json};

/// "hi" in base64.
const HI: &str = "aGk=";

async fn rest() -> (Server, Rest) {
    let server = Server::start().await;
    let rest = Rest::new(server.rest());
    (server, rest)
}

fn rejection(status: u16, message: &str) -> (u16, String) {
    (status, message.to_owned())
}

#[tokio::test]
async fn s01_to_s04_root_and_ping() {
    let (_server, rest) = rest().await;
    assert_eq!(rest.get("/").await.text, "hi");
    let ping = rest.get("/ping").await;
    let data = ping.data();
    assert!(data["Host"].is_string() && data["Version"].is_string() && data["ServerStartTime"].is_u64(), "{data}");
    assert_eq!(ping.headers["content-type"], "application/json; charset=UTF-8");
    assert_eq!(ping.headers["broker"], data["Host"]);
    assert_eq!(ping.headers["x-powered-by"], format!("KubeMQ {}", data["Version"].as_str().unwrap()));
    assert!(ping.headers.contains_key("x-runtime"));
}

#[tokio::test]
async fn s05_to_s13_events_and_their_validation() {
    let (_server, rest) = rest().await;
    let sent = rest.post("/send/event", &json!({"ClientID": "c", "Channel": "a", "Body": HI, "EventID": "7"})).await;
    assert_eq!(sent.data(), json!({"EventID": "7", "Sent": true}));
    let sent = rest.post("/send/event", &json!({"ClientID": "c", "Channel": "a", "Metadata": "m"})).await;
    assert!(sent.data()["EventID"].as_str().is_some_and(|id| !id.is_empty()));
    let rows = [
        ("", "", "m", "Error 101: invalid clientID value, cannot be empty"),
        ("c", "", "m", "Error 102: invalid channel value, cannot be empty"),
        ("c", "a.", "m", "Error 119: invalid channel value, cannot end with `.`"),
        ("c", "a b", "m", "Error 108: invalid channel value, no white spaces are allowed"),
        ("c", "a.*", "m", "Error 107: invalid channel value, no wildcards are allowed"),
        ("c", "a", "", "Error 110: invalid message, cannot be empty"),
    ];
    for (client, channel, metadata, message) in rows {
        let event = json!({"ClientID": client, "Channel": channel, "Metadata": metadata});
        assert_eq!(rest.post("/send/event", &event).await.rejection(), rejection(400, message));
    }
}

#[tokio::test]
async fn s15_to_s24_malformed_requests_and_unknown_routes() {
    let (_server, rest) = rest().await;
    let lower = json!({"clientid": "c", "channel": "a", "metadata": "m", "unknown": [1]});
    assert_eq!(rest.post("/send/event", &lower).await.data()["Sent"], true);
    let rejection_for = async |kind: &str, body: &str| {
        rest.call("POST", "/send/request", &[("Content-Type", kind)], body).await.rejection()
    };
    let json = "application/json";
    let (status, message) = rejection_for(json, r#"{"Timeout":"1000"}"#).await;
    assert!(status == 400 && message.starts_with("code=400, message=Unmarshal type error"), "{message}");
    let (status, message) = rejection_for(json, "{").await;
    assert!(status == 400 && message.starts_with("code=400, message="), "{message}");
    let (status, message) = rejection_for(json, r#"{"Body":"!"}"#).await;
    assert!(status == 400 && message.contains("illegal base64"), "{message}");
    assert_eq!(rejection_for("text/plain", "{}").await, rejection(400, "code=415, message=Unsupported Media Type"));
    let empty = rest.call("POST", "/send/event", &[], "").await.rejection();
    assert_eq!(empty, rejection(400, "Error 101: invalid clientID value, cannot be empty"));
    // The default content type of `curl -d`.
    let form = [("Content-Type", "application/x-www-form-urlencoded")];
    let sent = rest.call("POST", "/send/event", &form, &lower.to_string()).await;
    assert_eq!(sent.data()["Sent"], true);

    let reply = rest.get("/nope").await;
    assert_eq!((reply.status, reply.json()), (404, json!({"error_code": 404, "message": "Not Found"})));
    let reply = rest.get("/send/event").await;
    assert_eq!((reply.status, reply.json()), (405, json!({"error_code": 405, "message": "Method Not Allowed"})));

    let server = Server::start_with(Options::of(&["REST_BODY_LIMIT=1K"])).await;
    let large = json!({"ClientID": "c", "Channel": "a", "Metadata": "m".repeat(1024)});
    let reply = Rest::new(server.rest()).post("/send/event", &large).await;
    assert_eq!(reply.json(), json!({"error_code": 413, "message": "Request Entity Too Large"}));
}

#[tokio::test]
async fn s25_to_s32_commands_and_queries() {
    let (_server, rest) = rest().await;
    let channel = unique("ask");
    let request = |extra: Value| {
        let mut request =
            json!({"ClientID": "c", "Channel": channel, "Metadata": "m", "Timeout": 1000, "RequestTypeData": 1});
        request.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        request
    };
    let rows = [
        (json!({"RequestTypeData": 0}), "Error 206: invalid request type"),
        (json!({"Timeout": 0}), "Error 109: invalid set timeout value, cannot be 0 or negative"),
        (json!({"RequestTypeData": 2, "CacheKey": "k"}), "Error 116: invalid cache ttl value, cannot be 0 or negative"),
    ];
    for (extra, message) in rows {
        assert_eq!(rest.post("/send/request", &request(extra)).await.rejection(), rejection(400, message));
    }
    let (reply, took) = timed(rest.post("/send/request", &request(json!({})))).await;
    assert_eq!(reply.rejection(), rejection(400, "Error 301: timeout for request message"));
    assert!(took >= Duration::from_secs(1));

    let path = format!("/subscribe/requests?subscribe_type=queries&client_id=r&channel={channel}");
    let mut responder = rest.open(&path).await.unwrap();
    for (reply, expected) in [
        (json!({"Executed": true, "Body": HI}), (json!(HI), json!(true), Value::Null)),
        (json!({"Error": "no"}), (Value::Null, Value::Null, json!("no"))),
    ] {
        let query = request(json!({"RequestTypeData": 2, "Timeout": 60_000, "Body": "AAE="}));
        let responding = async {
            let delivered = responder.next().await;
            assert_eq!((&delivered["Body"], &delivered["Metadata"]), (&json!("AAE="), &json!("m")));
            let mut response = json!({"ClientID": "r", "RequestID": delivered["RequestID"], "ReplyChannel": delivered["ReplyChannel"]});
            response.as_object_mut().unwrap().extend(reply.as_object().unwrap().clone());
            assert_eq!(rest.post("/send/response", &response).await.data(), Value::Null);
        };
        let (got, ()) = tokio::join!(rest.post("/send/request", &query), responding);
        let got = got.data();
        assert_eq!((got["Body"].clone(), got["Executed"].clone(), got["Error"].clone()), expected);
    }
    let query = request(json!({"RequestTypeData": 2, "Timeout": 60_000, "CacheKey": unique("key"), "CacheTTL": 60}));
    let responding = async {
        let delivered = responder.next().await;
        let response = json!({"ClientID": "r", "RequestID": delivered["RequestID"], "ReplyChannel": delivered["ReplyChannel"], "Executed": true, "Body": HI});
        rest.post("/send/response", &response).await.data();
    };
    tokio::join!(rest.post("/send/request", &query), responding).0.data();
    assert_eq!(rest.post("/send/request", &query).await.data()["CacheHit"], true);
    responder.assert_silent(Duration::from_millis(300)).await;

    let response = json!({"ClientID": "r", "ReplyChannel": "x"});
    let message = "Error 117: invalid request id, cannot be empty";
    assert_eq!(rest.post("/send/response", &response).await.rejection(), rejection(400, message));
}

#[tokio::test]
async fn s33_to_s40_queues() {
    let (_server, rest) = rest().await;
    let queue = unique("queue");
    let message = |text: &str| json!({"ClientID": "c", "Channel": queue, "Metadata": text});
    let sent = rest.post("/queue/send", &message("1")).await.data();
    assert!(
        sent["MessageID"].is_string() && sent["SentAt"].as_i64().is_some_and(|time| time > 1_700_000_000_000_000_000)
    );
    let bad = json!({"ClientID": "c", "Channel": "a.*", "Metadata": "m"});
    let text =
        "Error 120: invalid queue name value, cannot be empty, contains wildcards ,white spaces and end with dot";
    let reply = rest.post("/queue/send", &bad).await.data();
    assert_eq!((&reply["IsError"], &reply["Error"]), (&json!(true), &json!(text)));
    let mut later = message("later");
    later["Policy"] = json!({"DelaySeconds": 3600});
    let delayed = rest.post("/queue/send", &later).await.data();
    let delay = delayed["DelayedTo"].as_i64().unwrap() - delayed["SentAt"].as_i64().unwrap();
    assert_eq!(delay, 3_600_000_000_000);

    let batch = json!({"BatchID": "b", "Messages": [message("2"), bad, message("3")]});
    let reply = rest.post("/queue/send_batch", &batch).await.data();
    let errors: Vec<bool> = reply["Results"].as_array().unwrap().iter().map(|it| it["IsError"] == true).collect();
    assert_eq!(
        (reply["BatchID"].as_str(), errors, &reply["HaveErrors"]),
        (Some("b"), vec![false, true, false], &json!(true))
    );
    let none = rest.post("/queue/send_batch", &json!({"BatchID": "b"})).await.rejection();
    assert_eq!(none, (400, "no messages to send".to_owned()));

    let receive_body = |max: i32, wait: i32, is_peek: bool| json!({"ClientID": "c", "Channel": queue, "MaxNumberOfMessages": max, "WaitTimeSeconds": wait, "IsPeak": is_peek});
    let texts = |reply: &Value| -> Vec<String> {
        let messages = reply["Messages"].as_array().cloned().unwrap_or_default();
        messages.iter().map(|message| message["Metadata"].as_str().unwrap_or_default().to_owned()).collect()
    };
    let peeked = rest.post("/queue/receive", &receive_body(2, 1, true)).await.data();
    assert_eq!((texts(&peeked), &peeked["IsPeak"]), (vec!["1".to_owned(), "2".to_owned()], &json!(true)));
    let received = rest.post("/queue/receive", &receive_body(3, 1, false)).await.data();
    assert_eq!((texts(&received).concat(), &received["MessagesReceived"]), ("123".to_owned(), &json!(3)));
    assert_eq!(received["Messages"][0]["Attributes"]["ReceiveCount"], 1);
    let (empty, took) = timed(rest.post("/queue/receive", &receive_body(10, 1, false))).await;
    assert!(empty.data().get("Messages").is_none() && took >= Duration::from_secs(1));
    let many = rest.post("/queue/receive", &receive_body(5000, 1, false)).await.data();
    assert!(many["IsError"] == true && many["Error"].as_str().unwrap().starts_with("Error 122"));

    for n in 0..5 {
        rest.post("/queue/send", &message(&n.to_string())).await.data();
    }
    for path in [format!("/queue/info?queue_name={queue}"), format!("/queue/info?&queue_name={queue}&x=1")] {
        let info = rest.get(&path).await.data();
        assert_eq!((&info["Info"]["TotalQueue"], &info["Info"]["Queues"][0]["Name"]), (&json!(1), &json!(queue)));
        assert_eq!((&info["Info"]["Sent"], &info["Info"]["Waiting"]), (&json!(8), &json!(5)));
    }
    let purged = rest.post("/queue/ack_all", &json!({"ClientID": "c", "Channel": queue, "WaitTimeSeconds": 1})).await;
    assert_eq!(purged.data()["AffectedMessages"], 5);
}

#[tokio::test]
async fn s42b_and_s42c_partial_receive_and_client_disconnect() {
    let (server, rest) = rest().await;
    let queue = unique("waiting");
    let client = Client::connect(&server.grpc()).await;
    client.fill(&queue, ["1", "2", "3"]).await;
    let receive_body =
        json!({"ClientID": "c", "Channel": queue, "MaxNumberOfMessages": 10, "WaitTimeSeconds": 30}).to_string();
    let connection = rest.begin("POST", "/queue/receive", &[("Content-Type", "application/json")], &receive_body).await;
    // The pending call claims all three messages and waits for more.
    kubemq_tests::wait_until("the messages to be claimed", kubemq_tests::wait::WAIT_TIMEOUT, async || {
        client.peek(&queue, 10, 0).await.messages.is_empty().then_some(())
    })
    .await;
    drop(connection);
    let receive_body = json!({"ClientID": "c", "Channel": queue, "MaxNumberOfMessages": 10, "WaitTimeSeconds": 2});
    let (reply, took) = timed(rest.post("/queue/receive", &receive_body)).await;
    assert_eq!(reply.data()["MessagesReceived"], 3);
    assert!(took >= Duration::from_secs(2), "the call must wait for ten messages");
}

#[tokio::test]
async fn s14_and_s45_to_s52_subscriptions() {
    let (_server, rest) = rest().await;
    let channel = unique("events");
    let subscribe = |extra: &str| format!("/subscribe/events?&client_id=c&{extra}");
    let rows = [
        (format!("channel={channel}"), 207),
        (format!("channel={channel}&subscribe_type=queries"), 207),
        (format!("channel={channel}&subscribe_type=events&events_store_type_data=5"), 118),
        (format!("channel={channel}&subscribe_type=events_store"), 111),
        (
            format!(
                "channel={channel}&subscribe_type=events_store&events_store_type_data=4&events_store_type_value=-1"
            ),
            112,
        ),
        (
            format!(
                "channel={channel}&subscribe_type=events_store&events_store_type_data=5&events_store_type_value=-1"
            ),
            113,
        ),
        (
            format!(
                "channel={channel}&subscribe_type=events_store&events_store_type_data=6&events_store_type_value=-1"
            ),
            114,
        ),
        ("channel=a.*&subscribe_type=events_store&events_store_type_data=1".to_owned(), 107),
    ];
    for (extra, number) in rows {
        let (status, message) = rest.open(&subscribe(&extra)).await.err().unwrap().rejection();
        assert!(status == 400 && message.starts_with(&format!("Error {number}: ")), "{extra}: {message}");
    }

    let event = |to: &str, n: usize, store: bool| json!({"ClientID": "c", "Channel": to, "Metadata": n.to_string(), "Store": store});
    let mut all = rest.open(&subscribe(&format!("subscribe_type=events&channel={channel}.*"))).await.unwrap();
    let group = subscribe(&format!("subscribe_type=events&group=g&channel={channel}.a"));
    let mut members = [rest.open(&group).await.unwrap(), rest.open(&group).await.unwrap()];
    for n in 0..10 {
        rest.post("/send/event", &event(&format!("{channel}.a"), n, false)).await.data();
    }
    for n in 0..10 {
        let got = all.next().await;
        assert_eq!((&got["Metadata"], &got["Channel"]), (&json!(n.to_string()), &json!(format!("{channel}.a"))));
        assert!(got.get("Sequence").is_none() && got.get("Timestamp").is_none());
    }
    let [first, second] = &mut members;
    let mut shared = 0;
    while shared < 10 {
        tokio::select! { _ = first.next() => shared += 1, _ = second.next() => shared += 1 }
    }
    first.assert_silent(Duration::from_millis(200)).await;
    second.assert_silent(Duration::from_millis(200)).await;

    rest.post("/send/event", &event(&channel, 1, true)).await.data();
    let stored = subscribe(&format!("subscribe_type=events_store&events_store_type_data=2&channel={channel}"));
    let got = rest.open(&stored).await.unwrap().next().await;
    assert!(got["Sequence"] == 1 && got["Timestamp"].as_u64().is_some_and(|time| time > 0), "{got}");
}

#[tokio::test]
async fn s53_to_s55_events_on_a_socket() {
    let (_server, rest) = rest().await;
    let mut socket = rest.open("/send/stream").await.unwrap();
    let channel = unique("stream");
    for n in 0..300 {
        let store = n % 2 == 0;
        socket
            .send(
                json!({"EventID": n.to_string(), "ClientId": "c", "Channel": channel, "Metadata": "m", "Store": store}),
            )
            .await;
    }
    for n in 0..300 {
        assert_eq!(socket.next().await, json!({"EventID": n.to_string(), "Sent": true}));
    }
    socket.send(json!({"ClientID": "c", "Channel": "a.*", "Metadata": "m"})).await;
    let expected = json!({"Error": "Error 107: invalid channel value, no wildcards are allowed"});
    assert_eq!(socket.next().await, expected);
    socket.send("{").await;
    assert_eq!(socket.next().await, json!({"Error": "Error 202: marshal object error"}));
    socket.send(json!({"ClientID": "c", "Channel": channel, "Metadata": "m"})).await;
    assert_eq!(socket.next().await["Sent"], true);
}

#[tokio::test]
async fn s56_queue_stream_over_a_websocket() {
    let (server, rest) = rest().await;
    let queue = unique("held");
    let client = Client::connect(&server.grpc()).await;
    client.fill(&queue, ["1", "2"]).await;
    let receive = json!({"ClientID": "c", "Channel": queue, "StreamRequestTypeData": 1, "VisibilitySeconds": 60, "WaitTimeSeconds": 5});
    let mut socket = rest.open("/queue/stream").await.unwrap();
    socket.send(&receive).await;
    assert_eq!(socket.next().await["Message"]["Body"], "MQ==");
    drop(socket);
    // The message is released long before its visibility timeout.
    kubemq_tests::wait_until("the message to be released", Duration::from_secs(30), async || {
        (client.peek(&queue, 10, 0).await.messages.len() == 2).then_some(())
    })
    .await;
    let mut socket = rest.open("/queue/stream").await.unwrap();
    socket.send(&receive).await;
    let held = socket.next().await;
    assert_eq!(held["Message"]["Body"], "MQ==", "the released message keeps its position");
    assert_eq!(held["Message"]["Attributes"]["ReceiveCount"], 2);
    socket.send(json!({"ClientID": "c", "StreamRequestTypeData": 2, "RefSequence": held["Message"]["Attributes"]["Sequence"]})).await;
    assert_eq!(socket.next().await["IsError"], Value::Null);
    assert_eq!(socket.try_next().await, Err(1000), "the exchange is complete");
    assert_eq!(kubemq_tests::client::bodies(&client.take(&queue, 1).await), ["2"]);
}

#[tokio::test]
async fn s02_and_s57_starting_and_stopping() {
    let mut server = Server::start().await;
    let rest = Rest::new(server.rest());
    let mut socket = rest.open("/subscribe/events?subscribe_type=events&client_id=c&channel=a").await.unwrap();
    let waiting = json!({"ClientID": "c", "Channel": "q", "MaxNumberOfMessages": 1, "WaitTimeSeconds": 60});
    let stopping = async {
        sleep(Duration::from_millis(300)).await;
        server.terminate();
    };
    let started = now();
    let (reply, ()) = tokio::join!(rest.post("/queue/receive", &waiting), stopping);
    assert!(reply.json()["data"]["IsError"] == true, "{reply:?}");
    assert!(now().since(started) < Duration::from_secs(30), "the call must not wait for its full timeout");
    let body = socket.next().await;
    assert!(body["message"].as_str().is_some_and(|text| text.contains("Error 205")), "{body}");
    assert_eq!(socket.try_next().await, Err(1001));
    assert!(server.wait_exit(kubemq_tests::wait::WAIT_TIMEOUT).await.success());
}

#[tokio::test]
async fn is_peek_peeks_and_a_byte_order_mark_is_ignored() {
    let (_server, rest) = rest().await;
    let message = json!({"ClientID": "c", "Channel": "q", "Metadata": "1"});
    rest.call("POST", "/queue/send", &[], &format!("\u{feff}{message}")).await.data();
    for _ in 0..2 {
        let peek = json!({"ClientID": "c", "Channel": "q", "MaxNumberOfMessages": 1, "IsPeek": true});
        assert_eq!(rest.post("/queue/receive", &peek).await.data()["MessagesReceived"], 1);
    }
}

#[tokio::test]
async fn curl_examples_in_the_manual_work() {
    let (_server, rest) = rest().await;
    let page = include_str!("../../../deploy/manual/rest.md");
    let recipes = page.split("```sh\n").nth(1).and_then(|rest| rest.split("```").next()).unwrap();
    let mut responder =
        rest.open("/subscribe/requests?subscribe_type=queries&client_id=r&channel=prices").await.unwrap();
    let address = rest.address().to_owned();
    let recipes: Vec<String> = recipes.lines().filter(|line| line.starts_with("curl ")).map(str::to_owned).collect();
    assert!(recipes.len() >= 8);
    for recipe in recipes {
        let command = recipe.replace("localhost:9090", &address);
        // `base64` breaks its output into lines after 57 bytes of input.
        let command = command.replace("printf hello", &format!("printf {}", "hello".repeat(100)));
        let run = kubemq_tests::wait::runtime().tasks.spawn_blocking("recipe", move || {
            std::process::Command::new("bash")
                .args(["-c", &format!("curl() {{ command curl --noproxy '*' -sS \"$@\"; }}; {command}")])
                .output()
        });
        let responding = async {
            if recipe.contains("prices") {
                let delivered = responder.next().await;
                let response = json!({"ClientID": "r", "RequestID": delivered["RequestID"], "ReplyChannel": delivered["ReplyChannel"], "Executed": true});
                rest.post("/send/response", &response).await.data();
            }
        };
        let (output, ()) = tokio::join!(run, responding);
        let output = output.unwrap().unwrap();
        let body: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let is_right =
            body["is_error"] == false && body["data"]["IsError"].is_null() && body["data"]["Error"].is_null();
        assert!(is_right, "{recipe}: {output:?}");
    }
}
