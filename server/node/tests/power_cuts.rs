//! Simulates a power loss at every write, fsync and rename while a node writes a snapshot, compacts and removes
//! segments, trims stored events, and writes index blocks, including those of delayed messages. A node is then started
//! from each crash point. Acknowledged messages must be present, intact and not duplicated, settled ones must be gone,
//! and the node must keep working.
//!
//! A power loss keeps an arbitrary part of the unsynced data, and the index keeps an arbitrary subset of its blocks.
//!
//! `KUBEMQ_CUTS=10000 cargo test -p kubemq-node --test power_cuts -- --nocapture` checks that many crash points.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking with the unexpected value")]

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use kubemq_broker::{Channel, Kind, Operation, State};
use kubemq_formats::{Enqueue, Message, Policy, Subscriber};
use kubemq_gateway::receive::Take;
use kubemq_node::{Node, NodeResources, Options};
use kubemq_proto::kubemq::QueueMessage;
use kubemq_proto::subscribe::Position;
use kubemq_raft::network::NoPeers;
use kubemq_runtime::{Random, Runtime};
use kubemq_storage::fs::{Disk as _, MemoryDisk};
use kubemq_storage::index::{BlockKey, Index, IndexError, IndexWriter, KeySpace, OpenOutcome};
use kubemq_storage::log::SyncPolicy;
use parking_lot::Mutex;
use prost::Message as _;

/// The default number of crash points to check.
const DEFAULT_CRASH_POINTS: usize = 400;
/// The timeout of every wait in these tests.
const TEST_TIMEOUT: Duration = Duration::from_secs(120);
/// The number of messages and of events per stage. Every `KEEP_EVERY`-th message is never acknowledged.
const MESSAGES_PER_STAGE: usize = 160;
const KEEP_EVERY: usize = 20;
/// The number of delayed messages per stage.
const DELAYED_PER_STAGE: usize = 150;
/// The number of stored events that retention keeps.
const RETAINED_EVENTS: usize = 40;
/// The number of stages in one run of a node.
const STAGES: usize = 4;

/// The activity in progress at a crash point.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Phase {
    Snapshot,
    Compaction,
    Retention,
    Index,
}

/// Something that a client has observed. Facts are recorded in the order of observation.
#[derive(Clone, Copy, Debug)]
enum Fact {
    /// The node confirmed the message. Its number is its sequence.
    Sent(usize),
    /// The node confirmed the delayed message.
    Delayed(usize),
    /// The client requested the message's settlement.
    Settling(usize),
    /// The node confirmed the settlement.
    Settled(usize),
    /// The node confirmed the event. Its number is its sequence.
    Stored(usize),
    /// Trimming was requested for events up to this one.
    Trimming(usize),
}

type Blocks = BTreeMap<BlockKey, Bytes>;

/// The disk and the index at a crash point, and the number of facts recorded before it.
struct CrashPoint {
    phase: Phase,
    disk: MemoryDisk,
    blocks: Blocks,
    facts: usize,
}

/// A node's environment, from which crash points are captured.
#[derive(Default)]
struct Harness {
    disk: MemoryDisk,
    blocks: Mutex<Blocks>,
    facts: Mutex<Vec<Fact>>,
    crash_points: Mutex<Vec<CrashPoint>>,
    phase: Mutex<Option<Phase>>,
    flush: SyncPolicy,
    /// The snapshots that existed when the latest one was started.
    snapshots: Mutex<Vec<String>>,
}

impl Harness {
    fn record(&self, fact: Fact) {
        self.facts.lock().push(fact);
    }

    fn enter(&self, phase: Option<Phase>) {
        *self.phase.lock() = phase;
    }

    fn capture(&self, phase: Phase, disk: &MemoryDisk) {
        // Count the facts before copying the disk, so that all of them hold for the copy.
        let facts = self.facts.lock().len();
        let crash_point = CrashPoint { phase, disk: disk.copy(), blocks: self.blocks.lock().clone(), facts };
        self.crash_points.lock().push(crash_point);
    }

