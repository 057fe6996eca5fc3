//! Guarantee: with the limits on channels, rules, quotas, users and grants reached at once, a cluster keeps its leader,
//! and the patterns add little to the time of a start.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{Event, QueueMessage, QueueMessagesBatchRequest, Subscribe};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::pubsub::{event, subscribe};
use kubemq_tests::rest::Rest;
use kubemq_tests::secured::with_token;
use kubemq_tests::stored::stored;
use kubemq_tests::wait::{WAIT_TIMEOUT, timeout};
use kubemq_tests::{Client, Server, message, now, wait_until};
use serde_json::{Value, json};

use crate::security::users::{ADMIN, PASSWORD, api_as, with_users};

/// The lowest default of `store.maxQueues`.
const CHANNELS: usize = 100_000;
/// Each has a channel rule, a retention rule, a user and a user group, which are the limits.
const TENANTS: usize = 1_000;
const QUOTAS: usize = 100;
const QUOTA_PATTERNS: usize = 16;
const QUOTA_CLIENTS: usize = 1_000;
const GRANTS: usize = 100;
const GROUPS_OF_USER: usize = 32;
const SUBSCRIPTIONS_OF_TENANT: usize = 5;
/// Long enough for three rounds of each periodic scan.
const OBSERVATION: Duration = Duration::from_secs(35);
const CONCURRENT_CHANGES: usize = 4;
const USER: &str = "user0";

/// Sends one message to each of [`CHANNELS`] channels, half of them queues.
async fn create_channels(server: &Server) {
    let mut api = Client::connect(&server.grpc()).await.api;

    for device in 0..CHANNELS / TENANTS / 2 {
        let names = || (0..TENANTS).map(|tenant| format!("tenant{tenant}.device{device}"));

        let messages = names().map(|name| QueueMessage { client_id: "admin".into(), ..message(&name, "x") });
        let batch = QueueMessagesBatchRequest { batch_id: "batch".into(), messages: messages.collect() };
        let response = api.send_queue_messages_batch(with_token(ADMIN, batch)).await.unwrap().into_inner();
        assert!(!response.have_errors, "{:?}", response.results.iter().find(|result| result.is_error));

        let events: Vec<Event> =
            names().map(|name| Event { client_id: "admin".into(), ..stored(&name, "x") }).collect();
        let requests = stream::iter(events).chain(stream::pending());
        let mut results = api.send_events_stream(with_token(ADMIN, requests)).await.unwrap().into_inner();
        for _ in 0..TENANTS {
            let result = results.message().await.unwrap().unwrap();
            assert!(result.sent, "{result:?}");
        }
    }
}

fn quota(number: usize) -> (String, Value) {
    let tenants = (0..QUOTA_PATTERNS).map(|pattern| (number * QUOTA_PATTERNS + pattern) % TENANTS);
    let channels: Vec<String> = tenants.map(|tenant| format!("tenant{tenant}.>")).collect();
    let clients: Vec<String> = (0..QUOTA_CLIENTS).map(|client| format!("client{number}-{client}")).collect();
    let spec = json!({"channels": channels, "maxBytes": "1GiB", "clients": clients, "maxSendRate": 1_000});

    (format!("/quotas/quota{number}"), json!({"spec": spec}))
}

fn rule(tenant: usize) -> (String, Value) {
    let for_queues = json!({"maxMessages": 100, "overflow": "drop_oldest", "deadLetterQueue": "{channel}.failed"});
    let (kind, spec) =
        if tenant.is_multiple_of(2) { ("queues", for_queues) } else { ("events_store", json!({"maxAge": "30d"})) };

    (format!("/rules/{kind}/tenant{tenant}.%2A"), json!({"spec": spec}))
}

/// With longer patterns, the grants of all tenants would exceed the size of the catalog.
fn grants(tenant: usize, kind: &str) -> Vec<Value> {
    let grant = |device| json!({"kind": kind, "pattern": format!("tenant{tenant}.d{device}.>"), "rights": ["read"]});

    (0..GRANTS).map(grant).collect()
}

fn user_group(tenant: usize) -> (String, Value) {
    (format!("/user-groups/group{tenant}"), json!({"spec": {"grants": grants(tenant, "queues")}}))
}

fn user(tenant: usize) -> (String, Value) {
    let groups: Vec<String> = (0..GROUPS_OF_USER).map(|group| format!("group{}", (tenant + group) % TENANTS)).collect();
    let spec = json!({"groups": groups, "grants": grants(tenant, "events_store")});

    (format!("/users/user{tenant}"), json!({"spec": spec, "password": PASSWORD}))
}

