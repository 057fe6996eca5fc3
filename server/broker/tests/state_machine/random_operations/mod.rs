//! Applies random lists of operations to a naive model and to four replicas, which are snapshotted and restored at
//! different times. One replica also evicts blocks whenever it can. Everything observable must be equal: responses,
//! effects, messages, counters and digests.
//!
//! `KUBEMQ_LISTS` sets the number of lists (default 10,000), `KUBEMQ_FIRST` sets the first seed (default 0), and
//! `KUBEMQ_SEED` runs a single seed.

mod checks;
mod generator;
mod replica;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use kubemq_broker::{Applied, BatchView, Limits, Operation, Snapshot, State};

use self::checks::{check_applied, check_expired, check_referenced, check_state};
use self::generator::{Generator, Shape, garbage};
use self::replica::{Index, Replica, rechunk, write};
use crate::common::Random;
use crate::model::{Batch, Model};

const MILLISECOND: u64 = 1_000_000;

/// How far ahead the leader looks for due timers.
const LOOKAHEAD: u64 = 5_000 * MILLISECOND;

/// The current epoch of each origin, and the batches that it has sent in that epoch.
#[derive(Default)]
struct Senders {
    sent: BTreeMap<u64, (u64, Vec<Batch>)>,
}

impl Senders {
    /// Returns a new batch, or sometimes one that is a retry, out of order, too old or from an earlier epoch.
    fn batch(&mut self, random: &mut Random, first_part: u16, operations: Vec<Option<Operation>>) -> Batch {
        let origin = random.below(2);
        let (epoch, sent) = self.sent.entry(origin).or_insert((1, Vec::new()));
        if random.once_in(30) {
            *epoch += 1;
            sent.clear();
        }
        let number = sent.len() as u64 + 1;
        let mut batch = Batch { origin, epoch: *epoch, number, first_part, operations };
        match random.below(24) {
            0 if !sent.is_empty() => {
                let back = 1 + random.below(6.min(sent.len() as u64));
                batch = Batch { first_part, ..sent[sent.len() - back as usize].clone() };
            }
            1 => batch.number += 1 + random.below(2),
            2 => batch.epoch -= 1,
            3 => batch.number = 0,
            _ => sent.push(batch.clone()),
        }
        batch
    }
}