    /// Called after each disk operation.
    fn on_disk_operation(&self, disk: &MemoryDisk) {
        let Some(mut phase) = *self.phase.lock() else { return };
        if phase == Phase::Snapshot && snapshots(disk) != *self.snapshots.lock() {
            // The new snapshot is in place, so the following operations are on log segments.
            phase = Phase::Compaction;
        }
        self.capture(phase, disk);
    }
}

/// Returns the names of the finished snapshots.
fn snapshots(disk: &MemoryDisk) -> Vec<String> {
    let names = disk.list(Path::new("/data/snapshots")).now_or_never();
    let names = names.and_then(Result::ok).unwrap_or_default();
    names.into_iter().filter(|name| name.ends_with(".snapshot")).collect()
}

/// An index whose blocks outlive its node, and which captures a crash point at every change.
struct CapturingIndex(Arc<Harness>);

impl CapturingIndex {
    fn changed(&self) {
        self.0.capture(Phase::Index, &self.0.disk);
    }
}

impl Index for CapturingIndex {
    fn put(&mut self, key: BlockKey, block: &Bytes) -> Result<(), IndexError> {
        self.0.blocks.lock().insert(key, block.clone());
        self.changed();
        Ok(())
    }

    fn get(&mut self, key: BlockKey) -> Result<Option<Bytes>, IndexError> {
        Ok(self.0.blocks.lock().get(&key).cloned())
    }

    fn remove_range(&mut self, space: KeySpace, owner: u64, range: RangeInclusive<u64>) -> Result<u64, IndexError> {
        let before = self.0.blocks.lock().len();
        self.0.blocks.lock().retain(|key, _| !(key.space == space && key.owner == owner && range.contains(&key.first)));
        let removed = before - self.0.blocks.lock().len();
        if removed > 0 {
            self.changed();
        }
        Ok(removed as u64)
    }

    fn clear(&mut self) -> Result<(), IndexError> {
        self.0.blocks.lock().clear();
        Ok(())
    }

    fn shrink(&mut self) -> Result<bool, IndexError> {
        Ok(false)
    }

    fn flush(&mut self) -> Result<(), IndexError> {
        Ok(())
    }

    fn len(&self) -> u64 {
        self.0.blocks.lock().len() as u64
    }

    fn disk_bytes(&self) -> u64 {
        0
    }
}

async fn start(harness: &Arc<Harness>) -> Node {
    let options = Options {
        log: kubemq_storage::log::Options {
            segment_bytes: 16 << 10,
            tail_cache_bytes: 0,
            sync_policy: harness.flush,
            ..Default::default()
        },
        raft: kubemq_raft::Options { retention_bytes: 0, ..kubemq_raft::Options::new(0) },
        // Evict every block that can be evicted, so that it must be loaded again.
        index_goal_bytes: 0,
        ..Options::new("/data")
    };
    let runtime = Runtime::real();
    let index = CapturingIndex(Arc::clone(harness));
    let index = IndexWriter::start(move || Ok((index, OpenOutcome::Kept)), &runtime);
    let environment = NodeResources { runtime, disk: Arc::new(harness.disk.clone()), peers: Arc::new(NoPeers), index };
    let node = Node::start(options, environment).await.unwrap();
    node.ready().await;
    node
}

fn body(number: usize) -> Bytes {
    format!("<{number}>").repeat(60).into()
}

fn message(channel: &str, number: usize) -> Message {
    Message { client: "c".to_owned(), channel: channel.to_owned(), body: body(number), ..Message::default() }
}

async fn send(node: &Node, number: usize) {
    node.session().sender().send(message("q", number).into()).await.result.unwrap();
}

