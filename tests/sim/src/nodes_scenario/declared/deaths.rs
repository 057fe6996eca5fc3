//! Expiry, overflow, rejection and the receive limit in a declared queue.

use std::time::Duration;

use kubemq_broker::{Cause, Death, DropReason, Kind, Name, Operation};
use kubemq_formats::Policy;
use kubemq_formats::names::{default_dead_letter_queue, forward_queue};
use kubemq_gateway::settle::Held;
use kubemq_policy::rules::{QueueArguments, Rule};
use kubemq_replica::catalog::HOLD;

use super::super::Running;
use super::super::scripted::next_leader;
use super::{QUEUE, Script, run};
use crate::cluster::KillMode;

fn forwarding() -> QueueArguments {
    QueueArguments { forwards: true, ..QueueArguments::default() }
}

fn with_own_queue() -> Policy {
    Policy { dead_letter_queue: "own".to_owned(), ..Policy::default() }
}

fn put(name: &str, value: &'static str) -> Vec<Operation> {
    vec![Operation::Put { name: Name::new(name).unwrap(), revision: None, value: value.into() }]
}

impl Script {
    /// Waits for dead letters, removes them, and returns the cause and the attempts of each.
    async fn deaths(&self, queue: &str, count: u64) -> Vec<(Cause, u32)> {
        self.until(|| self.stored(queue) >= count).await;

        let deliveries = self.take(self.follower, queue, 100, Held::ack).await;
        assert!(deliveries.iter().all(|delivery| delivery.rerouted_from.as_deref() == Some(QUEUE)));
        deliveries.iter().filter_map(|it| it.death).map(|Death { cause, attempts }| (cause, attempts)).collect()
    }

    async fn sequences(&self) -> Vec<u64> {
        self.take(self.other, QUEUE, 100, Held::ack).await.iter().map(|delivery| delivery.sequence).collect()
    }

    fn drops(&self) -> Vec<(DropReason, u64)> {
        let read = |it: &Running| it.node.gateway().state().view(|view| view.drops().map(|it| (it.1, it.2)).collect());

        self.scenario.cluster.inspect(self.leader, read).unwrap()
    }
}

#[test]
fn rejection_and_the_receive_limit_forward_whatever_the_sender_says() {
    run(|script| async move {
        script.declare(QueueArguments { max_receive_count: Some(2), ..forwarding() }).await;
        script.send_with(2, with_own_queue()).await;

        script.take(script.follower, QUEUE, 1, Held::reject).await;
        script.take(script.leader, QUEUE, 1, Held::abandon).await;
        script.take(script.other, QUEUE, 1, Held::abandon).await;

        assert_eq!(script.deaths(&forward_queue(QUEUE), 2).await, [(Cause::Rejected, 1), (Cause::ReceiveLimit, 2)]);
        assert_eq!(script.stored(QUEUE), 0);
    });
}

#[test]
fn the_reasons_of_dead_letters_name_rejection_and_overflow() {
    run(|script| async move {
        script.declare(QueueArguments { max_messages: Some(1), drops_oldest: true, ..forwarding() }).await;
        script.send(2).await;
        script.until(|| script.stored(QUEUE) == 1).await;
        script.take(script.follower, QUEUE, 1, Held::reject).await;

        let queue = forward_queue(QUEUE);
        let letters = script.take(script.follower, &queue, 2, Held::ack).await;
        let reasons = script.scenario.cluster.inspect(script.follower, |it| {
            let record =
                |letter| it.node.gateway().arrivals().dead_letter(&queue, letter, &Policy::default(), &[].into());
            letters.iter().filter_map(record).map(|record| record.reason).collect::<Vec<_>>()
        });

        assert_eq!(reasons.unwrap(), ["oldest message of a full queue", "rejected by a consumer"]);
    });
}

#[test]
fn a_dead_letter_dies_again_in_a_queue_that_forwards() {
    run(|script| async move {
        script.send_with(3, Policy { dead_letter_queue: QUEUE.to_owned(), ..Policy::default() }).await;
        script.take(script.follower, QUEUE, 3, Held::reject).await;

        let limits = QueueArguments { max_receive_count: Some(1), max_messages: Some(2), ..forwarding() };
        script.declare(QueueArguments { drops_oldest: true, ..limits }).await;
        assert_eq!(script.deaths(&forward_queue(QUEUE), 1).await, [(Cause::Overflow, 0)]);

        script.take(script.follower, QUEUE, 1, Held::reject).await;
        script.take(script.follower, QUEUE, 1, Held::abandon).await;
        assert_eq!(script.deaths(&forward_queue(QUEUE), 2).await, [(Cause::Rejected, 1), (Cause::ReceiveLimit, 1)]);
    });
}

#[test]
fn without_forwarding_a_rejection_needs_a_named_queue_and_the_limit_has_a_default_one() {
    run(|script| async move {
        script.declare(QueueArguments { max_receive_count: Some(1), ..QueueArguments::default() }).await;
        script.send_with(1, with_own_queue()).await;
        script.send(2).await;

        script.take(script.follower, QUEUE, 2, Held::reject).await;
        script.take(script.follower, QUEUE, 1, Held::abandon).await;

        assert_eq!(script.deaths("own", 1).await, [(Cause::Rejected, 1)]);
        assert_eq!(script.deaths(&default_dead_letter_queue(QUEUE), 1).await, [(Cause::ReceiveLimit, 1)]);
        assert_eq!(script.drops(), [(DropReason::Rejected, 1)]);
    });
}

