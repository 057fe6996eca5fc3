use std::sync::Arc;
use std::time::Duration;

use kubemq_formats::{Enqueue, Message, Policy};
use kubemq_gateway::receive::Take;
use kubemq_node::Node;
use kubemq_runtime::Runtime;
use kubemq_storage::fs::{Disk as _, MemoryDisk};

use super::format::{Encoder, Record};
use super::*;
use crate::start::tests::{options, start, start_with};

pub(super) async fn scratch() -> Scratch {
    let disk = MemoryDisk::default();
    disk.create_dir_all("/tmp".as_ref()).await.unwrap();
    Scratch { disk: Arc::new(disk), path: "/tmp/scratch".into() }
}

async fn verify(mut backup: &[u8]) -> Result<Summary, BackupError> {
    super::verify(&mut backup, scratch().await).await
}

pub(super) async fn send(node: &Node, channel: &str, body: &str, delay_seconds: u32) {
    let policy = Some(Policy { delay_seconds, ..Policy::default() });
    let client = "c".to_owned();
    let channel = channel.to_owned();
    let body = body.to_owned().into();
    let message = Message { client, channel, body, ..Message::default() };
    node.session().sender().send(Enqueue { policy, ..message.into() }).await.result.unwrap();
}

pub(crate) fn directory_on(disk: &MemoryDisk) -> Directory {
    Directory { disk: Arc::new(disk.clone()), data: options().data, log: options().log, runtime: Runtime::real() }
}

pub(crate) async fn bytes_of(node: &Node) -> Vec<u8> {
    let (mut pieces, saving) = save(node.gateway()).await.unwrap();
    let mut all = Vec::new();
    while let Some(piece) = pieces.recv().await {
        all.extend(piece);
    }
    saving.await.unwrap().unwrap();
    all
}