/// Sends messages that are due in a second.
async fn delay(harness: &Harness, node: &Node, numbers: std::ops::Range<usize>) {
    let policy = Some(Policy { delay_seconds: 1, ..Policy::default() });
    let delayed = |number| Enqueue { policy: policy.clone(), ..message("d", number).into() };
    let messages: Vec<Enqueue> = numbers.clone().map(delayed).collect();

    let sent = node.session().sender().send_all(messages).await;
    assert!(sent.iter().all(|sent| sent.result.is_ok()));
    numbers.for_each(|number| harness.record(Fact::Delayed(number)));
}

async fn store(node: &Node, number: usize) {
    node.session().events().store_event(message("e", number)).await.unwrap().result.unwrap();
}

/// Sends queue messages and stores events.
async fn publish(harness: &Harness, node: &Node, from: usize, count: usize) {
    for number in from..from + count {
        send(node, number).await;
        harness.record(Fact::Sent(number));
        store(node, number).await;
        harness.record(Fact::Stored(number));
    }
}

/// Acknowledges all messages except every `KEEP_EVERY`-th.
async fn settle(harness: &Harness, node: &Node) {
    let session = node.session();
    let mut held = session.receiver().take(Take::new("q", 100_000, session.after(Duration::ZERO))).await.unwrap();
    let sequences: Vec<u64> = held.unsettled().filter(|sequence| !sequence.is_multiple_of(KEEP_EVERY as u64)).collect();
    for some in sequences.chunks(40) {
        let facts =
            |fact: fn(usize) -> Fact| some.iter().for_each(|&one| harness.record(fact(usize::try_from(one).unwrap())));
        facts(Fact::Settling);
        held.ack(some).await.unwrap();
        facts(Fact::Settled);
    }
}

/// Removes events as retention does.
async fn trim(harness: &Harness, node: &Node, last: usize) {
    let id = node
        .gateway()
        .state()
        .read(|state| state.channel(Kind::EventsStore, "e").map(Channel::id))
        .await
        .unwrap()
        .unwrap();
    let upto = last.saturating_sub(RETAINED_EVENTS);
    harness.record(Fact::Trimming(upto));
    node.gateway()
        .proposer()
        .submit(vec![Operation::Trim { channel: id, upto: upto as u64 }.to_bytes()])
        .await
        .unwrap();
}

/// Runs a node through all stages, and records its crash points and facts in `harness`.
async fn run_workload(harness: &Arc<Harness>) {
    let node = start(harness).await;
    let weak = Arc::downgrade(harness);
    harness.disk.observe(Arc::new(move |_, disk| {
        if let Some(harness) = weak.upgrade() {
            harness.on_disk_operation(disk);
        }
    }));
    let mut next = 1;
    for stage in 0..STAGES {
        delay(harness, &node, stage * DELAYED_PER_STAGE..(stage + 1) * DELAYED_PER_STAGE).await;
        publish(harness, &node, next, MESSAGES_PER_STAGE).await;
        next += MESSAGES_PER_STAGE;
        settle(harness, &node).await;
        // Traffic continues during the maintenance work.
        let traffic = AtomicBool::new(true);
        let last = next - 1;
        let more = async {
            while traffic.load(Ordering::Relaxed) {
                publish(harness, &node, next, 1).await;
                next += 1;
            }
        };
        let work = async {
            harness.enter(Some(Phase::Retention));
            trim(harness, &node, last).await;
            *harness.snapshots.lock() = snapshots(&harness.disk);
            harness.enter(Some(Phase::Snapshot));
            node.raft().snapshot().await.unwrap();
            harness.enter(None);
            traffic.store(false, Ordering::Relaxed);
        };
        tokio::join!(work, more);
    }
    harness.disk.fence();
    drop(node);
}

