//! A hash of the state, for comparing replicas. It does not need evicted blocks, and costs one traversal of everything
//! else.

use super::kafka::transactions::records as transactions;
use super::kafka::{generations, sources};
use super::records::Records;
use super::snapshot::{outcome_as_numbers, totals_as_list};
use super::{State, clock, first_sequences, jobs, packs, quotas};
use crate::channel::Channel;
use crate::codec::Checksum;
use crate::levels::Feature;

/// The digest of a state.
pub(crate) fn digest(state: &State) -> u64 {
    let mut sum = Checksum::new();
    for number in [state.limits.channels, state.limits.origins, state.entry, state.time] {
        sum.word(number);
    }
    sum.word(state.channels.len() as u64);
    for channel in state.channels.values() {
        add_channel(&mut sum, channel);
    }
    sum.word(state.timers.count());
    sum.word(state.timers.digest_sum());
    for (node, origin) in state.origins.iter() {
        for number in [node, origin.epoch, origin.last, origin.entry, origin.recent_results.len() as u64] {
            sum.word(number);
        }
        for results in &origin.recent_results {
            sum.word(results.len() as u64);
            for outcome in results.iter() {
                let (tag, first, second) = outcome_as_numbers(*outcome);
                sum.word(u64::from(tag));
                sum.word(first);
                sum.word(second);
            }
        }
    }
    // Below this level the digest stays as release 0.2.0 computed it.
    if state.documents.supports(Feature::Catalog) {
        sum.word(u64::from(state.documents.level()));
        for (name, document) in state.documents.list("") {
            sum.slice(name.as_bytes());
            sum.word(document.revision);
            sum.slice(&document.value);
        }
    }
    add_records(&mut sum, clock::records(state));
    add_records(&mut sum, first_sequences::records(state));
    add_records(&mut sum, packs::records::of_unused(&state.unused_objects));
    add_records(&mut sum, quotas::records(state));
    add_records(&mut sum, generations::records(state));
    add_records(&mut sum, sources::records(state));
    state.keys.add_to(&mut sum);
    add_records(&mut sum, Records::of_producers(state));
    for (name, group) in state.kafka().groups().iter() {
        add_records(&mut sum, Records::of_group(name, group));
    }
    add_records(&mut sum, transactions::of_endings(state.kafka().transactions()));
    for id in state.kafka().transactions().iter() {
        add_records(&mut sum, transactions::of_id(id));
    }
    sum.value()
}

fn add_records(sum: &mut Checksum, Records(records): Records) {
    for (tag, content) in records {
        sum.word(tag.into());
        sum.slice(&content);
    }
}

fn add_channel(sum: &mut Checksum, channel: &Channel) {
    sum.word(channel.id().0);
    sum.word(u64::from(channel.kind().number()));
    sum.word(u64::from(channel.is_explicit()));
    sum.slice(channel.name().as_bytes());
    let numbers = [channel.next_sequence(), channel.waiting(), channel.waiting_bytes(), channel.last_activity()];
    for number in numbers.into_iter().chain(totals_as_list(channel.totals())) {
        sum.word(number);
    }
    if channel.totals().unprocessed > 0 {
        sum.word(channel.totals().unprocessed);
    }

    add_messages(sum, channel);
    add_cursors(sum, channel);
    for (name, value) in channel.documents().from(&[]) {
        sum.slice(name);
        sum.slice(value);
    }
    add_records(sum, Records::of_channel(channel));
    add_records(sum, packs::records::of_channel(channel));
    add_records(sum, transactions::of_channel(channel));
    add_records(sum, jobs::records::of_channel(channel));
    for (sequence, deliveries) in channel.failed_deliveries.iter() {
        sum.word(sequence);
        sum.word(u64::from(deliveries));
    }
    for (sequence, not_before) in channel.failed_deliveries.backoffs() {
        sum.word(sequence);
        sum.word(not_before);
    }
    for copy in channel.copies.iter() {
        let flags = u64::from(copy.cleared_policy) | u64::from(copy.fresh) << 1 | u64::from(copy.has_expired) << 2;
        let flags = flags | u64::from(copy.arrival_tag) << 8 | u64::from(copy.arrival_value) << 32;
        let numbers = [copy.sequence, copy.body.word(), copy.time, copy.expires_at, u64::from(copy.receive_count)];
        for number in numbers.into_iter().chain([u64::from(copy.bytes), flags]) {
            sum.word(number);
        }
        sum.slice(copy.rerouted_from().map_or("", |source| source).as_bytes());
        if copy.key_rest() > 0 {
            sum.word(copy.key_rest());
        }
    }
}

/// Adds the settled set and the runs.
fn add_messages(sum: &mut Checksum, channel: &Channel) {
    sum.word(channel.settled.floor());
    for (first, end) in channel.settled.full() {
        sum.word(first);
        sum.word(end);
    }
    for (block, bits) in channel.settled.partial() {
        sum.word(block);
        bits.iter().for_each(|word| sum.word(*word));
    }
    for (first, block) in channel.runs.sealed() {
        for number in
            [*first, block.last_entry(), block.bytes(), u64::from(block.unsettled()), u64::from(block.checksum())]
        {
            sum.word(number);
        }
    }
    let (open, unsettled) = channel.runs.open();
    sum.word(u64::from(unsettled));
    for run in open {
        let counts = [run.part_and_units(), u64::from(run.count), u64::from(run.bytes)];
        [run.first_sequence, run.body.entry()].into_iter().chain(counts).for_each(|number| sum.word(number));
    }
}

fn add_cursors(sum: &mut Checksum, channel: &Channel) {
    sum.word(channel.cursors.len() as u64);
    for (subscriber, cursor) in channel.cursors.iter() {
        sum.slice(subscriber);
        sum.word(cursor.after);
        sum.word(cursor.last_used);
    }
    for (subscriber, generation) in channel.cursors.generations() {
        sum.slice(subscriber);
        sum.word(generation);
    }
    for (subscriber, history) in channel.cursors.histories() {
        sum.slice(subscriber);
        for number in history.numbers() {
            sum.word(number);
        }
    }
}
