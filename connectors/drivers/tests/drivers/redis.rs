//! `cache.redis` against Redis.

use kubemq_connectors::engine::Phase;
use kubemq_connectors::{FailureClass, InputFormat, Target};
use kubemq_drivers::targets::redis::KIND;

use crate::compliance;
use crate::compliance::binding::{self, RunningBinding, Store};
use crate::compliance::faults::{self, Case};
use crate::compliance::{Properties, Subject, TlsProperties, connected, extended, fetch, message, request, subject};
use crate::servers::free_port;
use crate::servers::line::FaultProxy;
use crate::servers::redis::Redis;

fn properties(port: u16) -> Properties {
    vec![("url", Redis::url(port))]
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_compliance_suite() {
    let server = Redis::start().await;
    let write = |bytes: &[u8]| request(&[("method", "set"), ("key", "a")], bytes);
    let rejected = request(&[("method", "get"), ("key", "missing")], b"");
    compliance::all(&Subject {
        bad_credentials: Some(|port| vec![("url", format!("redis://:wrong-password@127.0.0.1:{port}"))]),
        read: Some(|| request(&[("method", "get"), ("key", "a")], b"")),
        ..subject(&KIND, server.process.port, properties, write, rejected)
    })
    .await;
    let url = format!("rediss://:{}@127.0.0.1:{}", Redis::PASSWORD, server.tls_port);
    let tls = TlsProperties::new(vec![("url", url)], &server.certificates.ca);
    compliance::certificates_are_checked(&KIND, &tls).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn requests_check_and_increment_the_etag() {
    let server = Redis::start().await;
    let target = connected(&KIND, &properties(server.process.port)).await;
    let set = |etag: &'static str| request(&[("method", "set"), ("key", "a"), ("etag", etag)], b"x");
    assert_eq!(target.execute(set("0")).await.unwrap().metadata["etag"], "1");
    assert_eq!(target.execute(set("1")).await.unwrap().metadata["etag"], "2");
    let stale = target.execute(set("1")).await.unwrap_err();
    assert_eq!(
        (stale.class(), stale.to_string().contains("the version is 2")),
        (FailureClass::Retryable, true),
        "{stale}"
    );
    let last = request(&[("method", "set"), ("key", "a"), ("etag", "1"), ("concurrency", "last-write")], b"y");
    target.execute(last).await.unwrap();
    let read = target.execute(request(&[("method", "get"), ("key", "a")], b"")).await.unwrap();
    assert_eq!((read.data.as_deref(), read.metadata["etag"].as_str()), (Some(&b"y"[..]), "3"));
    let delete = |etag: &'static str| request(&[("method", "delete"), ("key", "a"), ("etag", etag)], b"");
    assert_eq!(target.execute(delete("9")).await.unwrap_err().class(), FailureClass::Retryable);
    target.execute(delete("3")).await.unwrap();
    target.execute(delete("3")).await.unwrap();
    let strong = request(&[("method", "set"), ("key", "a"), ("consistency", "strong"), ("ttl", "100")], b"z");
    target.execute(strong).await.unwrap();
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn configured_key_is_rendered_from_the_message() {
    let server = Redis::start().await;
    let with = |more: &[(&'static str, &str)]| extended(properties(server.process.port), more);
    let set = connected(&KIND, &with(&[("key", "orders/{body.id}"), ("ttl", "100")])).await;
    assert_eq!(set.input_format(), InputFormat::Messages);
    set.execute(message("m1", br#"{"id":5}"#)).await.unwrap();
    let get = connected(&KIND, &with(&[("key", "orders/{body}"), ("method", "get")])).await;
    let read = get.execute(message("m2", b"5")).await.unwrap();
    assert_eq!(read.data.as_deref(), Some(&br#"{"id":5}"#[..]));
    let delete = connected(&KIND, &with(&[("key", "orders/{tags.none}"), ("method", "delete")])).await;
    let lacking = delete.execute(message("m3", b"")).await.unwrap_err();
    assert_eq!(
        (lacking.class(), lacking.to_string().as_str()),
        (FailureClass::Permanent, "the message has no tags.none")
    );
}

async fn read(target: &dyn Target, id: &str) -> Option<String> {
    binding::text_of(&fetch(target, request(&[("method", "get"), ("key", id)], b"")).await?)
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_binding_suite() {
    let server = Redis::start().await;
    let requests = connected(&KIND, &properties(server.process.port)).await;
    let store = Store {
        kind: &KIND,
        server: server.process.port,
        properties: |port| extended(properties(port), &[("key", "{body.id}")]),
        rejected: None,
    };
    let fill = |is_full| assert_eq!(server.command(&format!("config set maxmemory {}", u8::from(is_full))), "OK");
    binding::all(&store, async |id: &str| read(&*requests, id).await, Some(&fill)).await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn name_is_resolved_again_when_the_primary_becomes_a_replica() {
    let old = Redis::start().await;
    let new = Redis::start().await;
    let proxy = FaultProxy::to(old.process.port).await;
    let target = connected(&KIND, &extended(properties(proxy.port), &[("key", "{body}")])).await;
    target.execute(message("m1", b"before")).await.unwrap();
    old.command(&format!("replicaof 127.0.0.1 {}", new.process.port));
    proxy.switch_to(new.process.port);
    target.execute(message("m2", b"after")).await.unwrap();
    assert_eq!(new.command("get after"), "after");
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn sentinel_leads_to_the_new_primary() {
    let mut primary = Redis::with("repl-diskless-sync-delay 0", &[]).await;
    let replica = Redis::with(&format!("replicaof 127.0.0.1 {}", primary.process.port), &[]).await;
    replica.wait_for("info replication", "master_link_status:up").await;
    let configuration = format!(
        "sentinel monitor main 127.0.0.1 {} 1\nsentinel auth-pass main {}\nsentinel down-after-milliseconds main 1000\n\
         sentinel failover-timeout main 5000\n",
        primary.process.port,
        Redis::PASSWORD
    );
    let sentinel = Redis::with(&configuration, &["--sentinel"]).await;
    sentinel.wait_for("sentinel replicas main", "master-link-status\nok").await;
    // The first sentinel is down.
    let nodes = format!("127.0.0.1:{}", sentinel.process.port);
    let settings = [
        ("mode", "sentinel"),
        ("nodes", &nodes),
        ("master_name", "main"),
        ("sentinel_password", Redis::PASSWORD),
        ("key", "{body}"),
    ];
    let binding = RunningBinding::start(&KIND, &extended(properties(free_port()), &settings), &["before".into()]).await;
    binding.drained().await;
    assert_eq!(primary.command("get before"), "before");
    primary.process.kill();
    binding.memory.put("in", "after", &[]);
    binding.drained().await;
    assert_eq!((replica.command("get after"), binding.dead_letters()), ("after".to_owned(), Vec::new()));
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn keys_are_spread_over_a_cluster() {
    let bus_ports = [free_port(), free_port()];
    let node = async |bus_port: u16| Redis::with(&format!("cluster-enabled yes\ncluster-port {bus_port}"), &[]).await;
    let nodes = [node(bus_ports[0]).await, node(bus_ports[1]).await];
    nodes[0].command("cluster addslotsrange 0 8191");
    nodes[1].command("cluster addslotsrange 8192 16383");
    nodes[0].command(&format!("cluster meet 127.0.0.1 {} {}", nodes[1].process.port, bus_ports[1]));
    for node in &nodes {
        node.wait_for("cluster info", "cluster_state:ok").await;
    }
    let cluster = extended(properties(nodes[0].process.port), &[("mode", "cluster")]);
    let requests = connected(&KIND, &cluster).await;
    let messages = extended(cluster, &[("key", "{body.id}")]);
    let read = async |id: &str| read(&*requests, id).await;
    binding::only_bad_messages_fail_and_order_is_kept(&KIND, &messages, None, &read).await;
    assert!(nodes.iter().all(|node| node.command("dbsize") != "0"));
    for key in ["a", "b"] {
        requests.execute(request(&[("method", "set"), ("key", key)], binding::body(key, 0).as_bytes())).await.unwrap();
        assert!(read(key).await.is_some());
    }
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn command_that_timed_out_cannot_overwrite_a_later_one() {
    let server = Redis::start().await;
    let proxy = FaultProxy::to(server.process.port).await;
    let target = connected(&KIND, &extended(properties(proxy.port), &[("key", "a"), ("timeout_seconds", "1")])).await;
    proxy.strand_existing();
    // This succeeds only on a machine so slow that the connection counts as idle and is replaced.
    target.execute(message("1", b"old")).await.ok();
    compliance::retry_while_unavailable(async || target.execute(message("2", b"new")).await).await;
    proxy.release_stranded();
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    let reader = connected(&KIND, &properties(server.process.port)).await;
    assert_eq!(reader.execute(request(&[("method", "get"), ("key", "a")], b"")).await.unwrap().data.unwrap(), "new");
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn new_owner_closes_only_the_connection_of_the_former_one() {
    let server = Redis::start().await;
    let proxy = FaultProxy::to(server.process.port).await;
    let keyed = |port| extended(properties(port), &[("key", "a")]);
    let named = || {
        let clients = server.command("client list");
        let named = clients.lines().filter(|client| client.contains("name=kubemq-"));
        named.map(|client| client.split(' ').next().unwrap().to_owned()).collect::<Vec<_>>()
    };

    let _other_binding = compliance::owned(&KIND, &keyed(server.process.port), "cluster/other").await;
    let _other_cluster = compliance::owned(&KIND, &keyed(server.process.port), "other/orders").await;
    let former = compliance::owned(&KIND, &keyed(proxy.port), "cluster/orders").await;
    let before = named();
    proxy.strand_existing();
    let late = former.execute(message("1", b"old"));
    tokio::time::timeout(std::time::Duration::from_millis(300), late).await.unwrap_err();

    let next = compliance::owned(&KIND, &keyed(server.process.port), "cluster/orders").await;
    next.execute(message("2", b"new")).await.unwrap();
    let after = named();
    assert!(after.len() == 3 && after[..2] == before[..2] && after[2] != before[2], "{before:?} {after:?}");

    server.command("acl setuser app on >app ~* +set");
    let url = format!("redis://app:app@127.0.0.1:{}", server.process.port);
    let restricted = compliance::owned(&KIND, &vec![("url", url), ("key", "b".to_owned())], "cluster/b").await;
    restricted.execute(message("3", b"written")).await.unwrap();
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn set_up_faults_cost_no_message() {
    let server = Redis::start().await;
    server.command("acl setuser app on >app ~* +set");
    let url = format!("redis://app:app@127.0.0.1:{}", server.process.port);
    let settings = vec![("url", url), ("key", "{body.id}".to_owned())];
    for (case, break_it, repair) in [
        (Case::Denied, "acl setuser app -set", "acl setuser app +set"),
        (Case::Missing, "acl deluser app", "acl setuser app on >app ~* +set"),
        (Case::Full, "config set maxmemory 1", "config set maxmemory 0"),
    ] {
        let set_fault = async |is_on| drop(server.command(if is_on { break_it } else { repair }));
        faults::waits(&KIND, &settings, case, set_fault).await;
    }
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn ordinary_user_follows_sentinel_while_the_old_primary_still_takes_writes() {
    let old = Redis::start().await;
    let new = Redis::start().await;
    let sentinel = Redis::with("", &["--sentinel"]).await;
    let name_primary = |server: &Redis| {
        server.command("acl setuser app on >app ~* +@all -@dangerous");
        sentinel.command("sentinel remove main");
        assert_eq!(sentinel.command(&format!("sentinel monitor main 127.0.0.1 {} 1", server.process.port)), "OK");
    };
    name_primary(&old);
    let url = vec![("url", format!("redis://app:app@127.0.0.1:{}", sentinel.process.port))];
    let settings =
        [("mode", "sentinel"), ("master_name", "main"), ("sentinel_password", Redis::PASSWORD), ("key", "a")];
    let target = connected(&KIND, &extended(url, &settings)).await;
    target.execute(message("m", b"before")).await.unwrap();
    assert_eq!(old.command("get a"), "before");
    name_primary(&new);
    let follows = async {
        while new.command("get a") != "after" {
            target.execute(message("m", b"after")).await.unwrap();
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), follows).await.expect("writes reach the new primary");
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn cluster_outlives_the_node_in_the_url() {
    let bus_ports = [free_port(), free_port()];
    let node = async |bus_port: u16| {
        Redis::with(&format!("cluster-enabled yes\ncluster-port {bus_port}\nrepl-diskless-sync-delay 0"), &[]).await
    };
    let mut first = node(bus_ports[0]).await;
    let replica = node(bus_ports[1]).await;
    first.command("cluster addslotsrange 0 16383");
    first.command(&format!("cluster meet 127.0.0.1 {} {}", replica.process.port, bus_ports[1]));
    let id = first.command("cluster myid");
    replica.wait_for(&format!("cluster replicate {id}"), "OK").await;
    replica.wait_for("info replication", "master_link_status:up").await;
    // A replica is listed only once it has received a write.
    first.wait_for("set a 1", "OK").await;
    first.wait_for("cluster slots", &replica.command("cluster myid")).await;
    let settings = extended(properties(first.process.port), &[("mode", "cluster"), ("key", "{body}")]);
    let binding = RunningBinding::start(&KIND, &settings, &["before".into()]).await;
    binding.drained().await;
    first.process.kill();
    binding.memory.put("in", "after", &[]);
    binding.wait_for("the outage", |binding| binding.status().phase == Phase::Waiting).await;
    replica.command("cluster failover takeover");
    binding.drained().await;
    assert_eq!((replica.command("get after"), binding.dead_letters()), ("after".to_owned(), Vec::new()));
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn tombstones_delete() {
    let server = Redis::start().await;
    let requests = connected(&KIND, &properties(server.process.port)).await;
    let read = async |id: &str| {
        let data = fetch(&*requests, request(&[("method", "get"), ("key", id)], b"")).await?;
        Some(binding::text_of(&data).unwrap_or_default())
    };
    let keyed = extended(properties(server.process.port), &[("key", "{tags.kafka.key}")]);
    compliance::tombstones::mirrors_a_compacted_topic(&KIND, keyed, read).await;
}