/// Runs one list of operations.
fn run(seed: u64, trace: bool) {
    let mut random = Random::new(seed);
    let random = &mut random;
    let shape = Shape::draw(random);
    let limits = Limits { channels: 1 + random.below(12), ..Limits::default() };
    let mut model = Model::new(limits);
    let mut replicas: Vec<Replica> = [(1_000_000, false), (6, false), (15, false), (10, true)]
        .map(|(restore_once_in, evicts)| Replica::new(limits, restore_once_in, evicts))
        .into();
    let mut senders = Senders::default();
    let mut index = Index::default();
    let mut kept: Option<(u64, Snapshot, Vec<Bytes>)> = None;
    let mut entry = 0;
    let mut time = 1_700_000_000_000 * MILLISECOND;
    if trace {
        eprintln!("{shape:#?} {limits:?}");
    }
    for _ in 0..shape.entries {
        entry += 1 + random.below(3);
        time += random.below(shape.max_step_ms) * MILLISECOND;
        let stamp = if random.once_in(20) { time - 5 * MILLISECOND } else { time };
        let mut batches = Vec::new();
        let mut part = 1;
        for _ in 0..=random.below(2) {
            let mut operations = Vec::new();
            for _ in 0..random.below(shape.operations + 1) {
                Generator { random, shape: &shape, model: &model }.generate(time, &mut operations);
            }
            let batch = senders.batch(random, part, operations);
            part += batch.operations.len() as u16;
            batches.push(batch);
        }
        if trace {
            eprintln!("entry {entry} at {stamp}: {batches:#?}");
        }
        let encoded: Vec<Vec<Bytes>> = batches.iter().map(|batch| encode(random, batch)).collect();
        let views: Vec<BatchView<'_>> = batches
            .iter()
            .zip(&encoded)
            .map(|(batch, operations)| BatchView {
                origin: batch.origin,
                epoch: batch.epoch,
                number: batch.number,
                first_part: batch.first_part,
                operations,
            })
            .collect();
        let (outcomes, changes) = model.apply(entry, stamp, &batches);
        let applied: Vec<Applied> =
            replicas.iter_mut().map(|replica| replica.state.apply(entry, stamp, &views)).collect();
        check_applied(&applied[0], &outcomes, &changes);
        for other in &applied[1..] {
            assert_eq!(other, &applied[0], "all replicas return the same results");
        }
        index.apply_effects(&applied[0].effects);
        for replica in &mut replicas {
            replica.maybe_restore(random);
            replica.maybe_evict(random);
        }
        if random.once_in(8) {
            let replica = random.pick(&replicas);
            kept = Some((replica.state.digest(), replica.state.snapshot(), replica.durable.clone()));
        }
        if random.once_in(4) {
            let replica = &mut replicas[random.below(4) as usize];
            check_referenced(replica, &model);
            replica.check_due_timers(random, &index, &model);
            replica.reload_all(&index);
            check_state(&mut replica.state, &model);
            check_expired(&mut replica.state, &model, time + random.below(100_000) * MILLISECOND);
            index.check(&replica.state);
        }
    }
    let digests: Vec<u64> = replicas.iter().map(|replica| replica.state.digest()).collect();
    assert!(digests.iter().all(|digest| *digest == digests[0]), "digests {digests:?}");
    // The scan also removes settled entries from the expiry lists, which would otherwise still count as used memory.
    replicas.iter_mut().for_each(|replica| check_expired(&mut replica.state, &model, time));
    let bytes = replicas[0].state.index_bytes();
    for replica in &mut replicas {
        check_referenced(replica, &model);
        replica.check_due_timers(random, &index, &model);
        replica.reload_all(&index);
        check_state(&mut replica.state, &model);
        assert_eq!(replica.state.index_bytes(), bytes, "all replicas use the same amount of memory");
    }
    index.check(&random.pick(&replicas).state);
    if let Some((digest, snapshot, durable)) = kept {
        let then = State::restore(rechunk(random, &write(&snapshot, &durable))).unwrap();
        assert_eq!(then.digest(), digest, "a snapshot is unaffected by later changes");
    }
}

fn encode(random: &mut Random, batch: &Batch) -> Vec<Bytes> {
    let bytes = |operation: &Option<Operation>| match operation {
        Some(operation) => operation.to_bytes(),
        None => garbage(random),
    };
    batch.operations.iter().map(bytes).collect()
}

fn number_from_environment(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

/// Runs the seeds with the given remainder modulo 2. Two tests share the seeds so that they use two cores.
fn run_seeds(remainder: u64) {
    let is_ours = |seed: &u64| seed % 2 == remainder;
    if let Some(seed) = number_from_environment("KUBEMQ_SEED") {
        if is_ours(&seed) {
            run(seed, true);
        }
        return;
    }
    let first = number_from_environment("KUBEMQ_FIRST").unwrap_or(0);
    let lists = number_from_environment("KUBEMQ_LISTS").unwrap_or(10_000);
    for seed in (first..first + lists).filter(is_ours) {
        let result = catch_unwind(AssertUnwindSafe(|| run(seed, false)));
        if let Err(failure) = result {
            eprintln!("replay: KUBEMQ_SEED={seed} tests/run models random_operations --nocapture");
            std::panic::resume_unwind(failure);
        }
    }
}

#[test]
fn even_seeds_match_the_model() {
    run_seeds(0);
}

#[test]
fn odd_seeds_match_the_model() {
    run_seeds(1);
}
