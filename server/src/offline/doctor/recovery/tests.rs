use std::path::PathBuf;
use std::time::Duration;

use kubemq_gateway::receive::Take;
use kubemq_node::Node;
use kubemq_port_kubemq::api::KubemqApi as _;
use kubemq_proto::kubemq::{Event, QueueMessage, QueueMessagePolicy};
use kubemq_storage::fs::MemoryDisk;

use super::*;
use crate::offline::doctor::export::ExportLine;
use crate::offline::doctor::tests::start;

/// The number of bits flipped in each file.
const FLIPS: u64 = 150;

/// The exported lines, without their sequences.
type ExportedLines = BTreeSet<String>;

fn message(number: u64, delay_seconds: i32) -> QueueMessage {
    QueueMessage {
        client_id: "c".to_owned(),
        channel: "orders".to_owned(),
        metadata: format!("about {number}"),
        body: format!("<message {number}>{}", "x".repeat(500)).into(),
        tags: [("number".to_owned(), number.to_string())].into(),
        policy: Some(QueueMessagePolicy { delay_seconds, ..QueueMessagePolicy::default() }),
        ..QueueMessage::default()
    }
}

async fn fill(node: &Node, numbers: std::ops::Range<u64>) {
    for number in numbers {
        assert!(!node.session().kubemq().send(message(number, 0)).await.unwrap().is_error);
        let event = Event {
            event_id: format!("e{number}"),
            client_id: "c".to_owned(),
            channel: "log".to_owned(),
            metadata: "stored".to_owned(),
            body: format!("<event {number}>").into(),
            store: true,
            ..Event::default()
        };
        let stored = node.session().kubemq().send_event(event).await.unwrap();
        assert!(stored.sent, "{stored:?}");
    }
}

/// Returns the disk of a stopped node that has run every kind of operation. It has two snapshots and log entries after
/// them.
async fn stopped_node() -> (MemoryDisk, Runtime) {
    let disk = MemoryDisk::default();
    let node = start(&disk).await;
    fill(&node, 1..31).await;
    node.raft().snapshot().await.unwrap();
    fill(&node, 31..51).await;
    assert!(!node.session().kubemq().send(message(900, 3600)).await.unwrap().is_error);
    let deadline = node.gateway().runtime().clock.now() + Duration::from_secs(5);
    let take = Take::new("orders", 5, deadline);
    let mut held = node.session().receiver().take(take).await.unwrap();
    held.ack(&[1, 2, 3]).await.unwrap();
    held.nack(&[4]).await.unwrap();
    drop(held);
    node.raft().snapshot().await.unwrap();
    fill(&node, 51..81).await;
    node.stop().await;
    (disk, Runtime::real())
}

/// Returns the readable lines, the unreadable lines, and whether any problem was reported.
async fn export(disk: &MemoryDisk, runtime: &Runtime) -> (ExportedLines, Vec<String>, bool) {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let data = Path::new("/data");
    let salvage = Salvage::open(Arc::clone(&disk), &data.join("log")).await.unwrap();
    let is_corrupt = !salvage.report().findings.is_empty();
    let mut recovered = RecoveredState::open(&disk, runtime, data, salvage).await.unwrap();
    let (mut readable, mut unreadable) = (ExportedLines::new(), Vec::new());
    let result: Result<(), serde_json::Error> = recovered
        .for_each_message(|item| {
            let line = ExportLine::new(&item);
            let text = serde_json::to_string(&line)?;
            if line.is_readable() {
                // A sequence may be lower if earlier entries are lost.
                let mut value: serde_json::Value = serde_json::from_str(&text)?;
                value["sequence"].take();
                readable.insert(value.to_string());
            } else {
                unreadable.push(text);
            }
            Ok(())
        })
        .await;
    result.unwrap();
    let has_problems = is_corrupt || !recovered.warnings().is_empty();
    (readable, unreadable, has_problems)
}

