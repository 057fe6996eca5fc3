//! Tests quotas together with what the model leaves out: topics, packs, documents and ordered batches.

use kubemq_broker::limits::MAX_QUOTAS;
use kubemq_broker::{
    AUDIT_CHANNEL, BatchId, ChannelLimits, Feature, Kind, Operation, OperationError, Outcome, QuotaExceeded,
    QuotaLimit, QuotaName, QuotaUsage, SetQuota,
};

use crate::kafka::{append, event, restart, set_topic};
use crate::operations::{Broker, name, publish};
use crate::packs::{packed, topic, trim};

pub(crate) fn change(quota: &str, pattern: &str, max_bytes: u64, max_channels: u64) -> SetQuota {
    let limits =
        ChannelLimits { patterns: vec![name(pattern)], max_bytes: Some(max_bytes), max_channels: Some(max_channels) };

    SetQuota { name: QuotaName::new(quota).unwrap(), revision: None, document: "{}".into(), limits }
}

pub(crate) fn set(broker: &mut Broker, change: SetQuota) -> Outcome {
    broker.apply(Operation::Raise { level: Feature::Quotas.level() });
    broker.apply(Operation::SetQuota(Box::new(change)))
}

pub(crate) fn exceeded(limit: QuotaLimit) -> OperationError {
    QuotaExceeded { quota: QuotaName::new("shop").unwrap(), limit }.into()
}

/// Returns the usage of the first quota, which a restart must not change.
fn usage(broker: &mut Broker) -> QuotaUsage {
    let before = broker.state.quotas()[0].usage;
    restart(broker);

    assert_eq!(broker.state.quotas()[0].usage, before);
    before
}

#[test]
fn a_quota_counts_the_existing_channels_of_each_of_its_patterns() {
    let mut broker = Broker::new();
    for channel in ["a", "b.1", "b.2.x", "c", "d.1", "d.2", "d1", "e.1", "f", "f.1", "g"] {
        broker.apply(Operation::Create { kind: Kind::Queue, channel: name(channel) });
    }

    for (patterns, channels) in [(&["f.*", "b.>", "d.1", "d.*"][..], 5), (&["*", "b.>"], 7), (&["e.1"], 1)] {
        let mut change = change("shop", "a", 9, 9);
        change.limits.patterns = patterns.iter().map(|pattern| name(pattern)).collect();

        set(&mut broker, change);
        assert_eq!(usage(&mut broker).channels, channels, "{patterns:?}");
    }
}

#[test]
fn partitions_count_under_their_topic_and_its_records_count_once() {
    let mut broker = Broker::new();
    set(&mut broker, change("shop", "t", 5, 4));
    assert_eq!(set_topic(&mut broker, "t", Some(4), None), Outcome::Rejected(exceeded(QuotaLimit::Channels)));
    assert_eq!(broker.state.channel_count(), 0);
    set_topic(&mut broker, "t", Some(3), None);

    let id = |sequence| Some(BatchId { producer: 1, epoch: 0, sequence });
    assert_eq!(append(&mut broker, 1, 4, id(0)), Ok((1, true)));
    assert_eq!(append(&mut broker, 1, 2, id(4)), Err(exceeded(QuotaLimit::Bytes)));
    assert_eq!(append(&mut broker, 1, 4, id(0)), Ok((1, false)), "a retry needs no space");
    broker.apply(event("t", None));
    assert_eq!(usage(&mut broker), QuotaUsage { bytes: 5, channels: 4 });

    broker.apply(Operation::Delete { kind: Kind::EventsStore, channel: name("t") });
    assert_eq!(usage(&mut broker), QuotaUsage::default());
}

#[test]
fn packed_events_count_with_their_stored_size() {
    let mut broker = packed();
    set(&mut broker, change("shop", ">", 1, 1));
    let stored = topic(&broker).packs().stored_bytes() + topic(&broker).unpacked_bytes();
    assert!(topic(&broker).packs().stored_bytes() > 0);
    assert_eq!(usage(&mut broker).bytes, stored);

    let last = topic(&broker).next_sequence() - 1;
    trim(&mut broker, last);
    assert_eq!(usage(&mut broker).bytes, 0);
}

#[test]
fn a_small_message_does_not_overtake_a_rejected_one_of_its_ordered_batch() {
    let mut broker = Broker::new();
    set(&mut broker, change("shop", "q", 10, 1));

    let mut batch = vec![Operation::InOrder { count: 3 }];
    batch.extend([4, 7, 1, 2].map(|size| publish("q", 0, 0, size)));
    let (outcomes, _) = broker.apply_all(&batch);

    assert_eq!(outcomes[2..4], [Outcome::Rejected(exceeded(QuotaLimit::Bytes)); 2]);
    assert_eq!(usage(&mut broker).bytes, 4 + 2, "the last message is another sender's");
}

#[test]
fn a_default_dead_letter_queue_counts_with_its_queue_once_all_nodes_agree() {
    let mut broker = Broker::new();
    set(&mut broker, change("shop", "q", 9, 9));
    broker.publish("q", &[1]);
    broker.publish("q.dead", &[2]);
    assert_eq!(usage(&mut broker), QuotaUsage { bytes: 1, channels: 1 });

    broker.apply(Operation::Raise { level: Feature::DefaultDeadLetters.level() });
    broker.publish("q.dead.dead", &[4]);
    broker.publish("other.dead", &[8]);
    broker.apply(event("q.dead", None));
    assert_eq!(usage(&mut broker), QuotaUsage { bytes: 7, channels: 3 });
}

#[test]
fn the_audit_trail_is_exempt() {
    let mut broker = Broker::new();
    set(&mut broker, change("shop", ">", 1, 1));
    broker.publish("q", &[1]);

    assert!(matches!(broker.apply(event(AUDIT_CHANNEL, None)), Outcome::Stored { .. }));
    assert_eq!(usage(&mut broker), QuotaUsage { bytes: 1, channels: 1 });
}

#[test]
fn a_rejected_change_touches_neither_the_quota_nor_its_document() {
    let mut broker = Broker::new();
    for number in 0..MAX_QUOTAS {
        set(&mut broker, change(&number.to_string(), "q", 9, 9));
    }

    assert_eq!(set(&mut broker, change("more", "q", 1, 1)), Outcome::Rejected(OperationError::CatalogFull));
    assert!(broker.state.documents().get("quotas/more").is_none());
    let outdated = SetQuota { revision: Some(0), ..change("0", "q", 1, 1) };
    assert_eq!(set(&mut broker, outdated), Outcome::Rejected(OperationError::Conflict));

    broker.publish("q", &[9]);
    assert_eq!(broker.state.quotas().iter().filter(|quota| quota.usage.bytes == 9).count(), MAX_QUOTAS);
}
