//! Tests of turns, limits, waits and leases.

use std::collections::BTreeMap;

use kubemq_broker::DeliveryOrder::{Arrival, Fair, Key};
use kubemq_broker::{DeliveryOrder, JobOperation, LeaseGuard, Name, Operation, QueueKey, Sequences, WaitScope};
use kubemq_policy::rules::Rule;
use kubemq_runtime::Random;
use serde_json::{Value, json};

use super::super::queue::MAX_SKIPPED_PER_TURN;
use super::super::{LeaderPoll as _, RetryTurn, key_pause_name};
use super::{Fixture, MILLISECOND, NODE, is_woken, key, sequences};

fn tenant(number: u32) -> QueueKey {
    QueueKey::new(number, 1)
}

fn fair(number: u32) -> DeliveryOrder {
    Fair { key: tenant(number), priority: 0 }
}

impl Fixture {
    fn with_rule(spec: Value) -> Self {
        let fixture = Self::new();
        fixture.set_rule(spec);
        fixture
    }

    fn set_rule(&self, spec: Value) {
        let rule = Rule::new("queues", "q", serde_json::from_value(spec).unwrap()).unwrap();
        let mut core = self.core.lock();
        core.dispatch.controls.rules.set_file_rules(vec![rule]);
        core.serve_all();
    }

    fn postpone(&self, sequence: u64, scope: WaitScope, delay_ms: u64) {
        self.apply(JobOperation::Postpone { sequences: Sequences::one(sequence), scope, delay_ms }.on(self.queue));
        self.release(sequence);
    }

    fn lease(&self, sequence: u64) {
        let sequences = Sequences::one(sequence);
        self.apply(JobOperation::BeginLeases { sequences, token: 7, duration_ms: 1000 }.on(self.queue));
    }

    fn end_lease(&self, sequence: u64) {
        let sequences = Sequences::one(sequence);
        self.apply(JobOperation::EndLeases { sequences, token: 7, guard: LeaseGuard::None }.on(self.queue));
    }

    fn set_paused(&self, key: QueueKey, is_paused: bool) {
        let name = Name::new(&key_pause_name(self.queue, key)).unwrap();
        self.apply(Operation::Put { name, revision: None, value: if is_paused { "true" } else { "" }.into() });
    }

    /// Polls once every millisecond, and returns the millisecond of each delivery.
    fn delivery_times(&self, millis: u64) -> Vec<u64> {
        let mut times = Vec::new();
        for time in 0..millis {
            times.extend(self.take(1000).into_iter().map(|_| time));
            self.advance(1);
        }
        times
    }
}

#[test]
fn keys_take_turns_whatever_their_backlog_and_messages_without_a_key_share_one() {
    let fixture = Fixture::with_rule(json!({"fairBy": "tags.t"}));
    fixture.publish([Arrival, Arrival, fair(1), fair(1), fair(1), fair(1), fair(2), fair(3), fair(2)]);

    assert_eq!(fixture.take(20), [1, 3, 7, 8, 2, 4, 9, 5, 6]);
}

#[test]
fn a_quiet_key_is_next_behind_a_backlog_of_several_turns() {
    let fixture = Fixture::with_rule(json!({"fairBy": "tags.t"}));
    let backlog = 2 * MAX_SKIPPED_PER_TURN as u64;
    fixture.publish((0..backlog).map(|_| fair(1)).chain([fair(2)]));

    let mut poll = fixture.poll();
    assert!(poll.next(2).is_empty() && poll.has_more());
    fixture.advance(0);
    assert_eq!(sequences(poll.next(2)), [1, backlog + 1]);

    fixture.publish([fair(3)]);
    assert_eq!(fixture.take(2), [2, backlog + 2], "the backlog is not scanned again");
}

#[test]
fn a_priority_orders_only_the_messages_of_its_key() {
    let fixture = Fixture::with_rule(json!({"fairBy": "tags.t"}));
    let urgent = Fair { key: tenant(2), priority: 9 };
    fixture.publish([fair(1), fair(2), urgent, urgent, fair(1)]);

    assert_eq!(fixture.take(9), [1, 3, 5, 4, 2]);
}