#[tokio::test(flavor = "multi_thread")]
async fn healthy_directory_exports_all_unsettled_messages() {
    let (disk, runtime) = stopped_node().await;
    let (readable, unreadable, has_problems) = export(&disk, &runtime).await;
    assert!(unreadable.is_empty() && !has_problems, "{unreadable:?}");
    // 80 sent, 3 acked, 1 requeued as a copy, 1 delayed; 80 events.
    assert_eq!(readable.len(), 80 - 3 + 1 + 80);
    let lines: Vec<serde_json::Value> = readable.iter().map(|line| serde_json::from_str(line).unwrap()).collect();
    for number in (4..81).chain([900]) {
        let sent = message(number, 0);
        let is_sent = |line: &&serde_json::Value| line["metadata"] == sent.metadata.as_str();
        let line = lines.iter().find(is_sent).unwrap_or_else(|| panic!("message {number} is missing"));
        let body = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, &sent.body);
        assert_eq!((&line["body"], &line["tags"]["number"]), (&body.into(), &number.to_string().into()));
        assert_eq!((line["channel"].as_str(), line["client_id"].as_str()), (Some("orders"), Some("c")));
        assert_eq!(line["kind"], "queues");
        assert_eq!(line["receive_count"].as_u64(), (number == 4).then_some(1));
        assert_eq!(line["due"].is_u64(), number == 900);
        assert!(line["time"].is_u64());
    }
    let events = lines.iter().filter(|line| line["kind"] == "events_store" && line["metadata"] == "stored");
    assert_eq!(events.count(), 80);
}

#[tokio::test(flavor = "multi_thread")]
async fn any_bit_flip_loses_at_most_one_message_and_never_silently() {
    let (disk, runtime) = stopped_node().await;
    let (baseline, ..) = export(&disk, &runtime).await;
    let settled: Vec<String> = (1..4).map(|number| format!("\"about {number}\"")).collect();
    let mut files: Vec<PathBuf> = Vec::new();
    for dir in ["/data/log", "/data/snapshots"] {
        let names = disk.list(Path::new(dir)).await.unwrap();
        files.extend(names.into_iter().map(|name| Path::new(dir).join(name)));
    }
    let (mut reported, mut lost) = (0, 0);
    for path in files {
        let len = disk.open(&path).await.unwrap().len().await.unwrap();
        for flip in 0..FLIPS {
            let bit = len * 8 / FLIPS * flip + flip % 8;
            assert!(disk.flip_bit(&path, bit));
            let (readable, unreadable, has_problems) = export(&disk, &runtime).await;
            for line in readable.difference(&baseline) {
                // Messages whose settlement was lost reappear. Nothing else may be new.
                let is_old = settled.iter().any(|settled| line.contains(settled)) || line.contains("\"about 4\"");
                assert!(has_problems && is_old, "bit {bit} of {path:?} produces {line}");
            }
            let gone: Vec<&String> = baseline.difference(&readable).collect();
            assert!(gone.len() <= 1, "bit {bit} of {path:?} loses {gone:?}");
            assert!(gone.is_empty() || has_problems, "bit {bit} of {path:?} loses {gone:?} without a warning");
            assert!(unreadable.len() <= 1, "{unreadable:?}");
            (reported, lost) = (reported + u64::from(has_problems), lost + gone.len());
            assert!(disk.flip_bit(&path, bit));
        }
    }
    assert!(reported > 100 && lost > 10, "{reported} flips reported, {lost} messages lost");
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_are_recovered_from_the_log_without_snapshots() {
    let (disk, runtime) = stopped_node().await;
    let (baseline, ..) = export(&disk, &runtime).await;
    for name in disk.list(Path::new("/data/snapshots")).await.unwrap() {
        disk.remove(&Path::new("/data/snapshots").join(name)).await.unwrap();
    }
    let (readable, ..) = export(&disk, &runtime).await;
    assert!(baseline.is_subset(&readable));
}
