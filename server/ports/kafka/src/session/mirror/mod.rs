//! Stores copies of another cluster's records in a mirror, under the same offsets.
//!
//! The source has accepted these records and none may be left out, so `max.message.bytes` does not apply, a compacted
//! topic takes them without a key, and they keep their timestamps under `LogAppendTime` too.

mod encode;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use kubemq_broker::limits::{MAX_BATCH_RECORDS, MAX_COPIED_OFFSET};
use kubemq_broker::{Channel, CopyRecords, KafkaOperation, Kind, Name, Operation, OperationError, Outcome, State};
use kubemq_gateway::Error;
use kubemq_gateway::client_limits::Sent;
use kubemq_policy::access::Action;
use kubemq_replica::{LeaderScope, Submitted, Unavailable};
use kubemq_runtime::sync::SyncArc;
use kubemq_status::traffic::{Side, TrafficRow};

use self::encode::{Encoded, Encoder};
use super::produce::{MAX_STORED_BATCH_BYTES, count_rejected, no_space};
use super::service::Service;
use super::{KafkaSession, accepted, locate, rejected, signed, unknown_partition};
use crate::session::types::{CopyBatch, ErrorCode, KafkaResult};

/// The calls that fill a mirror.
#[derive(Clone, Copy)]
pub struct KafkaMirror<'a> {
    kafka: &'a KafkaSession,
}

/// Completes with the partition's next offset once the mirror has all of a batch. After an error, it may have the first
/// records, and the batch may be sent again. Dropping this does not cancel the write.
#[must_use = "the batch may be rejected"]
pub struct PendingCopy(KafkaResult<SubmittedCopy>);

struct SubmittedCopy {
    service: SyncArc<Service>,
    submitted: Submitted,
    sent: Sent,
    row: Arc<TrafficRow>,
}

impl KafkaSession {
    /// Returns the calls that fill a mirror.
    #[must_use]
    pub fn mirror(&self) -> KafkaMirror<'_> {
        KafkaMirror { kafka: self }
    }
}

impl KafkaMirror<'_> {
    /// Returns the next offset of each partition. It reflects every copy that was acknowledged before the call.
    ///
    /// # Errors
    ///
    /// If the topic is not a mirror, the caller may not write to it, or there is no leader.
    pub async fn ends(self, topic: &str) -> KafkaResult<Vec<i64>> {
        self.kafka.check(topic, Action::Send)?;
        self.kafka.barrier(ErrorCode::NotLeaderOrFollower).await?;

        self.kafka.read(|state| {
            let partitions = state.kafka().partitions(find_mirror(state, topic)?);
            Ok(partitions.map(|partition| signed(partition.offsets().end)).collect())
        })
    }

    /// Returns the `delete.retention.ms` of a topic, if it is compacted.
    #[must_use]
    pub fn tombstone_ttl(self, topic: &str) -> Option<Duration> {
        self.kafka.config(topic).ok()?.tombstone_ttl()
    }

    /// Records the first offset of each of the source's partitions. Retention removes only the records before those.
    ///
    /// # Errors
    ///
    /// As [`KafkaMirror::ends`].
    pub async fn set_source_starts(self, topic: &str, starts: Vec<u64>) -> KafkaResult<()> {
        self.kafka.check(topic, Action::Send)?;
        let changed = self.kafka.read(|state| {
            let mirror = find_mirror(state, topic)?;
            let has_moved = |(number, start): (u16, &u64)| {
                state.kafka().mirror_source(mirror, number).is_some_and(|source| source.start != *start)
            };
            KafkaResult::Ok((0..mirror.kafka().partition_count()).zip(&starts).any(has_moved).then_some(mirror.id()))
        })?;
        let Some(topic) = changed else { return Ok(()) };

        let operation = Operation::from(KafkaOperation::SetSourceStarts { topic, starts });
        accepted(self.kafka.commit(vec![operation.to_bytes()], ErrorCode::RequestTimedOut).await?).map(drop)
    }

    /// Queues a batch after those of earlier calls, once the outbox has capacity.
    pub async fn copy(self, batch: CopyBatch) -> PendingCopy {
        let submitted = self.admit(&batch).await.and_then(|head| self.submit(&batch, head));

        PendingCopy(submitted.inspect_err(|_| count_rejected(self.kafka.gateway(), batch.records.len())))
    }

    /// Checks a batch and waits until it may be submitted. Returns the result of [`first_head`].
    async fn admit(self, batch: &CopyBatch) -> KafkaResult<CopyRecords> {
        self.kafka.check(&batch.to.topic, Action::Send)?;
        check_offsets(batch)?;

        self.kafka.gateway().wait_for_capacity().await;

        // This node may not have applied the creation of the mirror yet.
        if self.kafka.read(|state| first_head(state, batch)).is_err() {
            self.kafka.barrier(ErrorCode::NotLeaderOrFollower).await?;
        }
        self.kafka.read(|state| first_head(state, batch))
    }

    fn submit(self, batch: &CopyBatch, head: CopyRecords) -> KafkaResult<SubmittedCopy> {
        let KafkaSession { session, client, lane, .. } = self.kafka;
        let gateway = self.kafka.gateway();
        let topic = batch.to.topic.as_str();
        session.record_send(client, Kind::EventsStore, topic);
        if let Some(error) = gateway.arrivals().no_space_error() {
            return Err(no_space(gateway, topic, client, &error));
        }

        let name = Name::new(topic).map_err(|_| unknown_partition())?;
        let records = &batch.records[batch.records.partition_point(|record| record.offset < signed(head.from))..];
        let encoder = Encoder::new(&name, head, self.kafka.producer().stores_whole_batches(topic));
        let encoded = encoder.encode(records, batch.next.unsigned_abs());
        self.check_size(batch, &encoded)?;

        let sent = Sent { messages: records.len(), bytes: encoded.event_bytes };
        Ok(SubmittedCopy {
            service: self.kafka.service.clone(),
            submitted: self.kafka.service.proposer.outbox().submit(encoded.operations, *lane, LeaderScope::Any),
            sent,
            row: gateway.traffic().row(Kind::EventsStore, Side::Send, topic, client),
        })
    }

    fn check_size(self, batch: &CopyBatch, encoded: &Encoded) -> KafkaResult<()> {
        // Native subscribers must be able to receive each event.
        if !self.kafka.session.events().is_deliverable(encoded.max_event_bytes) {
            return Err(ErrorCode::MessageTooLarge.because(format!(
                "a record between offsets {} and {} takes {} bytes; raise the broker's grpc.bodyLimit",
                batch.from, batch.next, encoded.max_event_bytes
            )));
        }

        if batch.records.len() > MAX_BATCH_RECORDS || encoded.event_bytes > MAX_STORED_BATCH_BYTES {
            return Err(ErrorCode::MessageTooLarge.because(format!(
                "the batch has more than {MAX_BATCH_RECORDS} records or {MAX_STORED_BATCH_BYTES} bytes"
            )));
        }
        Ok(())
    }
}