#[test]
fn a_waiting_poll_gets_the_slot_that_a_settlement_or_a_new_rule_frees() {
    let fixture = Fixture::with_rule(json!({"maxInFlight": 2}));
    fixture.publish([Arrival; 5]);
    assert_eq!(fixture.take(9), [1, 2]);

    let mut poll = fixture.poll();
    assert!(poll.next(9).is_empty());
    fixture.ack(2);
    assert_eq!(sequences(poll.next(9)), [3]);

    fixture.set_rule(json!({"maxInFlight": 3}));
    assert_eq!(sequences(poll.next(8)), [4]);
}

#[test]
fn a_new_leader_counts_claims_and_leases_against_the_limit_of_a_key() {
    let fixture = Fixture::with_rule(json!({"fairBy": "tags.t", "maxInFlightPerKey": 2}));
    fixture.publish([fair(1); 4]);
    assert_eq!(fixture.take(9), [1, 2]);
    fixture.lease(1);
    fixture.release(2);

    fixture.lead_again();
    fixture.core.lock().claim(NODE + 1, fixture.queue, [3]);
    assert!(fixture.take(9).is_empty());

    fixture.end_lease(1);
    assert_eq!(fixture.take(9), [1]);
}

#[test]
fn a_message_in_flight_at_two_nodes_takes_two_slots_of_its_key() {
    let fixture = Fixture::with_rule(json!({"fairBy": "tags.t", "maxInFlightPerKey": 2}));
    fixture.publish([fair(1); 3]);
    assert_eq!(fixture.take(1), [1]);

    fixture.core.lock().claim(NODE + 1, fixture.queue, [1]);
    assert!(fixture.take(9).is_empty());

    fixture.release(1);
    assert_eq!(fixture.take(9), [2]);
}

#[test]
fn a_lease_is_in_flight_in_a_state_from_a_snapshot() {
    let fixture = Fixture::new();
    fixture.publish([Arrival; 2]);
    assert_eq!(fixture.take(1), [1]);
    fixture.lease(1);
    let leased = fixture.core.lock().state.clone();
    fixture.end_lease(1);
    let ended = fixture.core.lock().state.clone();

    fixture.core.lock().replace(leased.clone());
    assert_eq!(fixture.take(9), [2]);
    fixture.core.lock().replace(ended.clone());
    assert_eq!(fixture.take(9), [1]);

    fixture.core.lock().replace(leased);
    fixture.core.lock().replace(ended);
    assert_eq!(fixture.take(9), [1], "the lease has replaced the reservation");
}

#[test]
fn no_period_has_more_deliveries_than_the_rate_and_idle_time_saves_up_none() {
    for (rule, count) in [
        (json!({"maxDeliveryRate": "20/s"}), 20),
        (json!({"maxDeliveryRate": "3000/s"}), 3000),
        (json!({"fairBy": "tags.t", "maxDeliveryRatePerKey": "20/s"}), 20),
    ] {
        let fixture = Fixture::with_rule(rule);
        fixture.publish(std::iter::repeat_n(fair(1), 4 * count));
        fixture.advance(60_000);

        let mut times = fixture.delivery_times(1500);
        fixture.lead_again();
        times.extend(fixture.delivery_times(1500).into_iter().map(|time| 1500 + time));

        assert!(times.windows(count + 1).all(|window| window[count] - window[0] >= 1000), "{count}");
        assert!(times.len() >= count * 29 / 10, "{} deliveries at {count}/s", times.len());
    }
}

#[test]
fn retries_share_a_rate_with_deliveries_and_a_backlog_does_not_starve_them() {
    for rule in [
        json!({"maxDeliveryRate": "2/s"}),
        json!({"fairBy": "tags.t", "maxDeliveryRatePerKey": "2/s"}),
        json!({"fairBy": "tags.t", "maxDeliveryRate": "1000/s", "maxDeliveryRatePerKey": "2/s"}),
    ] {
        let fixture = Fixture::with_rule(rule.clone());
        fixture.publish(std::iter::repeat_n(fair(1), 20));
        fixture.advance(1000);
        assert_eq!(fixture.take(9), [1]);

        let mut deliveries = vec![0];
        let mut retries = Vec::new();
        let mut retry_at = 0;
        for time in 0..5000 {
            deliveries.extend(fixture.take(9).into_iter().map(|_| time));

            if time >= retry_at {
                let turn = fixture.core.lock().retry_turn(fixture.queue, 1).unwrap();
                let (RetryTurn::Granted(wait) | RetryTurn::TooEarly(wait)) = turn;
                retry_at = time + wait.as_millis();

                if matches!(turn, RetryTurn::Granted(_)) {
                    retries.push(retry_at);
                    // The retry fails, and backs off.
                    retry_at += 700;
                }
            }
            fixture.advance(1);
        }
        assert!(retries.len() >= 4 && deliveries.len() >= 4, "{rule}: {retries:?}, {deliveries:?}");

        let mut calls = [deliveries, retries].concat();
        calls.sort_unstable();
        assert!(calls.windows(3).all(|window| window[2] - window[0] >= 1000), "{rule}: {calls:?}");
    }
}

