//! Compares a replica with the model.

use std::collections::{BTreeMap, BTreeSet};

use kubemq_broker::limits::DUE_WINDOW_TIMERS;
use kubemq_broker::{
    Applied, BatchOutcome, ChannelId, DeliveryOrder, Effect, ExpiryKey, KeyState, KeyedCounts, Kind, Lookup, QueueKey,
    ReferencedRange, State,
};

use super::LOOKAHEAD;
use super::generator::subscribers;
use super::replica::{Replica, referenced_ranges};
use crate::model::{self, Model};

/// Compares the responses and effects of `apply` with the model's.
pub(super) fn check_applied(applied: &Applied, outcomes: &[BatchOutcome], changes: &model::Changes) {
    let given: Vec<&BatchOutcome> = applied.responses.iter().map(|response| &response.outcome).collect();
    assert_eq!(given, outcomes.iter().collect::<Vec<_>>(), "batch outcomes");
    let mut seen = model::Changes::default();
    for effect in &applied.effects {
        match effect {
            Effect::Created { channel, .. } => seen.created.push(*channel),
            Effect::Deleted { channel } => seen.deleted.push(*channel),
            Effect::Lost { queue, reason, count } => seen.lost.push((queue.as_ref().to_owned(), *reason, *count)),
            Effect::Ready { channel } => {
                assert!(seen.ready.insert(*channel), "a channel is reported ready once per entry")
            }
            Effect::Settled { channel, sequences } => {
                for sequence in sequences.iter() {
                    assert!(seen.settled.entry(*channel).or_default().insert(sequence), "settled twice: {sequence}");
                }
            }
            Effect::LeasesBegan { .. } | Effect::LeasesEnded { .. } | Effect::WaitsEnded { .. } => {
                seen.jobs.push(effect.clone())
            }
            Effect::DocumentsChanged { .. } | Effect::DeclarationsChanged => seen.documents.push(effect.clone()),
            Effect::TimerSet { .. }
            | Effect::Expiring { .. }
            | Effect::CursorReset { .. }
            | Effect::GroupRewound { .. }
            | Effect::Sealed { .. }
            | Effect::Dropped { .. } => {}
        }
    }
    assert_eq!(&seen, changes, "effects");
}

/// Compares everything observable in a state with the model.
pub(super) fn check_state(state: &mut State, model: &Model) {
    assert_eq!(state.channel_count(), model.channels.len() as u64);
    assert_eq!(state.timer_count(), model.timers.len() as u64);
    assert_eq!(state.first_key_expiry(), model.keys.iter().map(|key| key.end).min());
    assert_eq!(state.key_bytes() > 0, model.has_keyed_state(), "keys take memory only while there are any");

    let quotas: Vec<_> = state.quotas().iter().map(|quota| (quota.name, quota.usage)).collect();
    let counted: Vec<_> = model.quotas.iter().map(|(name, limits)| (*name, model.usage(limits))).collect();
    assert_eq!(quotas, counted, "the usage of quotas");

    let has_offsets =
        |topic: &&_| state.kafka().partition_channels(topic).chain([*topic]).any(|it| it.kafka().offset_bytes() > 0);
    let with_offsets: Vec<_> = state.channels(Kind::EventsStore).filter(has_offsets).map(|it| it.id()).collect();
    assert_eq!(Vec::from_iter(state.kafka().topics_with_offsets().map(|it| it.id())), with_offsets);

    let mut live_bytes = 0;
    for channel in Kind::ALL.into_iter().flat_map(|kind| state.channels(kind)) {
        let totals = channel.totals();
        live_bytes += channel.unpacked_stored_bytes() + channel.packs().stored_bytes();
        live_bytes += totals.delayed * (totals.sent_bytes / totals.sent.max(1));
    }
    assert_eq!(state.live_bytes(), live_bytes, "the running sum of live bytes");

    for kind in Kind::ALL {
        let listed: Vec<&str> = state.channels(kind).map(|channel| &**channel.name()).collect();
        let expected: Vec<&str> =
            model.channels.iter().filter(|channel| channel.kind == kind).map(|channel| &*channel.name).collect();
        assert_eq!(listed, expected, "channels of {kind:?}");
    }
    for expected in &model.channels {
        check_channel(state, expected, model);
        check_documents(state.channel_by_id(expected.id).unwrap(), expected);
        check_jobs(state.channel_by_id(expected.id).unwrap(), expected, model);
    }
    let due = state.due(model.time, LOOKAHEAD, usize::MAX, u64::MAX);
    // If many timers are due at once, only the first ones are returned, but at least half a window of them.
    let mut expected = model.due(model.time);
    expected.truncate(due.timers.len().max(DUE_WINDOW_TIMERS / 2));
    assert_eq!(due.timers, expected, "due timers");
    let first = model.timers.iter().map(|timer| timer.due).min();
    match (due.next_poll, first) {
        (None, None) => {}
        (Some(next_poll), Some(first)) => {
            assert!(next_poll <= first && (next_poll > model.time || !due.timers.is_empty()))
        }
        (next_poll, first) => panic!("the next poll is at {next_poll:?}, but the first timer is due at {first:?}"),
    }
}

