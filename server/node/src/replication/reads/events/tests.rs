use std::sync::Arc;

use kubemq_broker::Kind;
use kubemq_storage::fs::faulty::Fault;
use parking_lot::Mutex;

use super::*;
use crate::node::Node;
use crate::node::tests::until;
use crate::replication::corruption::tests::start_with_read_fault;
use crate::replication::reads::entry_times::EntryTimes;
use crate::session::Message;

/// A node without a tail cache, whose channels `a` and `b` got their events in turn.
struct Fixture {
    node: Node,
    read_fault: Arc<Mutex<Fault>>,
}

impl Fixture {
    async fn new(events: usize) -> Self {
        let read_fault = Arc::new(Mutex::new(Fault::None));
        let node = start_with_read_fault(Arc::clone(&read_fault)).await;

        for channel in ["a", "b"].repeat(events) {
            let event = Message { client: "c".into(), channel: channel.into(), body: "x".into(), ..Message::default() };
            node.session().events().store_event(event).await.unwrap().result.unwrap();
        }
        until(&node, || node.log().stats().tail_bytes == 0).await;

        Self { node, read_fault }
    }

    fn id(&self, channel: &str) -> ChannelId {
        self.node.replica().shared_state().read(|state| state.channel(Kind::EventsStore, channel).unwrap().id())
    }

    async fn plan(&self, channel: &str) -> ReadPlan {
        self.node.replica().events().plan(self.id(channel), 1..u64::MAX, u64::MAX).await.unwrap()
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
    replica.submit(vec![Operation::Trim { channel: plan.channel, upto: 1 }.to_bytes()]).await.unwrap();

    let read = replica.events().read(&plan).await;

    assert_eq!((readable(&read), read.next_sequence()), (vec![2, 3], Some(4)));
    assert_eq!((replica.events().start(plan.channel), replica.corruption().skipped()), (Some(2), 0));
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_disk_is_an_error_and_no_gap() {
    let fixture = Fixture::new(3).await;
    let reader = fixture.node.replica().events();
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

    for read in fixture.node.replica().events().read_all(&plans, 1).await {
        assert_eq!(readable(&read), (1..=128).collect::<Vec<_>>(), "each has half of the first step");
    }
    fixture.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_by_time_reads_nothing_that_an_earlier_one_has_decided() {
    let fixture = Fixture::new(200).await;
    let index = fixture.node.replica().index();
    let time = index.stored_at(fixture.id("a"), 77).await.unwrap().unwrap();
    let file_reads = || fixture.node.log().stats().file_reads;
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
