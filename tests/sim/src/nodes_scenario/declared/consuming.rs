//! Dealing, the mark of a redelivery, and the count of ready messages.

use std::time::Duration;

use futures_util::future::join3;
use kubemq_gateway::Delivery;
use kubemq_gateway::settle::Held;
use kubemq_policy::rules::QueueArguments;

use super::super::scripted::next_leader;
use super::{QUEUE, run, stream};
use crate::cluster::KillMode;

fn marks(deliveries: &[Delivery]) -> Vec<(u64, bool)> {
    deliveries.iter().map(|delivery| (delivery.sequence, delivery.is_redelivered)).collect()
}

#[test]
fn a_burst_is_dealt_evenly_between_consumers_at_the_leader_and_at_a_follower() {
    run(|script| async move {
        script.declare(QueueArguments::default()).await;
        let consume = |node| {
            script.at(node, |session| async move {
                let mut held = stream(&session, QUEUE, 1000, Duration::from_secs(3600)).await;
                held.ack_all().await.unwrap();
                held.deliveries.len()
            })
        };
        let polls =
            || script.scenario.cluster.inspect(script.leader, |it| it.node.gateway().state().view(|it| it.polls()));
        let produce = async {
            script.until(|| polls() == Some(2)).await;
            script.send(100).await;
        };

        assert_eq!(join3(consume(script.leader), consume(script.other), produce).await, (50, 50, ()));
    });
}

#[test]
fn only_messages_that_a_consumer_has_seen_are_marked_and_they_keep_their_positions() {
    run(|script| async move {
        script.send(4).await;

        script
            .at(script.follower, |session| async move {
                let mut held = stream(&session, QUEUE, 3, Duration::ZERO).await;
                assert_eq!(marks(&held.deliveries), [(1, false), (2, false), (3, false)]);
                held.release(&[1]);
                held.release_undelivered(&[2]);
                held.abandon(&[3]).await.unwrap();
            })
            .await;

        let deliveries = script.take(script.leader, QUEUE, 10, Held::ack).await;
        assert_eq!(marks(&deliveries), [(1, true), (2, false), (3, true), (4, false)]);
    });
}

#[test]
fn what_a_dead_node_held_is_marked() {
    run(|script| async move {
        script.send(2).await;
        script.hold(script.other, 1).await;

        script.scenario.cluster.kill(script.other, None, KillMode::Crash, false);
        let in_flight = |it: &super::super::Running| it.node.gateway().state().view(|view| view.in_flight().0);
        script.until(|| script.scenario.cluster.inspect(script.leader, in_flight) == Some(0)).await;

        assert_eq!(marks(&script.take(script.follower, QUEUE, 10, Held::ack).await), [(1, true), (2, false)]);
    });
}

#[test]
fn a_new_leader_marks_the_backlog_but_not_later_messages() {
    run(|script| async move {
        script.send(1).await;
        script.hold(script.leader, 1).await;

        script.scenario.cluster.kill(script.leader, None, KillMode::Crash, false);
        next_leader(&script.scenario, script.leader).await;
        assert_eq!(script.ready_count(script.follower).await, 1);
        script.send(1).await;

        assert_eq!(marks(&script.take(script.follower, QUEUE, 10, Held::ack).await), [(1, true), (2, false)]);
    });
}

#[test]
fn a_restart_of_all_nodes_keeps_the_mark_of_a_released_message() {
    run(|script| async move {
        let cluster = &script.scenario.cluster;
        script.send(1).await;
        script.at(script.leader, |session| async move { drop(stream(&session, QUEUE, 1, Duration::ZERO).await) }).await;

        cluster.nodes().into_iter().for_each(|node| assert!(cluster.kill(node, None, KillMode::Crash, false)));
        cluster.nodes().into_iter().for_each(|node| cluster.start(node));
        script.until(|| script.is_serving(script.follower)).await;
        assert_eq!(script.ready_count(script.follower).await, 1);

        assert_eq!(marks(&script.take(script.follower, QUEUE, 10, Held::ack).await), [(1, true)]);
    });
}

#[test]
fn the_ready_count_is_exact_at_every_node_right_after_each_change() {
    run(|script| async move {
        for (round, node) in [script.leader, script.follower, script.other].into_iter().enumerate() {
            let before = 3 * round as u64;
            script.send(5).await;
            assert_eq!(script.ready_count(node).await, before + 5);

            script.hold(script.follower, 2).await;
            assert_eq!(script.ready_count(node).await, before + 3);

            assert_eq!(script.take(script.follower, QUEUE, 2, Held::abandon).await.len(), 2);
            assert_eq!(script.ready_count(node).await, before + 3);
        }
    });
}
