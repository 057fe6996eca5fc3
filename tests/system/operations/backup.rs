//! Guarantee: a backup is one point in time, only an admin gets it, and a cut or corrupt one is never restored.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};

use kubemq_proto::kubemq::Subscribe;
use kubemq_proto::kubemq::subscribe::EventsStoreType;
use kubemq_tests::client::bodies;
use kubemq_tests::cluster::send_until;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::process::binary;
use kubemq_tests::rest::Rest;
use kubemq_tests::stored::from_first;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, wait_until};

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_under_load_restores_and_a_damaged_one_does_not() {
    let (server, directory) = (Server::start().await, tempfile::tempdir().unwrap());
    let path = directory.path().join("a.backup");
    let (file, client) = (path.to_str().unwrap(), Client::connect(&server.grpc()).await);
    client.store("history", 0..100).await;
    let (count, _) = send_until(&client, async { drop(server.manage(&["backup", "save", file]).await) }).await;
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0, "only the owner may read it");
    let summary = printed(&kubemq(&["backup", "verify", file, "--output", "json"]).await, 0);
    assert_eq!(serde_json::from_str::<serde_json::Value>(&summary).unwrap()["events_store"]["messages"], 100);

    let mut restored = Server::prepare(Options::default());
    let (data, intact) = (restored.data(), std::fs::read(&path).unwrap());
    let restore = ["backup", "restore", file, "--data", data.to_str().unwrap()];
    let mut flipped = intact.clone();
    flipped[intact.len() * 3 / 4] ^= 1;
    for damaged in [&intact[..intact.len() - 1], &flipped, b"", b"not a backup at all, but some text"] {
        std::fs::write(&path, damaged).unwrap();
        assert!(printed(&kubemq(&["backup", "verify", file]).await, 1).contains(file));
        assert!(printed(&kubemq(&restore).await, 1).contains(file));
    }
    // A restore that is killed while it waits for its input can be repeated.
    let mut command = Command::new(binary());
    let mut killed =
        command.args(["backup", "restore", "-", "--data", restore[4]]).stdin(Stdio::piped()).spawn().unwrap();
    wait_until("the restore to start", WAIT_TIMEOUT, async || data.join("log").exists().then_some(())).await;
    killed.kill().and_then(|()| killed.wait()).unwrap();
    std::fs::write(&path, &intact).unwrap();
    assert!(printed(&kubemq(&restore).await, 0).contains("kubemq cluster resume"));
    assert!(printed(&kubemq(&restore).await, 1).contains("is not empty"));
    restored.restart().await;
    let saved = bodies(&Client::connect(&restored.grpc()).await.peek("sent", 1000, 1).await.messages);
    assert!(
        saved.len() <= count && saved.iter().zip(0..).all(|(body, number)| *body == format!("{number}")),
        "{saved:?}"
    );
}

#[tokio::test]
async fn a_subscriber_with_its_own_position_misses_no_event_after_a_restore() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup").display().to_string();
    let server = Server::start().await;
    Client::connect(&server.grpc()).await.store("saved", 1..=2).await;
    server.manage(&["backup", "save", &file]).await;

    // The subscriber has read three events of each channel, and the backup has only some of them.
    let mut next = [("saved", 4), ("lost", 4)];
    for _ in 0..2 {
        let mut restored = Server::prepare(Options::default());
        printed(&kubemq(&["backup", "restore", &file, "--data", restored.data().to_str().unwrap()]).await, 0);
        restored.restart().await;
        let client = Client::connect(&restored.grpc()).await;

        for (channel, next) in &mut next {
            client.store(channel, 10..15).await;
            let subscribe = Subscribe {
                events_store_type_data: EventsStoreType::StartAtSequence.into(),
                events_store_type_value: *next,
                ..from_first(channel, "job")
            };

            let mut events = client.read(subscribe).await;
            for number in 10..15 {
                let event = events.next().await;
                assert_eq!(event.body, number.to_string());
                *next = event.sequence.cast_signed() + 1;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_are_limited_to_admins_and_to_two_at_a_time() {
    let server = Server::start().await;
    let through_proxy =
        Rest::new(server.http()).call("GET", "/api/v1/backup", &[("x-forwarded-for", "10.0.0.1")], "").await;
    assert_eq!(through_proxy.status, 403, "{through_proxy:?}");

    // More than the buffers between the node and a client that does not read can hold.
    let client = Client::connect(&server.grpc()).await;
    for _ in 0..24 {
        client.fill("large", [vec![7; 1 << 20]]).await;
    }
    let begin = || {
        let (mut connection, mut status) = (TcpStream::connect(server.http()).unwrap(), [0; 12]);
        write!(connection, "GET /api/v1/backup HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        connection.read_exact(&mut status).unwrap();
        (connection, String::from_utf8_lossy(&status[9..]).into_owned())
    };
    let downloads = [begin(), begin(), begin()];
    assert_eq!(downloads.each_ref().map(|(_, status)| status.as_str()), ["200", "200", "429"]);
    drop(downloads);
    wait_until("a free slot", WAIT_TIMEOUT, async || (begin().1 == "200").then_some(())).await;
}