#[test]
fn messages_expire_within_a_tenth_of_a_second_also_behind_one_without_a_ttl() {
    run(|script| async move {
        script.send(1).await;
        script.declare(QueueArguments { max_age_ms: Some(1300), ..forwarding() }).await;

        for (policy, ttl) in [(Policy::default(), 1300), (Policy { expiration_seconds: 1, ..Policy::default() }, 1000)]
        {
            script.send_with(2, policy).await;
            let waited = script.until(|| script.stored(QUEUE) == 1).await;

            assert!(waited.abs_diff(Duration::from_millis(ttl)) < Duration::from_millis(100), "{waited:?}");
            assert_eq!(script.deaths(&forward_queue(QUEUE), 2).await, [(Cause::Expired, 0); 2]);
        }
    });
}

#[test]
fn a_new_leader_removes_expired_messages_within_a_second_and_enforces_bounds() {
    run(|script| async move {
        let bounded = QueueArguments { max_messages: Some(2), drops_oldest: true, ..forwarding() };
        script.declare(QueueArguments { max_age_ms: Some(10_000), ..bounded }).await;
        script.send(1).await;
        script.hold(script.leader, 1).await;
        script.send(2).await;

        let fail_over = async {
            script.scenario.cluster.kill(script.leader, None, KillMode::Crash, false);
            next_leader(&script.scenario, script.leader).await;
            assert_eq!(script.deaths(&forward_queue(QUEUE), 1).await, [(Cause::Overflow, 0)]);
        };
        let (waited, ()) = futures_util::future::join(script.until(|| script.stored(QUEUE) == 0), fail_over).await;

        assert!(waited < Duration::from_millis(11_200), "{waited:?}");
        assert_eq!(script.deaths(&forward_queue(QUEUE), 2).await, [(Cause::Expired, 0); 2]);
    });
}

#[test]
fn a_hold_stops_expiry_and_overflow() {
    run(|script| async move {
        let bounded = QueueArguments { max_messages: Some(1), drops_oldest: true, ..forwarding() };
        script.declare(QueueArguments { max_age_ms: Some(100), ..bounded }).await;
        script.commit(script.leader, put(HOLD, "{}")).await;
        script.send(2).await;

        script.scenario.cluster.world().sleep(Duration::from_secs(30)).await;
        assert_eq!((script.stored(QUEUE), script.ready_count(script.follower).await), (2, 2));

        script.commit(script.leader, put(HOLD, "")).await;
        assert_eq!(script.deaths(&forward_queue(QUEUE), 2).await.len(), 2);
    });
}

#[test]
fn no_consumer_and_no_count_sees_the_excess_and_messages_in_flight_do_not_count() {
    run(|script| async move {
        script.declare(QueueArguments { max_messages: Some(2), drops_oldest: true, ..QueueArguments::default() }).await;
        script.send(1).await;
        script.hold(script.other, 1).await;

        script.send(5).await;
        assert_eq!(script.ready_count(script.follower).await, 2);
        assert_eq!(script.sequences().await, [5, 6]);

        script.until(|| script.stored(QUEUE) == 1).await;
        assert_eq!(script.drops(), [(DropReason::Overflow, 3)]);
    });
}

#[test]
fn the_overflow_of_a_rule_is_forwarded_too() {
    run(|script| async move {
        let rule = put(&Rule::document_name(Kind::Queue, ">"), r#"{"maxMessages": 1, "overflow": "drop_oldest"}"#);
        script.commit(script.leader, rule).await;
        script.declare(forwarding()).await;
        script.send(3).await;

        assert_eq!(script.deaths(&forward_queue(QUEUE), 2).await, [(Cause::Overflow, 0); 2]);
        assert_eq!(script.sequences().await, [3]);
    });
}

#[test]
fn a_node_knows_the_arguments_after_a_restart_from_a_snapshot_and_forgets_those_of_a_deleted_queue() {
    run(|script| async move {
        let cluster = &script.scenario.cluster;
        let forwards = |node| {
            let resolve = |it: &Running| it.node.gateway().state().rules().resolve(Kind::Queue, QUEUE);
            cluster.inspect(node, resolve).unwrap().map(|settings| settings.forwards)
        };
        script.declare(forwarding()).await;
        assert_eq!(forwards(script.follower), Some(true));

        let snapshot = cluster
            .call(script.follower, super::CALL_TIMEOUT, |it| async move { it.node.raft().snapshot().await.is_ok() });
        assert_eq!(snapshot.await, Some(true));
        cluster.kill(script.follower, None, KillMode::Crash, false);
        cluster.start(script.follower);
        script.until(|| script.is_serving(script.follower)).await;
        assert_eq!(forwards(script.follower), Some(true));

        let delete = Operation::Delete { kind: Kind::Queue, channel: Name::new(QUEUE).unwrap() };
        script.commit(script.follower, vec![delete]).await;
        assert_eq!(forwards(script.follower), None);
    });
}