#[test]
fn the_rate_of_a_key_holds_while_the_queue_is_empty_and_is_then_forgotten() {
    let fixture = Fixture::with_rule(json!({"fairBy": "tags.t", "maxDeliveryRatePerKey": "1/s"}));
    fixture.advance(1000);
    fixture.publish([fair(1)]);
    assert_eq!(fixture.take(9), [1]);
    fixture.ack(1);

    fixture.publish([fair(1), fair(2)]);
    assert_eq!(fixture.take(9), [3]);
    let mut poll = fixture.poll();
    assert!(poll.next(1).is_empty());
    fixture.advance(999);
    assert!(!is_woken(&poll));
    fixture.advance(1);
    assert_eq!(sequences(poll.next(1)), [2]);

    drop(poll);
    fixture.apply(Operation::Ack { channel: fixture.queue, sequences: Sequences::range(2, 3) });
    fixture.advance(2000);
    assert!(fixture.core.lock().dispatch.channels.is_empty());
}

#[test]
fn a_wait_holds_its_scope_until_it_is_over_or_ended() {
    for (scope, others) in [(WaitScope::Message, &[3, 2][..]), (WaitScope::Key, &[3]), (WaitScope::Queue, &[])] {
        for is_ended in [false, true] {
            let fixture = Fixture::with_rule(json!({"fairBy": "tags.t"}));
            fixture.publish([fair(1), fair(1), fair(2)]);
            assert_eq!(fixture.take(1), [1]);
            fixture.postpone(1, scope, 500);
            fixture.advance(499);
            assert_eq!(fixture.take(9), others, "{scope:?}");

            let mut poll = fixture.poll();
            assert!(poll.next(9).is_empty());
            if is_ended {
                fixture.apply(JobOperation::EndWaits { key: None }.on(fixture.queue));
            } else {
                fixture.advance(1);
            }

            let rest = poll.next(9);
            assert_eq!(rest.len() + others.len(), 3, "{scope:?}");
            assert!(rest.iter().all(|message| message.receive_count == 0));
        }
    }
}

#[test]
fn a_paused_key_delivers_nothing_and_has_no_successors() {
    let fixture = Fixture::new();
    fixture.publish([key(1), key(1), key(2)]);
    assert_eq!(fixture.take(1), [1]);
    fixture.set_paused(tenant(1), true);
    assert!(fixture.core.lock().successors("q", &[1], 9).is_empty());
    fixture.ack(1);
    assert_eq!(fixture.take(9), [3]);

    let mut poll = fixture.poll();
    assert!(poll.next(9).is_empty());
    fixture.set_paused(tenant(1), false);
    assert_eq!(sequences(poll.next(9)), [2]);
}

#[test]
fn a_message_that_was_too_large_for_a_consumer_waits_while_its_key_is_paused() {
    let fixture = Fixture::with_rule(json!({"fairBy": "tags.t"}));
    fixture.publish([fair(1), fair(2)]);
    assert_eq!(fixture.take(1), [1]);
    fixture.core.lock().skip_oversized(fixture.queue, 1, 100);

    fixture.set_paused(tenant(1), true);
    assert_eq!(fixture.take(9), [2]);
    fixture.set_paused(tenant(1), false);
    assert_eq!(fixture.take(9), [1]);
}

#[test]
fn keys_with_equal_first_bits_share_a_lane_only_while_the_queue_has_short_keys() {
    let fixture = Fixture::new();
    fixture.publish([Key(QueueKey::short(1)), key(1), Key(QueueKey::new(1, 2))]);
    assert_eq!(fixture.take(9), [1]);

    fixture.ack(1);
    assert_eq!(fixture.take(9), [2, 3]);
}