/// Returns a backup with one settled, one nacked, one waiting and one delayed message.
async fn small_backup() -> Vec<u8> {
    let (node, _) = start(&MemoryDisk::default()).await;
    for body in ["settled", "nacked", "waiting"] {
        send(&node, "q", body, 0).await;
    }
    send(&node, "q", "delayed", 3600).await;
    let session = node.session();
    let mut held = session.receiver().take(Take::new("q", 2, session.after(Duration::from_secs(30)))).await.unwrap();
    held.ack(&[1]).await.unwrap();
    held.nack(&[2]).await.unwrap();
    drop(held);
    let backup = bytes_of(&node).await;
    node.stop().await;
    backup
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_node_has_the_messages_a_new_id_and_is_on_hold() {
    let backup = small_backup().await;
    let disk = MemoryDisk::default();
    let directory = directory_on(&disk);
    let (summary, id) = restore(&mut &backup[..], &directory).await.unwrap();
    assert_eq!(summary.queues, KindTotals { channels: 1, messages: 3 });
    assert!(summary.header.cluster_id.is_some_and(|old| old != id));

    let (node, _) = start(&disk).await;
    let again = verify(&bytes_of(&node).await).await.unwrap();
    assert_eq!((again.queues, again.header.cluster_id), (summary.queues, Some(id)));
    let session = node.session();
    let held = session.receiver().take(Take::new("q", 2, session.after(Duration::from_secs(30)))).await.unwrap();
    let received: Vec<_> = held.deliveries.iter().map(|delivery| (delivery.sequence, delivery.receive_count)).collect();
    assert_eq!(received, [(3, 1), (4, 2)]);
    assert!(held.deliveries[1].message.windows(6).any(|text| text == b"nacked"));
    assert_eq!((crate::hold::end(&session).await, crate::hold::end(&session).await), (Ok(true), Ok(false)));
    drop(held);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_backup_retains_only_what_it_has_yet_to_read() {
    let mut options = options();
    options.log.segment_bytes = 1 << 20;
    let (node, _) = start_with(options, crate::Options::default(), &MemoryDisk::default()).await;
    let log_bytes = || node.log().segments().iter().map(|segment| segment.bytes).sum::<u64>();
    for _ in 0..60 {
        send(&node, "q", &"x".repeat(400_000), 0).await;
    }

    let (mut pieces, saving) = save(node.gateway()).await.unwrap();
    let mut backup = Vec::new();
    while backup.len() < 6_000_000 {
        backup.extend_from_slice(&pieces.recv().await.unwrap());
    }

    node.session().receiver().purge("c", "q").await.unwrap();
    node.raft().snapshot().await.unwrap();
    assert!((5_000_000..20_000_000).contains(&log_bytes()), "{}", log_bytes());
    assert!(node.gateway().backup_source().withholds_space());

    while let Some(piece) = pieces.recv().await {
        backup.extend_from_slice(&piece);
    }
    saving.await.unwrap().unwrap();
    assert_eq!(verify(&backup).await.unwrap().queues, KindTotals { channels: 1, messages: 60 });
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_cut_flipped_bit_and_appended_byte_is_detected() {
    let backup = small_backup().await;
    assert_eq!(verify(&backup).await.unwrap().bytes, backup.len() as u64);
    let is_rejected = |bytes: &[u8]| {
        let mut decoder = Decoder::default();
        bytes.chunks(100).try_for_each(|piece| decoder.check(piece)).and_then(|()| decoder.finish()).is_err()
    };
    for at in 0..backup.len() {
        let mut flipped = backup.clone();
        flipped[at] ^= 1 << (at % 8);
        assert!(is_rejected(&flipped) && is_rejected(&backup[..at]), "byte {at}");
    }
    assert!(is_rejected(&[&backup[..], b"\n"].concat()) && !is_rejected(&backup));
    assert!(matches!(verify(&backup[..backup.len() - 1]).await, Err(BackupError::Format(FormatError::Truncated(_)))));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_body_or_another_state_is_detected_despite_valid_checksums() {
    let backup = small_backup().await;
    let rewritten = async |skipped_bodies: usize, digest_error: u64| {
        let mut decoder = Decoder::default();
        let mut encoder = Encoder::default();
        let mut header = None;
        let mut out = Vec::new();
        decoder.push(&backup);
        while let Some(record) = decoder.next_record().unwrap() {
            match record {
                Record::Header(read) => header = Some(Header { digest: read.digest ^ digest_error, ..read }),
                Record::Meta(meta) => out.extend(encoder.start(header.as_ref().unwrap(), &meta)),
                Record::State(chunk) => out.extend(encoder.state(&chunk)),
                Record::Bodies(bodies) => {
                    for body in &bodies[skipped_bodies..] {
                        assert_eq!(encoder.body(body.entry, body.part, body.time, &body.bytes), None);
                    }
                }
            }
        }
        out.extend(encoder.end());
        verify(&out).await
    };
    assert!(rewritten(0, 0).await.is_ok());
    assert!(matches!(rewritten(1, 0).await, Err(BackupError::MissingBody { .. })));
    assert!(matches!(rewritten(0, 1).await, Err(BackupError::Digest)));
}

/// Versions up to 0.4.0 saved large backups like this.
#[tokio::test(flavor = "multi_thread")]
async fn bodies_that_are_repeated_and_out_of_order_are_restored() {
    let backup = small_backup().await;
    let mut decoder = Decoder::default();
    decoder.push(&backup);
    let records: Vec<Record> = std::iter::from_fn(|| decoder.next_record().unwrap()).collect();
    let [Record::Header(header), Record::Meta(meta), Record::State(state), Record::Bodies(bodies)] = &records[..]
    else {
        panic!("{records:?}")
    };

    let mut encoder = Encoder::default();
    let mut old = encoder.start(&Header { messages: None, ..header.clone() }, meta).to_vec();
    old.extend(encoder.state(state));
    while old.len() < 2 * format::BATCH_BYTES {
        for body in bodies.iter().rev() {
            old.extend(encoder.body(body.entry, body.part, body.time, &body.bytes).unwrap_or_default());
        }
    }
    old.extend(encoder.end());

    let disk = MemoryDisk::default();
    let directory = directory_on(&disk);
    restore(&mut &old[..], &directory).await.unwrap();

    let (node, _) = start(&disk).await;
    for body in bodies {
        assert_eq!(node.log().read_part(body.entry, body.part).await.unwrap().bytes, body.bytes);
    }
    node.stop().await;
}
