//! `cache.memcached` against Memcached.

use kubemq_drivers::targets::memcached::KIND;

use crate::compliance;
use crate::compliance::binding::{self, Store};
use crate::compliance::{Properties, Subject, TlsProperties, connected, extended, fetch, message, request, subject};
use crate::servers::memcached::Memcached;

fn properties(port: u16) -> Properties {
    vec![("hosts", format!("127.0.0.1:{port}"))]
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_compliance_suite() {
    let server = Memcached::start().await;
    let write = |bytes: &[u8]| request(&[("method", "set"), ("key", "a")], bytes);
    let rejected = request(&[("method", "set"), ("key", "a")], &vec![0; 9 << 20]);
    compliance::all(&Subject {
        read: Some(|| request(&[("method", "get"), ("key", "a")], b"")),
        ..subject(&KIND, server.process.port, properties, write, rejected)
    })
    .await;
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn connections_can_use_tls() {
    let server = Memcached::encrypted().await;
    let read = |path| std::fs::read_to_string(path).unwrap();
    let certificates = &server.certificates;
    let mut with_client_cert = properties(server.process.port);
    with_client_cert.push(("client_certificate", read(&certificates.certificate)));
    with_client_cert.push(("client_key", read(&certificates.key)));
    let tls = TlsProperties::new(with_client_cert, &certificates.ca);
    compliance::certificates_are_checked(&KIND, &tls).await;
    let target = connected(&KIND, &tls.trusting).await;
    let value = vec![7; 1 << 20];
    target.execute(request(&[("method", "set"), ("key", "a")], &value)).await.unwrap();
    let response = target.execute(request(&[("method", "get"), ("key", "a")], b"")).await.unwrap();
    assert!(response.data.unwrap() == value, "the value came back changed");
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn keys_are_spread_over_hosts() {
    let one = Memcached::start().await;
    let two = Memcached::start().await;
    let both = format!("127.0.0.1:{}, 127.0.0.1:{}", one.process.port, two.process.port);
    let set = connected(&KIND, &vec![("hosts", both), ("key", "k{body}".into())]).await;
    for number in 0..50 {
        set.execute(message("m", number.to_string().as_bytes())).await.unwrap();
    }
    let first = connected(&KIND, &properties(one.process.port)).await;
    let second = connected(&KIND, &properties(two.process.port)).await;
    let mut on_first = 0;
    for number in 0..50 {
        let get = request(&[("method", "get"), ("key", &format!("k{number}"))], b"");
        let from_first = first.execute(get.clone()).await;
        let from_second = second.execute(get).await;
        assert_ne!(from_first.is_ok(), from_second.is_ok(), "k{number} is on exactly one host");
        on_first += usize::from(from_first.is_ok());
    }
    assert!((5..45).contains(&on_first), "{on_first} of 50 are on the first host");
    let blank = first.execute(request(&[("method", "get"), ("key", "a b")], b"")).await.unwrap_err();
    assert!(blank.to_string().starts_with("`key`"), "{blank}");
}

#[tokio::test]
#[ignore = "needs a real server: tests/services"]
async fn passes_the_binding_suite() {
    let server = Memcached::start().await;
    let requests = connected(&KIND, &properties(server.process.port)).await;
    let store = Store {
        kind: &KIND,
        server: server.process.port,
        // This TTL ends after 2038.
        properties: |port| extended(properties(port), &[("key", "{body.id}"), ("ttl", "7300d")]),
        rejected: None,
    };
    let read =
        async |id: &str| binding::text_of(&fetch(&*requests, request(&[("method", "get"), ("key", id)], b"")).await?);
    binding::all(&store, read, None).await;
}
