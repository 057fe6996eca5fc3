//! Regression tests for bugs in leases, as short scripts with fixed faults.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::join;
use serde_json::json;

use super::super::super::clients::{CLIENT, ClientContext};
use super::super::super::scripted::{next_leader, scripted};
use super::super::channel::Draft;
use super::super::stage::{ColdStarts, Stage};
use super::super::{store_rules, wait_for_service};
use super::job::Ending;
use super::worker::{JobQueue, Worker};

#[test]
fn a_message_is_not_stuck_at_a_follower_that_reconnects_while_its_lease_begins() {
    scripted(|scenario, leader| async move {
        let cluster = &scenario.cluster;
        let follower = leader % 3 + 1;
        let rule = json!({"kind": "queues", "pattern": "leased", "lease": "60s"});
        wait_for_service(&scenario).await;
        store_rules(&scenario, leader, &[serde_json::from_value(rule).unwrap()]).await?;

        let stage = Stage::new(&scenario, 0, ColdStarts::default());
        let queue = JobQueue::new(&stage, "leased");
        queue.channel.send(leader, Draft::default()).await;
        stage.converge().await?;

        // The lease is committed, but the follower learns of that only after it has claimed its reservation again.
        let interrupt = async {
            while queue.channel.inspect(leader, |queue| queue.jobs().lease_count()) != Some(1) {
                cluster.world().sleep(Duration::from_micros(10)).await;
            }

            let running = cluster.running(follower).unwrap();
            let leadership = running.node.gateway().leadership();
            let losses = leadership.losses();
            scenario.isolate(follower);
            while leadership.losses() == losses {
                cluster.world().sleep(Duration::from_millis(10)).await;
            }
            cluster.network().heal();
        };
        let client = stage.client("worker", 0);
        join(queue.poll(&client, follower, Worker { decide: |_| Ending::Nack, ..Worker::PROMPT }), interrupt).await;

        queue.finish().await.map(drop)
    });
}

#[test]
fn a_leader_that_is_frozen_after_the_commit_of_a_lease_does_not_deliver_its_message() {
    scripted(|scenario, old| async move {
        let world = scenario.cluster.world();
        let rule = json!({"kind": "queues", "pattern": "leased", "lease": "1s"});
        wait_for_service(&scenario).await;
        store_rules(&scenario, old, &[serde_json::from_value(rule).unwrap()]).await?;

        let stage = Stage::new(&scenario, 0, ColdStarts::default());
        let queue = JobQueue::new(&stage, "leased");
        queue.channel.send(old, Draft::default()).await;
        stage.converge().await?;

        // The next leader ends the lease, and delivers the message.
        let take_over = async {
            let new = next_leader(&scenario, old).await;
            while queue.poll(&stage.client("worker", 0), new, Worker::PROMPT).await == 0 {
                world.sleep(Duration::from_millis(100)).await;
            }
            world.thaw(old);
        };

        let frozen =
            scenario.run_client(old, Duration::from_secs(60), |context| take_and_freeze(context, queue.clone()));
        assert_eq!(join(frozen, take_over).await.0, Some(0));
        queue.finish().await.map(drop)
    });
}

/// Takes a message, and freezes the node when it has applied the lease. Returns how many messages it has got.
async fn take_and_freeze(context: ClientContext, queue: JobQueue) -> usize {
    let session = context.running.node.session();
    let consumer = session.receiver().consumer(CLIENT.to_owned(), "leased".to_owned()).unwrap().leasing();
    let mut take = pin!(consumer.take(consumer.fetch(1, session.after(Duration::ZERO))));

    let mut has_frozen = false;
    let taken = poll_fn(|cx| {
        if has_frozen || queue.channel.inspect(context.node, |queue| queue.jobs().lease_count()) == Some(0) {
            return take.as_mut().poll(cx);
        }

        has_frozen = true;
        context.scenario.cluster.world().freeze(context.node);
        cx.waker().wake_by_ref();
        Poll::Pending
    });
    taken.await.map_or(0, |held| held.unsettled().count())
}