fn check_channel(state: &State, expected: &model::Channel, model: &Model) {
    let channel = state.channel(expected.kind, &expected.name).expect("the channel is found by its name");
    assert_eq!(state.channel_by_id(expected.id).map(|found| found.id()), Some(channel.id()));
    assert_eq!((channel.kind(), channel.is_explicit()), (expected.kind, expected.explicit));
    assert_eq!(channel.next_sequence(), expected.stored + 1);
    assert_eq!(channel.waiting(), expected.messages.len() as u64);
    assert_eq!(channel.waiting_bytes(), expected.messages.iter().map(|message| message.size).sum::<u64>());
    assert_eq!(channel.first_sequence(), expected.messages.first().map(|message| message.sequence));
    assert_eq!(channel.last_sequence(), expected.messages.last().map(|message| message.sequence));
    assert_eq!(channel.last_activity(), expected.last_activity);
    let totals = channel.totals();
    assert_eq!((totals.sent, totals.sent_bytes), expected.sent);
    assert_eq!((totals.settled, totals.settled_bytes), expected.settled);
    assert_eq!(totals.expired, expected.expired);
    assert_eq!(totals.dead_lettered, expected.dead_lettered);
    assert_eq!(totals.redelivered, expected.redelivered);
    let delayed = model.timers.iter().filter(|timer| timer.channel == expected.id).count();
    assert_eq!(totals.delayed, delayed as u64);
    let unused = expected.messages.is_empty() && delayed == 0 && expected.cursors.is_empty();
    assert_eq!(channel.is_empty(), unused);
    for subscriber in subscribers() {
        let cursor = expected.cursors.iter().find(|(one, _, _)| *one == subscriber).map(|(_, after, _)| *after);
        assert_eq!(channel.cursor(&subscriber), cursor, "the cursor of {subscriber:?}");
    }
    check_reading(channel, expected);
    let is_ordered = |message: &model::Message| message.order_in_force() != DeliveryOrder::Arrival;
    assert_eq!(channel.has_ordered(), expected.messages.iter().any(is_ordered));
    assert_eq!(channel.has_backoffs(), expected.messages.iter().any(|message| message.ready_at() > 0));
    let backing_off = expected.messages.iter().filter(|message| message.ready_at() > model.time);
    assert_eq!(channel.backing_off(model.time), backing_off.count() as u64);
    let middle = expected.stored / 2;
    let copies = expected.messages.iter().filter(|message| message.copy.is_some() && message.sequence >= middle);
    assert!(channel.copies_from(middle).map(|copy| copy.sequence).eq(copies.map(|message| message.sequence)));

    let mut from = 0;
    for message in &expected.messages {
        assert_eq!(channel.next_unsettled(from), Some(message.sequence), "next unsettled sequence from {from}");
        if message.sequence > from + 1 {
            assert!(channel.locate(message.sequence - 1).found().is_none(), "{} is settled", message.sequence - 1);
        }
        let location = channel.locate(message.sequence).found().expect("an unsettled message can be located");
        assert_eq!((location.entry, location.part), message.body, "body of {}", message.sequence);
        assert_eq!(location.bytes, message.size);
        let returned_count = message.copy.as_ref().map_or(0, |copy| copy.receive_count);
        assert_eq!(
            location.receive_count,
            returned_count + message.failed_deliveries,
            "deliveries of {}",
            message.sequence
        );
        let copy = location.copy.map(|copy| model::ModelCopy {
            receive_count: copy.receive_count,
            time: copy.time,
            expires_at: copy.expires_at,
            rerouted_from: copy.rerouted_from().map(ToString::to_string),
            cleared_policy: copy.cleared_policy,
            fresh: copy.fresh,
            has_expired: copy.has_expired,
            death: copy.death(),
        });
        assert_eq!(copy, message.copy, "copy {}", message.sequence);
        assert_eq!(channel.order(message.sequence), message.order_in_force(), "order of {}", message.sequence);
        assert_eq!(channel.not_before(message.sequence), message.ready_at(), "backoff of {}", message.sequence);
        from = message.sequence + 1;
    }
    assert_eq!(channel.next_unsettled(from), None);
    assert!(channel.locate(from).found().is_none() && channel.locate(expected.stored + 1).found().is_none());
    assert!(channel.locate(0).found().is_none() && channel.locate(u64::MAX).found().is_none());
}