/// An unsettled message, as the contract sees it.
struct Job {
    tenant: u32,
    is_held: bool,
    is_leased: bool,
    not_before: u64,
}

/// Returns the first message of each key that may deliver one at `now`.
fn allowed(jobs: &BTreeMap<u64, Job>, key_waits: &BTreeMap<u32, u64>, is_ordered: bool, now: u64) -> Vec<u64> {
    let next_of = |tenant: u32| {
        let mut own = jobs.iter().filter(|(_, job)| job.tenant == tenant);
        let has_slot = own.clone().filter(|(_, job)| job.is_held).count() < if is_ordered { 1 } else { 2 };
        let (sequence, job) = own.find(|(_, job)| is_ordered || !job.is_held && job.not_before <= now)?;

        (has_slot && job.not_before <= now && key_waits.get(&tenant).is_none_or(|end| *end <= now)).then_some(*sequence)
    };

    if jobs.values().filter(|job| job.is_held).count() >= 5 { Vec::new() } else { (0..4).filter_map(next_of).collect() }
}

#[test]
fn a_poll_gets_a_message_exactly_if_the_limits_allow_one() {
    for seed in 0..300 {
        let random = Random::from_seed(seed);
        let is_ordered = seed % 3 == 0;
        let fixture = Fixture::with_rule(json!({"fairBy": "tags.t", "maxInFlight": 5, "maxInFlightPerKey": 2}));
        let mut jobs = BTreeMap::<u64, Job>::new();
        let mut key_waits = BTreeMap::new();

        for step in 0..300 {
            let chosen = jobs.keys().nth(random.below(jobs.len() as u64 + 1) as usize).copied();
            match (random.below(12), chosen) {
                (0..3, _) => {
                    let tenant = random.below(4) as u32;
                    let sequence = fixture.core.lock().state.channel_by_id(fixture.queue).unwrap().next_sequence();
                    fixture.publish([if is_ordered { key(tenant) } else { fair(tenant) }]);
                    jobs.insert(sequence, Job { tenant, is_held: false, is_leased: false, not_before: 0 });
                }
                (3..5, Some(sequence)) => {
                    fixture.ack(sequence);
                    jobs.remove(&sequence);
                    key_waits.retain(|tenant, _| jobs.values().any(|job| job.tenant == *tenant));
                }
                (5..8, Some(sequence)) if jobs[&sequence].is_held => {
                    act_as_holder(&fixture, &random, sequence, jobs.get_mut(&sequence).unwrap(), &mut key_waits);
                }
                (8, _) if random.below(4) == 0 => fixture.lead_again(),
                (8, _) => fixture.advance(random.below(15)),
                _ => {
                    let allowed = allowed(&jobs, &key_waits, is_ordered, fixture.now());
                    let taken = fixture.take(1);
                    assert_eq!(taken.is_empty(), allowed.is_empty(), "seed {seed}, step {step}: {allowed:?}");
                    for sequence in taken {
                        assert!(allowed.contains(&sequence), "seed {seed}, step {step}: {sequence} of {allowed:?}");
                        jobs.get_mut(&sequence).unwrap().is_held = true;
                    }
                }
            }
        }

        fixture.apply(Operation::Ack { channel: fixture.queue, sequences: Sequences::range(1, 300) });
        assert!(fixture.core.lock().dispatch.channels.is_empty(), "seed {seed}: an empty queue keeps no state");
    }
}

fn act_as_holder(fixture: &Fixture, random: &Random, sequence: u64, job: &mut Job, key_waits: &mut BTreeMap<u32, u64>) {
    let delay_ms = random.below(3) * 10;
    let end = fixture.now() + delay_ms * MILLISECOND;

    match random.below(4) {
        0 if !job.is_leased => {
            job.is_leased = true;
            return fixture.lease(sequence);
        }
        1 => {
            fixture.postpone(sequence, WaitScope::Key, delay_ms);
            let wait = key_waits.entry(job.tenant).or_default();
            *wait = end.max(*wait);
        }
        2 => {
            fixture.postpone(sequence, WaitScope::Message, delay_ms);
            job.not_before = end;
        }
        _ => {
            fixture.fail(sequence, delay_ms);
            job.not_before = end;
        }
    }

    if job.is_leased {
        fixture.end_lease(sequence);
    }
    job.is_held = false;
    job.is_leased = false;
}
