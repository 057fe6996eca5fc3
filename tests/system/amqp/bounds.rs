//! Guarantee: what an AMQP client sends costs the broker bounded memory, and can end only its own connection.

use bytes::{BufMut as _, BytesMut};
use kubemq_amqp_client::protocol::{BasicPublish, TxCommit, TxSelect};
use kubemq_amqp_client::{Error, Login, Properties, Table, field};
use kubemq_tests::now;

use super::{FRAME_ERROR, PRECONDITION_FAILED, close_code, code, connect, connected, drain, log_in, next, start};

const METHOD: u8 = 1;
const CONTENT_HEADER: u8 = 2;
const BODY: u8 = 3;

/// Returns a frame on the client's channel.
fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    let size = u32::try_from(payload.len()).unwrap().to_be_bytes();

    [&[kind, 0, 1], &size[..], payload, &[0xce]].concat()
}

#[tokio::test]
async fn a_malformed_frame_closes_only_its_connection() {
    let (server, mut bystander) = connected().await;
    bystander.declare("work", Table::default()).await.unwrap();
    bystander.publish("", "work", "held").await.unwrap();

    let declare_with_endless_table = [0, 50, 0, 10, 0, 0, 1, b'q', 0, 0xff, 0xff, 0xff, 0xff];
    let malformed = [
        frame(9, b""),
        frame(METHOD, &[0, 99, 0, 99]),
        frame(METHOD, &declare_with_endless_table),
        frame(CONTENT_HEADER, &[0, 60, 0]),
        vec![METHOD, 0, 1, 0, 0, 0, 0, 0],
        vec![BODY, 0, 1, 0xff, 0xff, 0xff, 0xff],
    ];
    for bytes in malformed {
        let mut amqp = connect(&server).await;
        next(&mut amqp, "work").await;

        amqp.put_bytes(&bytes);
        assert_eq!(close_code(&mut amqp).await, FRAME_ERROR, "{bytes:?}");
    }

    assert_eq!(drain(&mut bystander, "work").await, ["held"]);
}

#[tokio::test]
async fn a_stated_length_reserves_no_memory() {
    const STATED_BYTES: u64 = 16 << 20;

    let server = start(&["limits.ingest=64MiB"]).await;
    let mut header = BytesMut::from(&[0, 60, 0, 0][..]);
    header.put_u64(STATED_BYTES);
    header.put_u16(0);

    let mut amqp = connect(&server).await;
    amqp.declare("work", Table::default()).await.unwrap();
    let mut stalled = Vec::new();
    for _ in 0..50 {
        let mut sender = connect(&server).await;
        sender.put(BasicPublish { routing_key: field("work"), ..Default::default() });
        sender.put_bytes(&[frame(CONTENT_HEADER, &header), frame(BODY, b"x")].concat());
        sender.flush().await.unwrap();
        stalled.push(sender);
    }

    // Together they have stated many times the budget, which this message needs too.
    amqp.publish("", "work", &"x".repeat(1 << 20)).await.unwrap();
    #[cfg(target_os = "linux")]
    assert!(server.peak_memory() < 25 * STATED_BYTES, "{}", server.peak_memory());
}

#[tokio::test]
async fn a_client_that_misses_two_heartbeats_loses_its_connection_and_its_messages() {
    let (server, mut amqp) = connected().await;
    amqp.declare("work", Table::default()).await.unwrap();
    amqp.publish("", "work", "held").await.unwrap();

    let mut silent = log_in(&server, Login { heartbeat: 2, ..Login::default() }).await.unwrap();
    let silent_since = now();
    silent.get("work").await.unwrap().unwrap();

    assert_eq!(silent.failure().await, Error::Lost);
    assert!(now().since(silent_since).as_secs() >= 4);
    assert!(next(&mut amqp, "work").await.redelivered);
}

#[tokio::test]
async fn a_message_may_have_the_configured_size() {
    let server = start(&["amqp.maxMessageBytes=256KiB"]).await;
    let mut amqp = connect(&server).await;
    amqp.declare("work", Table::default()).await.unwrap();
    let largest = "x".repeat(256 << 10);

    assert_eq!(code(amqp.publish("", "work", &format!("{largest}x")).await), PRECONDITION_FAILED);
    amqp.publish("", "work", &largest).await.unwrap();
    assert!(drain(&mut amqp, "work").await == [largest]);
}

#[tokio::test]
async fn an_oversized_transaction_stores_nothing_and_frees_its_share() {
    let (_server, mut amqp) = connected().await;
    amqp.declare("work", Table::default()).await.unwrap();

    amqp.call(TxSelect).await.unwrap();
    for _ in 0..33 {
        amqp.put_unconfirmed("", "work", &Properties::default(), &vec![0; 1 << 20]);
    }
    assert_eq!(code(amqp.call(TxCommit).await), PRECONDITION_FAILED);

    amqp.call(TxSelect).await.unwrap();
    amqp.put_unconfirmed("", "work", &Properties::default(), b"small");
    amqp.call(TxCommit).await.unwrap();
    assert_eq!(drain(&mut amqp, "work").await, ["small"]);
}
