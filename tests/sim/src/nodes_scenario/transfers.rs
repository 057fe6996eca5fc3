//! Interrupts a snapshot transfer at each of its steps by killing the sender or the receiver.

use std::sync::Arc;
use std::time::Duration;

use kubemq_port_kubemq::api::KubemqApi as _;
use parking_lot::Mutex;

use super::clients::to_wire;
use super::scripted::{TIME_LIMIT, failure_of};
use super::{Scenario, Sizes};
use crate::cluster::KillMode;
use crate::oracle::{Outcome, Sent};

/// Segments and the log retained for slow followers are small, so that the log is purged. The script triggers the
/// snapshots.
const SIZES: Sizes = Sizes { segment: 256 << 10, tail: 64 << 10, snapshot: 64 << 20, keep: 16 << 10, index: 0 };
/// How many messages the lagging node already has, and how many are sent in total. Their bodies fill several frames.
const INITIAL_MESSAGES: u64 = 3;
const MESSAGES: u64 = 40;
const SIZE: usize = 60_000;

/// Which node is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Nobody,
    Sender,
    Receiver,
}

async fn send(scenario: &Scenario, node: usize, id: u64) -> Result<(), String> {
    let sent = Sent { size: SIZE, ..Sent::default() };
    scenario.oracle.lock().sending(id, sent);
    let message = to_wire(id, &sent);
    let timeout = Duration::from_secs(15);
    let stored = scenario
        .cluster
        .call(node, timeout, |running| async move { running.node.session().kubemq().send(message).await });
    match stored.await {
        Some(Ok(result)) if !result.is_error => scenario.oracle.lock().sent(id, Outcome::Done),
        other => Err(format!("not stored: {other:?}")),
    }
}

/// Makes the leader send a snapshot to a node that was down. The victim loses power after `frames` frames have arrived,
/// and restarts. Every body must end up on the lagging node's disk. Returns the total number of frames.
fn transfer(victim: Victim, frames: u64) -> u64 {
    let counted = Arc::new(Mutex::new(0));
    let count = Arc::clone(&counted);
    let failure = failure_of(TIME_LIMIT, SIZES, move |scenario, leader| async move {
        let (cluster, world) = (scenario.cluster.clone(), scenario.cluster.world().clone());
        let lagging = cluster.nodes().into_iter().find(|node| *node != leader).unwrap();
        for id in 1..=INITIAL_MESSAGES {
            send(&scenario, leader, id).await?;
        }
        cluster.wait_until_converged().await?;
        cluster.kill(lagging, None, KillMode::Crash, false);
        for id in INITIAL_MESSAGES + 1..=MESSAGES {
            send(&scenario, leader, id).await?;
        }
        for node in cluster.nodes().into_iter().filter(|node| *node != lagging) {
            let written = cluster.call(node, Duration::from_secs(60), |running| async move {
                let raft = running.node.raft();
                raft.snapshot().await.unwrap();
                // The entries that the lagging node needs are purged shortly.
                while raft.status().purged.is_none() {
                    running.runtime.clock.sleep(Duration::from_millis(100)).await;
                }
            });
            written.await.ok_or("the log was not purged")?;
        }
        let victim_node = if victim == Victim::Sender { leader } else { lagging };
        if victim != Victim::Nobody {
            let (restarting, world) = (cluster.clone(), world.clone());
            cluster.network().when_snapshot_frames(frames, move || {
                restarting.kill(victim_node, None, KillMode::PowerLoss, false);
                let harness = Arc::clone(restarting.harness());
                let restart = async move {
                    restarting.world().sleep(Duration::from_millis(500)).await;
                    restarting.start(victim_node);
                };
                world.spawn(&harness, "back", Box::pin(restart));
            });
        }
        cluster.start(lagging);
        while cluster.network().snapshot_frames() < frames {
            world.sleep(Duration::from_millis(20)).await;
        }
        while cluster.incarnation(victim_node).is_none() {
            world.sleep(Duration::from_millis(20)).await;
        }
        scenario.peek_all_channels(lagging).await?;
        assert_eq!(scenario.oracle.lock().stats.peeked, MESSAGES, "messages that can be read at the lagging node");
        *count.lock() = cluster.network().snapshot_frames();
        Ok(())
    });
    assert_eq!(failure, None, "{victim:?} dies after {frames} frames");
    *counted.lock()
}

#[test]
fn transfer_interrupted_at_any_frame_completes_later() {
    let all = transfer(Victim::Nobody, 1);
    assert!(
        all > 6,
        "expected frames for the header, the state, the referenced and missing parts, the bodies and the end: {all}"
    );
    for frames in 1..=all {
        for victim in [Victim::Sender, Victim::Receiver] {
            transfer(victim, frames);
        }
    }
}