fn check_documents(channel: &kubemq_broker::Channel, expected: &model::Channel) {
    let documents = channel.documents();
    let mut all: Vec<_> = expected.documents.iter().map(|(name, value)| (&name[..], value)).collect();
    all.sort();
    assert_eq!(documents.is_empty(), all.is_empty());

    for name in [&b""[..], b"a", b"ab", b"b"] {
        assert_eq!(documents.get(name), all.iter().find(|(own, _)| *own == name).map(|(_, value)| *value));
        assert!(documents.list(name).eq(all.iter().copied().filter(|(own, _)| own.starts_with(name))));
        assert!(documents.from(name).eq(all.iter().copied().filter(|(own, _)| *own >= name)));
    }
}

/// Checks the keys, the waits and the leases.
fn check_jobs(channel: &kubemq_broker::Channel, expected: &model::Channel, model: &Model) {
    let jobs = channel.jobs();

    let stored_keys: Vec<QueueKey> = expected.messages.iter().filter_map(|it| it.order_in_force().key()).collect();
    let short = stored_keys.iter().filter(|key| key.rest() == 0).count() as u64;
    assert_eq!(channel.keyed(), KeyedCounts { all: stored_keys.len() as u64, short });

    let wait_end = |key| expected.waits.of_keys.get(&key).copied().unwrap_or(0);
    let counts = model.messages_by_key(expected.id).into_iter();
    let keys: Vec<_> = counts.map(|(key, messages)| (key, KeyState { messages, wait_end: wait_end(key) })).collect();
    assert_eq!(jobs.sorted_keys(), keys, "keys");
    assert!(keys.iter().all(|(key, state)| jobs.key_messages(*key) == state.messages));
    assert!(keys.iter().all(|(key, state)| jobs.key_wait_end(*key) == state.wait_end));

    let postponed = expected.messages.iter().filter(|message| message.wait_end > 0);
    let waits: Vec<_> = postponed.map(|message| (message.sequence, message.wait_end)).collect();
    assert_eq!(jobs.message_waits().collect::<Vec<_>>(), waits, "waits of messages");
    assert_eq!(jobs.queue_wait_end(), expected.waits.of_queue, "wait of the queue");

    let mut leases: Vec<_> = expected.messages.iter().filter_map(|it| Some((it.sequence, it.lease?))).collect();
    assert_eq!(jobs.leases(0, u64::MAX).collect::<Vec<_>>(), leases, "leases");
    assert_eq!(jobs.lease_count(), leases.len() as u64);

    let is_unused = keys.is_empty() && waits.is_empty() && leases.is_empty() && expected.waits.of_queue == 0;
    assert_eq!(jobs.is_empty(), is_unused, "unused tables are freed");

    leases.retain(|(_, lease)| lease.until <= model.time);
    leases.sort_by_key(|(_, lease)| lease.until);
    assert_eq!(jobs.overdue(model.time).collect::<Vec<_>>(), leases, "overdue leases");
}