fn find_mirror<'a>(state: &'a State, topic: &str) -> KafkaResult<&'a Channel> {
    let topic = state.kafka().topic(topic).ok_or_else(unknown_partition)?;

    if topic.kafka().is_mirror() { Ok(topic) } else { Err(rejected(OperationError::NotMirror)) }
}

/// Returns the first operation of a batch, without what depends on its records. It starts after the records that this
/// node has already, because the state stores all of a run or none.
fn first_head(state: &State, batch: &CopyBatch) -> KafkaResult<CopyRecords> {
    let topic = find_mirror(state, &batch.to.topic)?;
    let located = locate(state, &batch.to)?;
    let end = located.partition.offsets().end;

    Ok(CopyRecords {
        topic: topic.id(),
        partition: located.number,
        log_start: if end == 0 { batch.log_start.max(0).unsigned_abs() } else { 0 },
        from: end.clamp(batch.from.unsigned_abs(), batch.next.unsigned_abs()),
        ..CopyRecords::default()
    })
}

fn check_offsets(batch: &CopyBatch) -> KafkaResult<()> {
    let CopyBatch { from, next, records, .. } = batch;
    let are_valid = [0, *from, *next, signed(MAX_COPIED_OFFSET)].is_sorted()
        && records.is_sorted_by(|one, later| one.offset < later.offset)
        && records.iter().all(|record| (*from..*next).contains(&record.offset));

    if !are_valid {
        let problem = format!("the offsets from {from} to {next} do not rise, or are outside 0 to {MAX_COPIED_OFFSET}");
        return Err(ErrorCode::InvalidRecord.because(problem));
    }
    Ok(())
}

impl SubmittedCopy {
    fn finish(&self, outcomes: &[Outcome]) -> KafkaResult<i64> {
        if let Some(Outcome::Advanced { after }) = outcomes.last() {
            if outcomes.iter().any(|outcome| matches!(outcome, Outcome::Stored { .. })) {
                self.row.add(self.sent.messages as u64, self.sent.bytes as u64, self.service.runtime.clock.wall());
            }
            return Ok(signed(*after));
        }

        // The first rejection causes the later ones.
        let cause = outcomes.iter().find_map(|outcome| match outcome {
            Outcome::Rejected(error) => Some(*error),
            _ => None,
        });
        Err(match cause {
            Some(error @ (OperationError::NoSpace | OperationError::Quota(_))) => {
                let (topic, client) = self.row.names();
                no_space(&self.service.gateway, topic, client, &Error::from(error))
            }
            Some(OperationError::OutOfOrderSequence) => {
                ErrorCode::OutOfOrderSequenceNumber.because("the records do not continue at the mirror's end")
            }
            Some(error) => rejected(error),
            None => ErrorCode::RequestTimedOut.because(Unavailable::Unknown.to_string()),
        })
    }
}

impl Future for PendingCopy {
    type Output = KafkaResult<i64>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let copy = match &mut self.0 {
            Ok(copy) => copy,
            Err(error) => return Poll::Ready(Err(error.clone())),
        };

        let result = match ready!(Pin::new(&mut copy.submitted).poll(cx)) {
            Ok(outcomes) => copy.finish(&outcomes),
            Err(error) => Err(ErrorCode::RequestTimedOut.because(error.to_string())),
        };
        Poll::Ready(result.inspect_err(|_| count_rejected(&copy.service.gateway, copy.sent.messages)))
    }
}
