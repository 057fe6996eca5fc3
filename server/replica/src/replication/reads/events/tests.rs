use std::sync::Arc;

use kubemq_broker::Kind;
use kubemq_storage::fs::faulty::Fault;
use parking_lot::Mutex;

use super::*;
use crate::replication::reads::entry_times::EntryTimes;
use crate::replication::testing::{Setup, TestReplica, disk_with_read_fault, publish, until};

/// A replica without a tail cache, whose channels `a` and `b` got their events in turn.
struct Fixture {
    node: TestReplica,
    messages: MessageStore,
    read_fault: Arc<Mutex<Fault>>,
}

impl Fixture {
    async fn new(events: usize) -> Self {
        let read_fault = Arc::new(Mutex::new(Fault::None));
        let log = kubemq_storage::log::Options { tail_cache_bytes: 0, ..Default::default() };
        let node = Setup { log, ..Setup::default() }.start(disk_with_read_fault(Arc::clone(&read_fault))).await;
        let replica = node.replica();

        for channel in ["a", "b"].repeat(events) {
            replica.proposer().submit(vec![publish(Kind::EventsStore, channel, "x").to_bytes()]).await.unwrap();
        }
        until(replica, || replica.log().stats().tail_bytes == 0).await;

        Self { messages: replica.messages(), node, read_fault }
    }

    fn id(&self, channel: &str) -> ChannelId {
        self.node.shared_state().read(|state| state.channel(Kind::EventsStore, channel).unwrap().id())
    }

    async fn plan(&self, channel: &str) -> ReadPlan {
        self.messages.events().plan(self.id(channel), 1..u64::MAX, u64::MAX).await.unwrap()
    }
}

fn readable(read: &Events) -> Vec<u64> {
    read.events.iter().filter(|event| event.event.is_some()).map(|event| event.sequence).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_that_is_not_where_it_was_planned_is_skipped_only_if_it_was_removed() {
    let fixture = Fixture::new(3).await;
    let replica = fixture.node.replica();
    let mut plan = fixture.plan("a").await;
    plan.ranges.iter_mut().for_each(|range| range.entry += 1_000_000);
    replica.proposer().submit(vec![Operation::Trim { channel: plan.channel, upto: 1 }.to_bytes()]).await.unwrap();

    let read = fixture.messages.events().read(&plan).await;

    assert_eq!((readable(&read), read.next_sequence()), (vec![2, 3], Some(4)));
    assert_eq!((fixture.messages.events().start(plan.channel), fixture.messages.corruption().skipped()), (Some(2), 0));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_disk_is_an_error_and_no_gap() {
    let fixture = Fixture::new(3).await;
    let reader = fixture.messages.events();
    let plan = fixture.plan("a").await;

    *fixture.read_fault.lock() = Fault::BadSector;
    assert!(reader.read(&plan).await.or_error().is_err());

    *fixture.read_fault.lock() = Fault::None;
    assert_eq!(readable(&reader.read(&plan).await), [1, 2, 3]);
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn plans_are_read_together_in_log_order_up_to_the_limit() {
    let fixture = Fixture::new(200).await;
    let plans = [&fixture.plan("b").await, &fixture.plan("a").await];

    for read in fixture.messages.events().read_all(&plans, 1).await {
        assert_eq!(readable(&read), (1..=128).collect::<Vec<_>>(), "each has half of the first step");
    }
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_by_time_reads_nothing_that_an_earlier_one_has_decided() {
    let fixture = Fixture::new(200).await;
    let index = fixture.messages.index();
    let time = index.stored_at(fixture.id("a"), 77).await.unwrap().unwrap();
    let file_reads = || fixture.messages.log().stats().file_reads;
    let mut known = EntryTimes::default();
    let mut reads = Vec::new();

    for channel in ["a", "b", "a", "b"] {
        let before = file_reads();
        assert_eq!(index.search_by_time(fixture.id(channel), time, &mut known).await, Ok(77));
        reads.push(file_reads() - before);
    }

    assert_eq!(reads[2..], [0, 0], "{reads:?}");
    fixture.node.stop().await;
}