/// Checks that scanning a few expiry lists at a time reports exactly the expired messages.
pub(super) fn check_expired(state: &mut State, model: &Model, now: u64) {
    let mut reported: BTreeMap<ChannelId, BTreeSet<u64>> = BTreeMap::new();
    let mut next = Some(ExpiryKey::default());
    while let Some(from) = next {
        let (expired, resume_at) = state.expired(from, now, 3);
        for (channel, sequences) in expired {
            reported.entry(channel).or_default().extend(sequences.iter());
        }
        next = resume_at;
    }
    assert_eq!(reported, model.expired(now), "expired messages");
}

/// Checks the queries that events-store subscribers use.
fn check_reading(channel: &kubemq_broker::Channel, expected: &model::Channel) {
    let mut read = Vec::new();
    let mut from = 0;
    while let Lookup::Found(range) = channel.next_range(from) {
        let last = range.first_sequence + u64::from(range.count) - 1;
        read.extend(
            (0..range.count)
                .map(|offset| (range.first_sequence + u64::from(offset), (range.entry, range.first_part + offset))),
        );
        from = last + 1;
    }
    let stored: Vec<_> = expected.messages.iter().map(|message| (message.sequence, message.body)).collect();
    assert_eq!(read, stored, "message ranges");

    let mut rest = expected.messages.iter().peekable();
    for piece in channel.unpacked_pieces(1..u64::MAX) {
        let own = std::iter::from_fn(|| rest.next_if(|message| piece.sequences.contains(&message.sequence)));
        let sizes: Vec<u64> = own.map(|message| message.size).collect();

        assert_eq!(piece.size.count, sizes.len() as u64, "{piece:?}");
        if piece.kind == kubemq_broker::PieceKind::WholeBlock {
            assert_eq!(piece.size.bytes, sizes.iter().sum::<u64>(), "{piece:?}");
        }
    }
    assert!(rest.next().is_none(), "every message is in a piece");

    let certain = channel.certain_size();
    let is_measured = |sequence| !certain.partial_runs.iter().any(|range| range.sequences().contains(&sequence));
    let measured = expected.messages.iter().filter(|message| is_measured(message.sequence));
    if certain.evicted.is_none() {
        assert_eq!(certain.bytes, measured.map(|message| message.size).sum::<u64>(), "{certain:?}");
    }

    let is_contiguous = expected.messages.iter().zip(1..).all(|(message, offset)| {
        message.copy.is_none() && message.sequence == expected.stored + offset - expected.messages.len() as u64
    });
    if is_contiguous {
        for entry in expected.messages.iter().flat_map(|message| [message.body.0, message.body.0 + 1]).chain([0]) {
            let first = expected.messages.iter().find(|message| message.body.0 >= entry);
            let first = first.map_or(expected.stored + 1, |message| message.sequence);
            assert_eq!(channel.first_from_entry(entry), Lookup::Found(first), "from entry {entry}");
        }
    }
}

pub(super) fn check_referenced(replica: &Replica, model: &Model) {
    let mut named = Vec::new();
    for ReferencedRange { entry, first_part, count, .. } in
        referenced_ranges(&replica.state.snapshot(), &replica.durable)
    {
        named.extend((first_part..first_part + count).map(|part| (entry, part)));
    }
    assert_eq!(named, Vec::from_iter(model.referenced()), "each referenced body once, in log order");
}
