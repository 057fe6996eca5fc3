use std::ops::Range;
use std::time::Duration;

use kubemq_broker::Pack;
use kubemq_formats::packs::Directory;
use kubemq_node::{Node, Options};
use kubemq_port_kubemq::api::KubemqApi as _;
use kubemq_proto::kubemq::{Event, EventReceive};
use kubemq_storage::fs::MemoryDisk;
use prost::Message as _;

use super::*;
use crate::offline::doctor::tests::{start, start_with};

/// A block holds two events of this size.
const BODY_BYTES: usize = 100_000;

fn body(sequence: u64) -> String {
    format!("{sequence}{}", "x".repeat(BODY_BYTES))
}

fn read_log<T>(node: &Node, query: impl FnOnce(&Channel) -> T) -> T {
    node.gateway().state().read_local(|state| query(state.channel(Kind::EventsStore, "log").unwrap()))
}

/// Stores events in the channel `log`, without packing them.
async fn store(disk: &MemoryDisk, sequences: Range<u64>) {
    let node = start(disk).await;
    for sequence in sequences {
        let event = Event {
            client_id: "c".to_owned(),
            channel: "log".to_owned(),
            body: body(sequence).into(),
            store: true,
            ..Event::default()
        };
        assert!(node.session().kubemq().send_event(event).await.unwrap().sent);
    }

    node.raft().snapshot().await.unwrap();
    node.stop().await;
}

/// Returns a node that has packed all events.
async fn pack(disk: &MemoryDisk) -> Node {
    let node = start_with(disk, Options { pack_after: Some(Duration::ZERO), ..Options::new("/data") }).await;
    let clock = &node.gateway().runtime().clock;
    let packing = async {
        while read_log(&node, Channel::unpacked_count) > 0 {
            clock.sleep(Duration::from_millis(20)).await;
        }
    };

    clock.timeout(Duration::from_secs(60), packing).await.unwrap();
    node
}

/// Returns a disk whose snapshot has the events 1 to 6 and 7 to 12 in two packs, and 13 and 14 unpacked.
async fn packed_disk() -> MemoryDisk {
    let disk = MemoryDisk::default();
    for sequences in [1..7, 7..13] {
        store(&disk, sequences).await;
        pack(&disk).await.stop().await;
    }

    store(&disk, 13..15).await;
    disk
}

async fn open(disk: &MemoryDisk) -> RecoveredState {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let salvage = Salvage::open(Arc::clone(&disk), Path::new("/data/log")).await.unwrap();

    RecoveredState::open(&disk, &Runtime::real(), Path::new("/data"), salvage).await.unwrap()
}

impl RecoveredState {
    fn log(&self) -> &Channel {
        self.state.channel(Kind::EventsStore, "log").unwrap()
    }

    fn run(&mut self, operations: &[Operation]) {
        let operations: Vec<Bytes> = operations.iter().map(Operation::to_bytes).collect();
        let batch = BatchView { origin: UNKNOWN_ORIGIN, epoch: 1, number: 1, first_part: 1, operations: &operations };

        drop(self.state.apply(self.state.entry() + 1, self.state.time(), &[batch]));
    }

    /// Returns the sequences of the readable events, whose bodies it checks, and the first sequence and the count of each
    /// loss.
    async fn events(&mut self) -> (Vec<u64>, Vec<(u64, u64)>) {
        let mut readable = Vec::new();
        let mut lost = Vec::new();
        let visit = |item: RecoveredMessage<'_>| {
            let sequence = item.sequence.unwrap();
            match item.content {
                Ok(content) => {
                    assert!(content.time > 0 && EventReceive::decode(content.message)?.body == body(sequence));
                    readable.push(sequence);
                }
                Err(_) => lost.push((sequence, item.count)),
            }
            Ok::<(), prost::DecodeError>(())
        };

        self.for_each_message(visit).await.unwrap();
        (readable, lost)
    }
}

async fn part_of(disk: &MemoryDisk, pack: Pack, index: u16) -> Bytes {
    open(disk).await.salvage.part(pack.body.entry(), pack.body.part() + index).await.unwrap().bytes
}

/// Flips a bit of the first intact copy of these bytes, in each file of the log.
async fn corrupt(disk: &MemoryDisk, bytes: &[u8]) {
    for name in disk.list(Path::new("/data/log")).await.unwrap() {
        let path = Path::new("/data/log").join(name);
        let file = disk.open(&path).await.unwrap();
        let content = file.read_at(0, file.len().await.unwrap() as usize).await.unwrap();

        if let Some(offset) = content.windows(bytes.len()).position(|window| window == bytes) {
            assert!(disk.flip_bit(&path, (offset + bytes.len() / 2) as u64 * 8));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn packed_events_are_exported_unless_they_were_trimmed() {
    let mut recovered = open(&packed_disk().await).await;
    assert_eq!(recovered.log().packs().list().len(), 2);
    assert_eq!(recovered.events().await, ((1..15).collect(), Vec::new()));

    recovered.run(&[Operation::Trim { channel: recovered.log().id(), upto: 3 }]);

    assert_eq!(recovered.events().await, ((4..15).collect(), Vec::new()));
    assert!(recovered.warnings().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_part_of_a_pack_costs_at_most_its_block() {
    let disk = packed_disk().await;
    let pack = open(&disk).await.log().packs().list()[0];
    let directory = part_of(&disk, pack, 0).await;
    assert_eq!(Directory::decode(&directory).unwrap().blocks[1].topic_sequences, 3..5);

    corrupt(&disk, &directory).await;
    let mut recovered = open(&disk).await;
    assert!(recovered.salvage.part(pack.body.entry(), pack.body.part()).await.is_err());
    assert_eq!(recovered.events().await, ((1..15).collect(), Vec::new()), "the last part has a copy");

    corrupt(&disk, &part_of(&disk, pack, 2).await).await;
    assert_eq!(open(&disk).await.events().await, ((1..3).chain(5..15).collect(), vec![(3, 2)]));

    corrupt(&disk, &directory).await;
    assert_eq!(open(&disk).await.events().await, ((7..15).collect(), vec![(1, 6)]), "both copies are corrupt");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pack_after_a_corrupt_one_does_not_hide_the_events_of_that() {
    let disk = MemoryDisk::default();
    // These events make two packs, which follow the last snapshot.
    store(&disk, 1..51).await;
    pack(&disk).await.stop().await;
    let recovered = open(&disk).await;
    assert_eq!(recovered.log().packs().list().len(), 2);

    corrupt(&disk, &part_of(&disk, recovered.log().packs().list()[0], 2).await).await;

    let mut recovered = open(&disk).await;
    assert_eq!(recovered.events().await, ((1..51).collect(), Vec::new()));
    assert!(recovered.warnings().iter().any(|warning| warning.contains("are ignored")), "{:?}", recovered.warnings());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_survivor_of_a_resync_keeps_the_packs_before_its_released_events() {
    let mut recovered = open(&packed_disk().await).await;
    let released = [recovered.log().packs().list()[1].body.entry(), recovered.log().locate(13).found().unwrap().entry];

    recovered.run(&released::removals(&recovered.state, &|entry, _| released.contains(&entry)));

    assert_eq!(recovered.events().await, ((1..7).chain([14]).collect(), Vec::new()));
    assert_eq!((recovered.log().packs().list().len(), recovered.log().waiting()), (1, 7));
}
