//! Regression tests for bugs in leases, as short scripts with fixed faults.

use std::time::Duration;

use futures_util::future::join;
use serde_json::json;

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
fn a_leader_that_is_frozen_while_a_lease_begins_does_not_deliver_its_message() {
    scripted(|scenario, old| async move {
        let world = scenario.cluster.world();
        let rule = json!({"kind": "queues", "pattern": "leased", "lease": "1s"});
        wait_for_service(&scenario).await;
        store_rules(&scenario, old, &[serde_json::from_value(rule).unwrap()]).await?;

        let stage = Stage::new(&scenario, 0, ColdStarts::default());
        let queue = JobQueue::new(&stage, "leased");
        queue.channel.send(old, Draft::default()).await;
        stage.converge().await?;

        let client = stage.client("worker", 0);
        let lease_count = |node| queue.channel.inspect(node, |queue| queue.jobs().lease_count());
        let take_over = async {
            while lease_count(old) != Some(1) {
                world.sleep(Duration::from_micros(1)).await;
            }
            world.freeze(old);
            assert!(queue.jobs.lock().is_empty(), "the freeze came too late");

            // The next leader ends the lease, and delivers the message.
            let new = next_leader(&scenario, old).await;
            while queue.poll(&client, new, Worker::PROMPT).await == 0 {
                world.sleep(Duration::from_millis(100)).await;
            }
            world.thaw(old);
        };

        let (delivered, ()) = join(queue.poll(&client, old, Worker::PROMPT), take_over).await;
        assert_eq!(delivered, 0);
        queue.finish().await.map(drop)
    });
}