/// The expected contents after a crash.
#[derive(Default)]
struct Expected {
    messages: BTreeMap<usize, Presence>,
    delayed: usize,
    events: usize,
    trimming: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Presence {
    Present,
    Either,
    Absent,
}

impl Expected {
    fn after(facts: &[Fact]) -> Self {
        let mut expected = Self::default();
        for fact in facts {
            match *fact {
                Fact::Sent(number) => drop(expected.messages.insert(number, Presence::Present)),
                Fact::Delayed(number) => expected.delayed = number + 1,
                Fact::Settling(number) => drop(expected.messages.insert(number, Presence::Either)),
                Fact::Settled(number) => drop(expected.messages.insert(number, Presence::Absent)),
                Fact::Stored(number) => expected.events = expected.events.max(number),
                Fact::Trimming(upto) => expected.trimming = expected.trimming.max(upto),
            }
        }
        expected
    }
}

/// Starts a node from a crash point, and returns the first violation as an error.
async fn check(crash_point: &CrashPoint, facts: &[Fact], random: &Random) -> Result<(), String> {
    let mut blocks = crash_point.blocks.clone();
    let keep = random.below(4);
    blocks.retain(|_, _| random.below(4) <= keep);
    let harness = Arc::new(Harness {
        disk: crash_point.disk.power_loss(random),
        blocks: Mutex::new(blocks),
        ..Harness::default()
    });
    let node = start(&harness).await;
    let expected = Expected::after(&facts[..crash_point.facts]);

    let mut found = Vec::new();
    for (sequence, found_body) in peek(&node, "q").await? {
        if found_body != body(sequence) {
            return Err(format!("message {sequence} has the wrong body"));
        }
        found.push(sequence);
    }
    if !found.is_sorted_by(|a, b| a < b) {
        return Err(format!("messages are out of order or duplicated: {found:?}"));
    }
    for (number, presence) in &expected.messages {
        let is_present = found.binary_search(number).is_ok();
        if (*presence == Presence::Present && !is_present) || (*presence == Presence::Absent && is_present) {
            return Err(format!("message {number} should be {presence:?}"));
        }
    }
    events(&node, &expected).await?;
    delayed(&node, expected.delayed).await?;

    // The node must still accept new messages.
    send(&node, 0).await;
    if random.below(8) == 0 {
        node.raft().snapshot().await.map_err(|error| error.to_string())?;
    }
    let missing = node.raft().missing_bodies();
    node.stop().await;
    if missing > 0 { Err(format!("{missing} bodies are missing")) } else { Ok(()) }
}

/// Returns the sequences and bodies of the ready messages in a channel.
async fn peek(node: &Node, channel: &str) -> Result<Vec<(usize, Bytes)>, String> {
    let session = node.session();
    let take = Take::new(channel, 100_000, session.after(Duration::ZERO));
    let mut found = Vec::new();
    for delivery in session.receiver().peek(take).await.map_err(|error| error.to_string())?.deliveries {
        let message = QueueMessage::decode(delivery.message).map_err(|error| error.to_string())?;
        found.push((usize::try_from(delivery.sequence).unwrap(), message.body));
    }
    Ok(found)
}

/// Waits until all delayed messages are due, and checks that at least the first `count` are present, in order.
async fn delayed(node: &Node, count: usize) -> Result<(), String> {
    let clock = &node.gateway().runtime().clock;
    let deadline = clock.now() + TEST_TIMEOUT;
    while node.gateway().state().read(State::timer_count).await.map_err(|error| error.to_string())? > 0 {
        if clock.now() > deadline {
            return Err("delayed messages are not released".to_owned());
        }
        clock.sleep(Duration::from_millis(2)).await;
    }
    let found: Vec<Bytes> = peek(node, "d").await?.into_iter().map(|(_, body)| body).collect();
    let expected: Vec<Bytes> = (0..found.len()).map(body).collect();
    if found.len() < count || found != expected {
        return Err(format!(
            "expected the first {count} delayed messages in order; found {} that are too few or do not match",
            found.len()
        ));
    }
    Ok(())
}

async fn events(node: &Node, expected: &Expected) -> Result<(), String> {
    if expected.events == 0 {
        return Ok(());
    }
    let next =
        node.gateway().state().read(|state| state.channel(Kind::EventsStore, "e").map(Channel::next_sequence)).await;
    let next = usize::try_from(next.map_err(|error| error.to_string())?.unwrap_or(1)).unwrap();
    if next <= expected.events {
        return Err(format!("the next event is {next}, although {} were acknowledged", expected.events));
    }
    let subscriber = Subscriber { client: "reader".to_owned(), channel: "e".to_owned(), group: String::new() };
    let subscribed = node.session().stored_events().subscribe_stored(&subscriber, Position::First).await;
    let mut subscription = subscribed.map_err(|error| error.to_string())?;
    let mut last = None;
    while last < Some(expected.events) {
        let next = std::future::poll_fn(|cx| subscription.poll_next(cx));
        let frame = node.gateway().runtime().clock.timeout(TEST_TIMEOUT, next).await;
        let frame = frame.map_err(|_| format!("no event after {last:?}"))?.map_err(|error| error.to_string())?;
        let event = frame.into_event().map_err(|error| error.to_string())?;
        let number = usize::try_from(event.sequence).unwrap();
        let follows = last.map_or(number <= expected.trimming + 1, |last| number == last + 1);
        if !follows || event.message.body != body(number) {
            return Err(format!(
                "unexpected event {number} after {last:?}; events up to {} may be trimmed",
                expected.trimming
            ));
        }
        last = Some(number);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_power_loss_loses_an_acknowledged_message() {
    let wanted =
        std::env::var("KUBEMQ_CUTS").ok().map_or(DEFAULT_CRASH_POINTS, |crash_points| crash_points.parse().unwrap());
    let mut counts: BTreeMap<Phase, usize> = BTreeMap::new();
    for run in 0.. {
        let harness = Arc::new(Harness::default());
        run_workload(&harness).await;
        let facts = harness.facts.lock().clone();
        let crash_points = std::mem::take(&mut *harness.crash_points.lock());
        assert!(crash_points.len() > 20, "only {} crash points", crash_points.len());
        // A sample from each phase is enough. Sample evenly, because the first crash points all belong to the first
        // stage.
        let every =
            if wanted == DEFAULT_CRASH_POINTS { crash_points.len().div_ceil(DEFAULT_CRASH_POINTS / 2) } else { 1 };
        for (number, crash_point) in crash_points.iter().enumerate().step_by(every) {
            let random = Random::from_seed(run << 32 | number as u64);
            let checked = check(crash_point, &facts, &random).await;
            assert_eq!(checked, Ok(()), "run {run}, crash point {number} in phase {:?}", crash_point.phase);
            *counts.entry(crash_point.phase).or_default() += 1;
        }
        if counts.values().sum::<usize>() >= wanted {
            break;
        }
    }
    println!("\n{} power losses, no acknowledged message lost: {counts:?}", counts.values().sum::<usize>());
    for phase in [Phase::Snapshot, Phase::Compaction, Phase::Retention, Phase::Index] {
        assert!(counts.get(&phase).is_some_and(|count| *count > 0), "no crash point in phase {phase:?}: {counts:?}");
    }
}

/// A node that syncs only periodically may lose acknowledged messages. The same crash points and checks must detect
/// that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_check_detects_losses_with_periodic_sync() {
    let harness = Arc::new(Harness { flush: SyncPolicy::Interval(Duration::from_secs(10)), ..Harness::default() });
    run_workload(&harness).await;
    let facts = harness.facts.lock().clone();
    let crash_points = std::mem::take(&mut *harness.crash_points.lock());
    let mut lost = 0;
    for (number, crash_point) in crash_points.iter().enumerate().step_by(crash_points.len().div_ceil(40)) {
        let checked = check(crash_point, &facts, &Random::from_seed(number as u64)).await;
        lost += usize::from(checked.is_err());
    }
    assert!(lost > 0, "nothing was lost at {} crash points", crash_points.len());
}
