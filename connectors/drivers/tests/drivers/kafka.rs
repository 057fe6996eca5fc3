//! `messaging.kafka` against Apache Kafka.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use futures_util::future::join_all;
use kubemq_connectors::{Failure, FailureClass, Item, Request, Target, isolation};
use kubemq_drivers::{sources, targets};
use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, NewPartitions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::producer::{FutureProducer, FutureRecord};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::brokers;
use crate::brokers::binding::{self, Rejected, Route, Templated};
use crate::brokers::{Broker, RunningSource, item_to_request, tagged};
use crate::compliance;
use crate::compliance::faults::{self, Case};
use crate::compliance::{
    Properties, TlsProperties, connect, connected, extended, request, retry_while_unavailable, subject,
};
use crate::servers::kafka::Kafka;
use crate::servers::line::FaultProxy;

/// A filter that matches no test, and marks this program as a driver's process.
const DRIVER_MARK: &str = "driver process";

#[tokio::test]
#[ignore = "not a test: the main function of the processes in which the other tests run their drivers"]
async fn driver_process() {
    if std::env::args().any(|argument| argument == DRIVER_MARK) {
        isolation::serve(&kubemq_drivers::REGISTRY).await.unwrap();
    }
}

fn properties(port: u16, more: &[(&'static str, &str)]) -> Properties {
    // As in the broker, each source and target gets a process of its own.
    isolation::enable(["--ignored", "--exact", "kafka::driver_process", DRIVER_MARK]);
    extended(vec![("brokers", format!("127.0.0.1:{port}"))], more)
}

fn source_properties(port: u16, topics: &str, more: &[(&'static str, &str)]) -> Properties {
    let base =
        [("topics", topics), ("consumer_group", "g"), ("initial_offset", "oldest"), ("session_timeout_ms", "6000")];
    properties(port, &[&base[..], more].concat())
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_compliance_suite() {
    let server = Kafka::start().await;
    let write = |bytes: &[u8]| request(&[("key", "YQ==")], bytes);
    let rejected = request(&[("key", "YQ==")], &vec![0; 2 << 20]);
    let with_topic = |port| properties(port, &[("topic", "a")]);
    let subject = subject(&targets::kafka::KIND, server.process.port, with_topic, write, rejected);
    compliance::all_without_connection_faults(&subject).await;
    let key = std::fs::read_to_string(&server.certificates.key).unwrap();
    let certificate = std::fs::read_to_string(&server.certificates.certificate).unwrap();
    let more =
        [("topic", "a"), ("security_protocol", "ssl"), ("client_certificate", &*certificate), ("client_key", &*key)];
    let with_client_cert = properties(server.tls_port, &more);
    let tls = TlsProperties::new(with_client_cert, &server.certificates.ca);
    compliance::certificates_are_checked(&targets::kafka::KIND, &tls).await;
    for (mechanism, user) in [("plain", "plain"), ("scram-sha-256", "scram"), ("scram-sha-512", "scram")] {
        let login = |password: &str| {
            let base = [("topic", "a"), ("security_protocol", "SASL_PLAINTEXT"), ("sasl_mechanism", mechanism)];
            properties(server.sasl_port, &[&base[..], &[("sasl_username", user), ("sasl_password", password)]].concat())
        };
        connected(&targets::kafka::KIND, &login(Kafka::PASSWORD)).await.execute(tagged(b"x", &[])).await.unwrap();
        let failure =
            connect(&targets::kafka::KIND, &login("wrong-password")).await.err().expect("the password is wrong");
        assert_eq!(failure.class(), FailureClass::Unavailable, "{failure}");
        assert!(!failure.to_string().contains("wrong-password"), "{failure}");
    }
    logs_in_again_when_its_token_expires(&server).await;
    keys_select_their_partitions(server.process.port).await;
    bad_record_fails_alone(server.process.port).await;
}

/// Starts a server whose response makes librdkafka abort the process, and returns its port.
async fn garbling_server() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let Ok(size) = client.read_u32().await else { continue };
            let mut request = vec![0; size as usize];
            client.read_exact(&mut request).await.unwrap();
            let response = [&[0, 0, 0, 12], &request[4..8], &[0, 0, 0, 0, 0x7f, 0xff, 0xff, 0xff]].concat();
            client.write_all(&response).await.unwrap();
        }
    });
    port
}

#[tokio::test]
async fn garbled_response_is_an_outage() {
    let to = properties(garbling_server().await, &[("topic", "a")]);
    let failure = connect(&targets::kafka::KIND, &to).await.err().unwrap();
    assert_eq!(failure.class(), FailureClass::Unavailable, "{failure}");
    assert!(failure.to_string().contains("does not respond like Kafka"), "{failure}");
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_binding_suite() {
    let proxy = FaultProxy::to(0).await;
    let server = Kafka::behind_proxy(proxy.port).await;
    proxy.switch_to(server.proxied_port);
    Admin::of(server.process.port).create("canary", 1, &[]).await;
    let route = Route {
        target: &targets::kafka::KIND,
        source: &sources::kafka::KIND,
        server: server.process.port,
        to: |port| properties(port, &[("topic", "canary")]),
        from: |port| source_properties(port, "canary", &[]),
        rejected: Rejected::Body(2 << 20),
        templates: &[Templated::destination("topic", "{body.id}"), Templated::other("key")],
    };
    binding::all(&route, &proxy).await;

    // The bootstrap address stays healthy, while another service takes over the advertised one.
    let to = properties(server.proxied_port, &[("topic", "canary"), ("timeout_seconds", "3")]);
    let target = connected(&targets::kafka::KIND, &to).await;
    retry_while_unavailable(async || target.execute(tagged(b"before", &[])).await).await;
    proxy.redirect(garbling_server().await);
    let failure = target.execute(tagged(b"during", &[])).await.unwrap_err();
    assert_eq!(failure.class(), FailureClass::Unavailable, "{failure}");
    assert!(failure.to_string().contains("does not respond like Kafka"), "{failure}");
    proxy.redirect(server.proxied_port);
    retry_while_unavailable(async || target.execute(tagged(b"after", &[])).await).await;
}

/// Sends requests as a binding in strict order does, and removes the confirmed ones.
async fn send_in_order(target: &dyn Target, requests: &mut Vec<Request>, batch_size: usize) -> Result<(), Failure> {
    while !requests.is_empty() {
        let outcome = match &requests[..requests.len().min(batch_size)] {
            [only] => target.execute(only.clone()).await.into(),
            batch => target.execute_batch(batch).await,
        };

        requests.drain(..outcome.confirmed.len());
        if let Some(failure) = outcome.failure {
            return Err(failure);
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a real server: tests/services"]
async fn delayed_request_does_not_overtake_a_later_one() {
    let proxy = FaultProxy::to(0).await;
    let server = Kafka::behind_proxy(proxy.port).await;
    proxy.switch_to(server.proxied_port);
    let admin = Admin::of(server.process.port);
    admin.create("prices", 1, &[]).await;

    let mut source =
        RunningSource::open(&sources::kafka::KIND, &source_properties(server.process.port, "prices", &[])).await;
    let to = properties(proxy.port, &[("topic", "prices"), ("key", "coffee"), ("timeout_seconds", "3")]);
    let target = connected(&targets::kafka::KIND, &to).await;

    // Single records and batches have a producer each, and a retry may be of the other sort.
    for (first_size, retry_size) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
        let mut requests = vec![tagged(b"old price", &[]), tagged(b"new price", &[])];
        let mut delayed = proxy.intercept(b"old price");
        let request = retry_while_unavailable(async || {
            let failure = send_in_order(&*target, &mut requests, first_size).await.unwrap_err();
            delayed.try_recv().map_err(|_| failure)
        })
        .await;
        retry_while_unavailable(async || send_in_order(&*target, &mut requests, retry_size).await).await;

        let mut connection = TcpStream::connect(("127.0.0.1", server.proxied_port)).await.unwrap();
        connection.write_all(&request).await.unwrap();
        connection.read_u32().await.expect("Kafka responds to the delayed request");
        retry_while_unavailable(async || target.execute(tagged(b"end", &[])).await).await;

        let mut values = Vec::new();
        while values.len() < 3 {
            let value = source.next().await.data;
            // A slow server can cause further timeouts, after which a record repeats.
            if value != values.last().cloned().unwrap_or(Bytes::from("end")) {
                values.push(value);
            }
        }
        assert_eq!(values, ["old price", "new price", "end"], "batches of {first_size}, then of {retry_size}");
    }
    source.stop().await;
}

async fn logs_in_again_when_its_token_expires(server: &Kafka) {
    const LIFETIME_SECONDS: u64 = 6;
    let issue = async |body: String| {
        assert_eq!(body, "grant_type=client_credentials&scope=kafka");
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        let claims = serde_json::json!({ "sub": "tester", "iat": now - 1, "exp": now + LIFETIME_SECONDS + 1 });
        let [header, claims] =
            [r#"{"alg":"none"}"#.to_owned(), claims.to_string()].map(|part| URL_SAFE_NO_PAD.encode(part));
        serde_json::json!({ "access_token": format!("{header}.{claims}."), "expires_in": LIFETIME_SECONDS }).to_string()
    };
    let port = crate::clouds::listen(axum::Router::new().route("/token", axum::routing::post(issue))).await;
    let url = format!("http://127.0.0.1:{port}/token");
    let login = [
        ("topic", "a"),
        ("security_protocol", "sasl_plaintext"),
        ("sasl_mechanism", "oauthbearer"),
        ("sasl_username", "client"),
        ("sasl_password", "secret"),
        ("oauth_token_url", &url),
        ("oauth_scope", "kafka"),
    ];
    let target = connected(&targets::kafka::KIND, &properties(server.sasl_port, &login)).await;
    for _ in 0..LIFETIME_SECONDS + 3 {
        retry_while_unavailable(async || target.execute(tagged(b"x", &[])).await).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

async fn keys_select_their_partitions(port: u16) {
    Admin::of(port).create("keys", 7, &[]).await;
    // FNV-1a of "a" is -468965076, and Kafka's own tests give -790332482 as murmur2 of "foobar".
    for (partitioner, key, partition) in
        [("", "a", 468_965_076 % 7), ("murmur2", "foobar", (-790_332_482 & i32::MAX) % 7)]
    {
        let to =
            properties(port, &[("topic", "keys"), ("key", key), ("partitioner", partitioner), ("compression", "zstd")]);
        let target = connected(&targets::kafka::KIND, &to).await;
        let response = retry_while_unavailable(async || target.execute(tagged(b"x", &[])).await).await;
        assert_eq!(response.metadata["partition"], partition.to_string(), "{partitioner}");
    }
}

/// A compacted topic rejects the whole batch if one of its records has no key.
async fn bad_record_fails_alone(port: u16) {
    Admin::of(port).create("compacted", 1, &[("cleanup.policy", "compact")]).await;
    let to = properties(port, &[("topic", "compacted"), ("timeout_seconds", "60")]);
    let target = connected(&targets::kafka::KIND, &to).await;
    let sending = (0..40).map(async |number| {
        let is_bad = number % 20 == 10;
        let sent = target.execute(tagged(b"x", if is_bad { &[] } else { &[("kafka.key", "k")] })).await;
        assert_eq!(sent.as_ref().err().map(Failure::class), is_bad.then_some(FailureClass::Permanent), "{sent:?}");
    });
    join_all(sending).await;

    // In a batch, an invalid request shifts no result, and the others are stored in order.
    let valid = tagged(b"x", &[("kafka.key", "k")]);
    let results = target.execute_unordered(&[valid.clone(), tagged(b"x", &[("kafka.key_b64", "?")]), valid]).await;
    let offsets: Vec<_> = results.iter().map(|result| result.as_ref().map(|done| &*done.metadata["offset"])).collect();
    assert!(
        matches!(offsets[..], [Ok("38"), Err(failure), Ok("39")] if failure.class() == FailureClass::Permanent),
        "{offsets:?}"
    );
    let results = target.execute_unordered(&[tagged(b"x", &[]), tagged(b"y", &[])]).await;
    assert!(matches!(results[..], [Err(_), Err(_)]), "{results:?}");
}

/// Changes topics, and writes to a chosen partition.
struct Admin {
    config: ClientConfig,
    client: AdminClient<DefaultClientContext>,
}

impl Admin {
    fn of(port: u16) -> Self {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", format!("127.0.0.1:{port}")).set("allow.auto.create.topics", "false");
        Self { client: config.create().unwrap(), config }
    }

    /// Fails if the topic exists.
    async fn create(&self, name: &str, partitions: i32, config: &[(&str, &str)]) {
        let topic = NewTopic { config: config.to_vec(), ..NewTopic::new(name, partitions, TopicReplication::Fixed(1)) };
        self.client.create_topics([&topic], &AdminOptions::new()).await.unwrap().remove(0).unwrap();
    }

    async fn write(&self, topic: &str, partition: i32, bodies: &[&str]) {
        let producer: FutureProducer = self.config.create().unwrap();
        for body in bodies {
            let record = || FutureRecord::<str, str>::to(topic).partition(partition).payload(body);
            // A new partition takes a moment to become known.
            let send = async || producer.send(record(), None).await.map_err(|(error, _)| Failure::unavailable(error));
            retry_while_unavailable(send).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a real server: tests/services"]
async fn source_follows_changes_of_its_topic() {
    let server = Kafka::start().await;
    let port = server.process.port;
    let options = AdminOptions::new();
    let admin = Admin::of(port);
    let newest = [("initial_offset", "newest"), ("assignment_strategy", "cooperative-sticky")];
    let mut source = RunningSource::open(&sources::kafka::KIND, &source_properties(port, "later", &newest)).await;
    source.assert_no_item().await;
    admin.create("later", 1, &[]).await;
    admin.write("later", 0, &["of a new topic"]).await;
    assert_eq!(source.next().await.data, "of a new topic");
    admin.client.create_partitions([&NewPartitions::new("later", 2)], &options).await.unwrap().remove(0).unwrap();
    admin.write("later", 1, &["of a new partition"]).await;
    assert_eq!(source.next().await.data, "of a new partition");
    source.stop().await;

    // The new topic is shorter than the old one, and then longer.
    admin.create("again", 1, &[]).await;
    let from = source_properties(port, "again", &[("consumer_group", "again")]);
    let mut source = RunningSource::open(&sources::kafka::KIND, &from).await;
    for bodies in [&["a", "b"][..], &["c"], &["d", "e", "f"]] {
        if bodies[0] != "a" {
            admin.client.delete_topics(&["again"], &options).await.unwrap().remove(0).unwrap();
            admin.create("again", 1, &[]).await;
        }
        admin.write("again", 0, bodies).await;
        let mut missing: BTreeSet<&[u8]> = bodies.iter().map(|body| body.as_bytes()).collect();
        while !missing.is_empty() {
            let data = source.next().await.data;
            missing.retain(|body| *body != data);
        }
    }
    source.stop().await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn records_of_a_key_are_delivered_once_and_in_order() {
    let mut server = Kafka::start().await;
    let port = server.process.port;
    let broker = Broker {
        target: &targets::kafka::KIND,
        target_properties: properties(port, &[("topic", "a"), ("key", "one")]),
        source: &sources::kafka::KIND,
        source_properties: source_properties(port, "a", &[]),
    };
    brokers::all(&broker, async || server.process.crash_and_restart().await).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn a_record_survives_a_channel() {
    let server = Kafka::start().await;
    let port = server.process.port;
    let out = connected(&targets::kafka::KIND, &properties(port, &[("topic", "first")])).await;
    let mirror = connected(&targets::kafka::KIND, &properties(port, &[("topic", "{channel}")])).await;
    let plain = [
        ("kafka.key", "k"),
        ("kafka.timestamp_ms", "1700000000123"),
        ("kafka.h.a", "1"),
        ("kafka.h.a.1", "2"),
        ("kafka.h.empty", ""),
        ("kafka.h.null", ""),
        ("kafka.header_order", r#"["null","a","empty","a"]"#),
        ("kafka.null_headers", "[0]"),
    ];
    let binary = [("kafka.key_b64", "/wA="), ("kafka.h64.b", "/w=="), ("kafka.timestamp_ms", "5")];
    out.execute(tagged(b"body", &plain)).await.unwrap();
    out.execute(tagged(b"", &[&binary[..], &[("kafka.tombstone", "true")]].concat())).await.unwrap();
    out.execute(tagged(b"", &[("kafka.timestamp_ms", "6")])).await.unwrap();
    let read = async |topic: &str| {
        let mut source =
            RunningSource::open(&sources::kafka::KIND, &source_properties(port, topic, &[("consumer_group", topic)]))
                .await;
        let mut items = vec![source.next().await, source.next().await, source.next().await];
        source.stop().await;
        items.sort_by(|a, b| a.data.cmp(&b.data).then_with(|| a.tags.len().cmp(&b.tags.len())));
        items
    };
    let first = read("first").await;
    for item in &first {
        mirror.execute(item_to_request(item)).await.unwrap();
    }
    let contents = |items: &[Item]| -> Vec<(Bytes, BTreeMap<String, String>)> {
        let is_position = |name: &str| ["kafka.topic", "kafka.partition", "kafka.offset"].contains(&name);
        let tags = |item: &Item| item.tags.iter().filter(|(name, _)| !is_position(name)).cloned().collect();
        items.iter().map(|item| (item.data.clone(), tags(item))).collect()
    };
    let expected = |tags: &[(&str, &str)]| tags.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())).collect();
    let all = contents(&first);
    assert_eq!(all[2], ("body".into(), expected(&plain)));
    assert_eq!(all[1], ("".into(), expected(&[&binary[..], &[("kafka.tombstone", "true")]].concat())));
    assert_eq!(all[0], ("".into(), expected(&[("kafka.timestamp_ms", "6")])));
    assert_eq!(contents(&read("mirror").await), all);
}

/// We read the records of Kafka's own clients with every compression codec, and they read ours.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a real server: tests/services"]
async fn interoperates_with_the_java_clients() {
    let server = Kafka::start().await;
    let port = server.process.port;
    let mut source =
        RunningSource::open(&sources::kafka::KIND, &source_properties(port, "", &[("topics_regex", "their.*")])).await;
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let body = codec.repeat(100);
        server.write("theirs", codec, &format!("a:1,a:2\tkey\t{body}"));
        let item = source.next().await;
        assert_eq!(item.data, body);
        for (name, value) in [("kafka.key", "key"), ("kafka.h.a", "1"), ("kafka.h.a.1", "2")] {
            assert!(item.tags.contains(&(name.into(), value.into())), "{name} is missing: {:?}", item.tags);
        }
    }
    source.stop().await;
    let target = connected(&targets::kafka::KIND, &properties(port, &[("topic", "ours")])).await;
    let tags = [("kafka.key", "key"), ("kafka.h.a", "1"), ("kafka.h.a.1", "2")];
    target.execute(tagged(b"body", &tags)).await.unwrap();
    assert_eq!(server.read("ours"), "a:1,a:2\tkey\tbody");
}

/// Members join and leave, one of them by crashing, and every record is delivered.
#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn group_shares_partitions_and_misses_no_record() {
    let server = Kafka::start().await;
    let port = server.process.port;
    let target = connected(&targets::kafka::KIND, &properties(port, &[("topic", "a"), ("key", "{body}")])).await;
    let from = source_properties(port, "a", &[("commit_interval_ms", "10")]);
    let send = async |numbers: std::ops::Range<u32>| {
        for number in numbers {
            target.execute(tagged(number.to_string().as_bytes(), &[])).await.unwrap();
        }
    };
    let number = |item: Item| std::str::from_utf8(&item.data).unwrap().parse::<u32>().unwrap();
    let mut seen: BTreeSet<u32> = BTreeSet::new();
    let mut first = RunningSource::open(&sources::kafka::KIND, &from).await;
    let mut second = RunningSource::open(&sources::kafka::KIND, &from).await;
    let mut sent = 0;
    let mut by_first = 0;
    let mut by_second = 0;
    // The server decides when a member gets its partitions, so keep producing until both members have received records.
    let both = async {
        while seen.len() < sent as usize || by_first == 0 || by_second == 0 {
            if seen.len() == sent as usize {
                send(sent..sent + 100).await;
                sent += 100;
            }
            tokio::select! {
                biased;
                item = first.next() => { by_first += 1; seen.insert(number(item)); }
                item = second.next() => { by_second += 1; seen.insert(number(item)); }
            }
        }
    };
    timeout(Duration::from_secs(120), both).await.expect("both members are assigned partitions");
    first.abort();
    send(sent..sent + 300).await;
    while seen.len() < sent as usize + 300 {
        seen.insert(number(second.next().await));
    }
    second.stop().await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn logs_in_to_msk_with_aws_credentials() {
    let server = Kafka::like_msk().await;
    let login = |secret: &str, more: &[(&'static str, &str)]| {
        let iam = [("security_protocol", "sasl_plaintext"), ("sasl_mechanism", "aws_msk_iam"), ("region", "us-east-1")];
        let keys = [("aws_key", "key"), ("aws_secret_key", secret), ("token", "session/token")];
        compliance::extended(compliance::extended(properties(server.sasl_port, &iam), &keys), more)
    };
    let target = connected(&targets::kafka::KIND, &login("secret", &[("topic", "a")])).await;
    retry_while_unavailable(async || target.execute(tagged(b"x", &[])).await).await;
    let reading = login("secret", &[("topics", "a"), ("consumer_group", "g"), ("initial_offset", "oldest")]);
    let mut source = RunningSource::open(&sources::kafka::KIND, &reading).await;
    assert_eq!(source.next().await.data, "x");
    source.stop().await;
    let wrong = login("wrong-password", &[("topic", "a")]);
    let failure = async { connect(&targets::kafka::KIND, &wrong).await?.probe().await }.await.unwrap_err();
    assert_eq!(failure.class(), FailureClass::Unavailable, "{failure}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a real server: tests/services"]
async fn messages_wait_for_a_right_and_a_topic() {
    let server = Kafka::restricted().await;
    let admin = Admin::of(server.process.port);
    let to = properties(server.process.port, &[("topic", "faulty"), ("timeout_seconds", "3")]);
    admin.create("faulty", 1, &[]).await;
    let deny = async |is_on| tokio::task::block_in_place(|| server.set_denied("faulty", is_on));
    faults::waits(&targets::kafka::KIND, &to, Case::Denied, deny).await;
    let delete = async |is_on: bool| {
        if is_on {
            admin.client.delete_topics(&["faulty"], &AdminOptions::new()).await.unwrap().remove(0).unwrap();
            // The controller responds before the broker has removed the topic.
            let is_gone = async || {
                let metadata = admin.client.inner().fetch_metadata(None, Duration::from_secs(60)).unwrap();
                metadata.topics().is_empty().then_some(()).ok_or_else(|| Failure::unavailable("the topic exists"))
            };
            retry_while_unavailable(is_gone).await;
        } else {
            admin.create("faulty", 1, &[]).await;
        }
    };
    faults::waits(&targets::kafka::KIND, &to, Case::Missing, delete).await;
}