async fn define_patterns(server: &Server) {
    let api = api_as(server, ADMIN);
    let of_tenants = (0..TENANTS).flat_map(|tenant| [rule(tenant), user_group(tenant), user(tenant)]);

    let put = async |(path, body): (String, Value)| drop(api.ok("PUT", &path, &body).await);
    stream::iter((0..QUOTAS).map(quota).chain(of_tenants)).for_each_concurrent(CONCURRENT_CHANGES, put).await;
}

/// Subscribes with wildcards, and returns the open subscriptions after an event has reached one of them.
async fn subscribe_with_wildcards(server: &Server, sender: &Server) -> impl Sized + use<> {
    let mut subscriptions = Vec::new();
    for part in 0..SUBSCRIPTIONS_OF_TENANT {
        let mut api = Client::connect(&server.grpc()).await.api;
        for tenant in 0..TENANTS {
            let request = subscribe(SubscribeType::Events, &format!("tenant{tenant}.*.part{part}.>"), "");
            let request = with_token(ADMIN, Subscribe { client_id: "admin".into(), ..request });
            subscriptions.push(api.subscribe_to_events(request).await.unwrap().into_inner());
        }
    }

    let sent = Event { client_id: "admin".into(), ..event("tenant7.device1.part0.state", "x") };
    Client::connect(&sender.grpc()).await.api.send_event(with_token(ADMIN, sent)).await.unwrap();
    let received = timeout(WAIT_TIMEOUT, subscriptions[7].message()).await.unwrap();
    assert_eq!(received.unwrap().unwrap().channel, "tenant7.device1.part0.state");
    subscriptions
}

/// Makes the requests that visit every channel or definition, as an admin and as a user with all its grants.
async fn list_everything(server: &Server) {
    assert_eq!(server.metric("kubemq_channels"), CHANNELS as f64);

    for token in [ADMIN, &format!("{USER}:{PASSWORD}")] {
        for path in ["/overview", "/channels", "/rules", "/quotas"] {
            api_as(server, token).get(path).await;
        }
    }

    for path in ["/users", "/user-groups"] {
        assert_eq!(api_as(server, ADMIN).get(path).await["total"], TENANTS);
    }

    let statistics = Rest::new(server.http()).call("GET", "/v1/stats/queues", &[("Authorization", ADMIN)], "").await;
    assert_eq!(statistics.json()["data"]["total"], CHANNELS / 2);
}

/// [`Cluster::leader`] has no credentials.
async fn find_leader(cluster: &Cluster) -> usize {
    let leader = async || cluster.nodes.iter().position(|node| node.metric("kubemq_raft_leader") > 0.0);

    wait_until("a leader", WAIT_TIMEOUT, leader).await
}

/// Returns the shortest of three starts of a node, until it is ready.
async fn start_time(node: &mut Server) -> Duration {
    let mut shortest = Duration::MAX;

    for _ in 0..3 {
        node.stop().await;
        let started = now();
        node.restart().await;
        shortest = shortest.min(now().since(started));
    }
    shortest
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a busy machine can cause elections by itself: tests/run all"]
async fn timing_all_limits_at_once_cause_no_election_and_no_slow_start() {
    let retention: Vec<String> = (0..TENANTS).map(|tenant| format!("t{tenant}.*:events=9")).collect();
    let retention = format!("store.retention={}", retention.join(";"));
    let mut options = with_users();
    options.set(&[&format!("store.maxQueues={CHANNELS}")]);

    let mut cluster = Cluster::start_with(&options).await;
    create_channels(&cluster.nodes[0]).await;
    let follower = (find_leader(&cluster).await + 1) % 3;
    let without_patterns = start_time(&mut cluster.nodes[follower]).await;

    cluster.stop_all().await;
    cluster.nodes.iter_mut().for_each(|node| node.options().set(&[&retention]));
    cluster.start_all().await;
    let leader = find_leader(&cluster).await;
    let follower = (leader + 1) % 3;
    let terms = |cluster: &Cluster| Vec::from_iter(cluster.nodes.iter().map(|node| node.metric("kubemq_raft_term")));
    let agreed = async || Some(terms(&cluster)).filter(|terms| terms.iter().all(|term| *term == terms[0]));
    let first_terms = wait_until("all nodes to have one term", WAIT_TIMEOUT, agreed).await;

    define_patterns(&cluster.nodes[leader]).await;
    let subscriptions = subscribe_with_wildcards(&cluster.nodes[follower], &cluster.nodes[leader]).await;
    let observed_from = now();
    while now().since(observed_from) < OBSERVATION {
        list_everything(&cluster.nodes[leader]).await;
    }
    assert_eq!(terms(&cluster), first_terms);
    drop(subscriptions);

    let with_patterns = start_time(&mut cluster.nodes[follower]).await;
    println!("a start takes {with_patterns:?} with patterns, and {without_patterns:?} without");
    assert!(with_patterns <= without_patterns.mul_f64(1.5), "{with_patterns:?} against {without_patterns:?}");
}
