//! Producing: each record batch becomes an `Append`, followed by the whole batch or by one publish
//! for each record.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use kubemq_broker::limits::{MAX_APPEND_RECORDS, MAX_BATCH_RECORDS};
use kubemq_broker::{
    Append, BatchId, KafkaOperation, Kind, Name, Operation, OperationError, Outcome, ProducerEpoch, RequestOrigin,
    TransactionOperation, put_publish_header,
};
use kubemq_formats::batches::{NewBatch, ProducerSequence};
use kubemq_gateway::client_limits::Sent;
use kubemq_gateway::notices::Rejected;
use kubemq_gateway::{Error, Gateway};
use kubemq_policy::access::Action;
use kubemq_proto::kafka::encode_event;
use kubemq_replica::{LeaderScope, Submitted, Unavailable};
use kubemq_runtime::UnixNanos;
use kubemq_runtime::sync::SyncArc;
use kubemq_status::traffic::{Side, TrafficRow};

use super::connection::KafkaConnection;
use super::service::Service;
use super::unconfirmed::BatchKey;
use super::{KafkaSession, accepted, locate, parts, signed, unknown_partition};
use crate::session::types::{Appended, ErrorCode, KafkaError, KafkaResult, ProduceBatch, Record, TopicPartition};

/// The max size of a batch once its records are encoded as events.
pub const MAX_STORED_BATCH_BYTES: usize = 64 << 20;
/// Every client retries it, and knows that the batch was not stored.
const RETRY: ErrorCode = ErrorCode::NotEnoughReplicas;
const EARLIER_BATCH_MISSING: &str = "an earlier batch is not stored yet; retry";
/// About how much an event adds to the key and the value of its record.
const EVENT_OVERHEAD_BYTES: usize = 64;

/// The results of a produce request. Dropping it does not cancel the writes.
#[must_use = "the batches may be rejected"]
pub struct PendingProduce {
    service: SyncArc<Service>,
    /// The batches that have no result yet.
    batches: std::vec::IntoIter<KafkaResult<SubmittedBatch>>,
    results: Vec<KafkaResult<Appended>>,
}

struct SubmittedBatch {
    submitted: Submitted,
    /// Whether the first operation begins a transaction.
    has_begin: bool,
    records: usize,
    /// The size of the records as events.
    bytes: usize,
    row: Arc<TrafficRow>,
    log_start_offset: i64,
    is_log_append_time: bool,
    /// `None` unless the producer is idempotent.
    origin: Option<(KafkaConnection, BatchKey)>,
}

/// The operations that store a batch.
struct Encoded {
    operations: Vec<Bytes>,
    event_bytes: usize,
}

/// The calls that store records.
#[derive(Clone, Copy)]
pub struct KafkaProducer<'a> {
    kafka: &'a KafkaSession,
}

impl KafkaSession {
    /// Returns the calls that store records.
    #[must_use]
    pub fn producer(&self) -> KafkaProducer<'_> {
        KafkaProducer { kafka: self }
    }
}

impl KafkaProducer<'_> {
    /// Returns a producer id that was never issued before. Its epoch is 0.
    ///
    /// # Errors
    ///
    /// If the caller may write to no topic, or there is no leader.
    pub async fn new_producer_id(self) -> KafkaResult<i64> {
        self.kafka.check_any_topic(Action::Send, ErrorCode::ClusterAuthorizationFailed)?;

        let code = ErrorCode::CoordinatorLoadInProgress;
        let min = self.min_producer_id();
        match self.kafka.commit(vec![Operation::from(KafkaOperation::NewProducer { min }).to_bytes()], code).await? {
            Outcome::ProducerId { id } => Ok(signed(id)),
            _ => Err(code.because("no producer id was issued")),
        }
    }

    /// Returns the lowest producer id to issue. The clock keeps ids unique when a restore sets the state back.
    pub(super) fn min_producer_id(self) -> u64 {
        self.kafka.service.runtime.clock.wall().0 / 1_000
    }

    /// Checks a batch before it is decompressed and decoded. The batches of a request share `barrier`, which starts as
    /// `None`, so that they wait for the leader at most once.
    ///
    /// # Errors
    ///
    /// If the caller may not write to the topic, the partition does not exist, or the batch exceeds `max.message.bytes`.
    pub async fn admit_batch(
        self,
        to: TopicPartition,
        wire_bytes: usize,
        barrier: &mut Option<KafkaResult<()>>,
    ) -> KafkaResult<()> {
        self.kafka.check(&to.topic, Action::Send)?;

        let find = || self.kafka.read(|state| locate(state, &to).map(drop));
        if find().is_err() || self.kafka.gateway().arrivals().require_rules().is_err() {
            if barrier.is_none() {
                *barrier = Some(self.kafka.barrier(ErrorCode::NotLeaderOrFollower).await);
            }
            barrier.clone().transpose()?;
            find()?;
        }

        let max_bytes = self.kafka.config(&to.topic)?.max_batch_bytes(self.kafka.defaults.max_batch_bytes);
        self.check_wire_size(&ProduceBatch { to, wire_bytes, ..ProduceBatch::default() }, max_bytes)
    }

    /// Returns whether a topic takes [`ProduceBatch::whole`] as it is. Otherwise that has to be decoded again.
    #[must_use]
    pub fn stores_whole_batches(self, topic: &str) -> bool {
        self.kafka.config(topic).is_ok_and(|config| !config.is_log_append_time())
    }

    /// Queues batches after those of earlier calls, once the outbox has capacity. The result completes when they are
    /// committed.
    pub async fn produce(self, batches: Vec<ProduceBatch>) -> PendingProduce {
        let is_known = self.kafka.read(|state| batches.iter().all(|batch| locate(state, &batch.to).is_ok()));
        let knows_transactions =
            batches.iter().all(|batch| !batch.is_transactional) || self.kafka.service.leadership.is_leader();
        // This node may not have applied the creation of a topic yet, or of its configuration, or the producer's last
        // abort.
        let is_current = is_known && knows_transactions && self.kafka.gateway().arrivals().require_rules().is_ok();
        let barrier = if is_current { Ok(()) } else { self.kafka.barrier(ErrorCode::NotLeaderOrFollower).await };
        self.kafka.gateway().wait_for_capacity().await;
        let submit = |batch: ProduceBatch| {
            let submitted = self
                .check_sequence(&batch)
                .and_then(|applied| barrier.clone().and_then(|()| self.submit(&batch, applied)));
            submitted.inspect_err(|_| count_rejected(self.kafka.gateway(), batch.count()))
        };
        let batches: Vec<_> = batches.into_iter().map(submit).collect();
        let results = Vec::with_capacity(batches.len());
        PendingProduce { service: self.kafka.service.clone(), batches: batches.into_iter(), results }
    }

    /// Waits until the client's rates allow a request, and counts it. Cancel safe.
    ///
    /// # Errors
    ///
    /// If too much waits already, or the wait would outlast `timeout`. Pass the error to [`Self::reject`].
    pub async fn pace(self, sent: Sent, timeout: Option<Duration>) -> Result<(), Error> {
        self.kafka.session.pace(&self.kafka.client, sent, timeout).await.map(drop)
    }

    /// Fails batches with a retriable error, in such a way that no later batch overtakes them.
    pub fn reject(self, batches: &[ProduceBatch], error: &Error) -> PendingProduce {
        let KafkaSession { session, client, .. } = self.kafka;
        let gateway = self.kafka.gateway();
        let reject = |batch: &ProduceBatch| {
            session.record_send(client, Kind::EventsStore, &batch.to.topic);
            count_rejected(gateway, batch.count());
            self.check_sequence(batch)?;
            Err(no_space(gateway, &batch.to.topic, client, error))
        };

        let batches: Vec<_> = batches.iter().map(reject).collect();
        PendingProduce { service: self.kafka.service.clone(), batches: batches.into_iter(), results: Vec::new() }
    }

    /// Returns how long the rates of the client's quotas require it to pause.
    #[must_use]
    pub fn throttle_time(self) -> Duration {
        self.kafka.session.throttle_time(&self.kafka.client)
    }

    /// Rejects a batch that could overtake an earlier one. Call it before anything else can fail that one. Returns the
    /// batch's [`Append::applied`].
    ///
    /// Kafka never stores a batch twice, but librdkafka gives the sequence of an aborted batch to its next one if it has
    /// missed the response. So such a batch has to be sent again. A live client does that, and an abandoned connection
    /// does not.
    fn check_sequence(self, batch: &ProduceBatch) -> KafkaResult<u64> {
        let Some(Ok(id)) = batch.producer.map(batch_id) else { return Ok(0) };
        let located = self.kafka.read(|state| locate(state, &batch.to).map(|at| (at.topic.id(), at.number)));
        let Ok((topic, partition)) = located else { return Ok(0) };

        // Every batch is registered, because this node may learn only later of an abort that came before it.
        let key = BatchKey::new(topic, partition, id);
        let arrival = self.kafka.connection.add_batch(&self.kafka.service, key);
        if arrival.is_first && !batch.is_transactional {
            return Ok(0);
        }

        let applied = self.kafka.read(|state| {
            if !arrival.is_first && state.kafka().could_overtake(topic, partition, id) {
                None
            } else if !batch.is_transactional {
                Some(0)
            } else if state.kafka().reuses_sequence(topic, partition, id) {
                Some(arrival.rejected_after.unwrap_or(0))
            } else {
                Some(state.entry())
            }
        });
        applied.ok_or_else(|| {
            self.kafka.connection.expect_retry(&self.kafka.service, key);
            RETRY.because(EARLIER_BATCH_MISSING)
        })
    }

    fn submit(self, batch: &ProduceBatch, applied: u64) -> KafkaResult<SubmittedBatch> {
        let name = batch.to.topic.as_str();
        self.kafka.check(name, Action::Send)?;
        let (topic, partition, log_start_offset) = self.kafka.read(|state| {
            locate(state, &batch.to).map(|at| (at.topic.id(), at.number, signed(at.partition.offsets().start)))
        })?;
        self.kafka.session.record_send(&self.kafka.client_id, Kind::EventsStore, name);
        let config = self.kafka.config(name)?;
        self.check_batch(batch, config.max_batch_bytes(self.kafka.defaults.max_batch_bytes))?;
        if config.is_compacted() && batch.has_keyless() {
            return Err(ErrorCode::InvalidRecord.because("a compacted topic accepts only records with a key"));
        }
        let is_log_append_time = config.is_log_append_time();

        let id = batch.producer.map(batch_id).transpose()?;
        let is_transactional = batch.is_transactional;
        if is_transactional {
            let id = id.ok_or_else(|| ErrorCode::InvalidRecord.because("a transactional batch needs a producer id"))?;
            self.kafka.transactions().check_id(|state| state.kafka().transactions().of_producer(id.producer))?;
        }

        let key = id.map(|id| BatchKey::new(topic, partition, id));
        let head = Append {
            topic,
            partition,
            count: 0,
            whole_bytes: None,
            timestamp_ms: None,
            id,
            codec: batch.codec,
            is_transactional,
            applied,
        };
        let Encoded { mut operations, event_bytes } = self.encode(batch, head, !is_log_append_time)?;

        let begin = self.begin_operation(batch, id);
        let has_begin = begin.is_some();
        if let Some(begin) = begin {
            operations.insert(0, begin);
        }

        self.warn_of_dedup(name);
        Ok(SubmittedBatch {
            submitted: self.kafka.service.proposer.outbox().submit(operations, self.kafka.lane, LeaderScope::Any),
            has_begin,
            records: batch.count(),
            bytes: event_bytes,
            row: self.kafka.gateway().traffic().row(Kind::EventsStore, Side::Send, name, &self.kafka.client),
            log_start_offset,
            is_log_append_time,
            origin: key.map(|key| (self.kafka.connection.clone(), key)),
        })
    }

    /// Returns the operation that begins the transaction of a batch, if it needs one.
    fn begin_operation(self, batch: &ProduceBatch, id: Option<BatchId>) -> Option<Bytes> {
        let id = id.filter(|_| batch.is_transactional && batch.may_begin)?;
        let producer = ProducerEpoch { id: id.producer, epoch: id.epoch };
        if self.kafka.transactions().is_open(producer) {
            return None;
        }

        Some(Operation::from(TransactionOperation::Begin { producer, origin: RequestOrigin::UNCHECKED }).to_bytes())
    }

    fn check_batch(self, batch: &ProduceBatch, max_bytes: usize) -> KafkaResult<()> {
        self.check_wire_size(batch, max_bytes)?;

        if let Some(error) = self.kafka.gateway().arrivals().no_space_error() {
            return Err(no_space(self.kafka.gateway(), &batch.to.topic, &self.kafka.client, &error));
        }

        match batch.count() {
            0 => Err(ErrorCode::InvalidRecord.because("the batch has no records")),
            count if count <= MAX_BATCH_RECORDS => Ok(()),
            _ => Err(self.too_large(batch, format!("the batch has more than {MAX_BATCH_RECORDS} records"))),
        }
    }

    fn encode(self, batch: &ProduceBatch, head: Append, with_timestamps: bool) -> KafkaResult<Encoded> {
        let Some(whole) = &batch.whole else {
            return self.encode_records(batch, head, &batch.records, with_timestamps);
        };
        if with_timestamps {
            return self.encode_whole(batch, head, whole);
        }

        let records = whole.batch.records().map_err(|error| ErrorCode::InvalidRecord.because(error.to_string()))?;
        self.encode_records(batch, head, &records, with_timestamps)
    }

    fn encode_whole(self, batch: &ProduceBatch, head: Append, whole: &NewBatch) -> KafkaResult<Encoded> {
        self.check_deliverable(batch, whole.max_event_bytes)?;

        let append = Append {
            count: whole.batch.count(),
            whole_bytes: Some(whole.batch.event_bytes()),
            timestamp_ms: Some(whole.max_timestamp.max(0).unsigned_abs()),
            ..head
        };
        Ok(Encoded {
            operations: vec![Operation::from(KafkaOperation::Append(append)).to_bytes(), whole.batch.part().clone()],
            event_bytes: whole.batch.event_bytes() as usize,
        })
    }

    /// Encodes a publish for each record.
    fn encode_records(
        self,
        batch: &ProduceBatch,
        head: Append,
        records: &[Record],
        with_timestamps: bool,
    ) -> KafkaResult<Encoded> {
        let mut operations = Vec::with_capacity(records.len() + records.len().div_ceil(MAX_APPEND_RECORDS));
        let mut header = BytesMut::new();
        let name = Name::new(&batch.to.topic).map_err(|_| unknown_partition())?;
        put_publish_header(&mut header, Kind::EventsStore, &name, 0, 0, None);

        let estimate: usize = records.iter().map(|record| header.len() + estimated_bytes(record)).sum();
        let mut out = BytesMut::with_capacity(estimate.min(MAX_STORED_BATCH_BYTES));
        let mut bytes = 0;
        for record in records {
            out.put_slice(&header);
            encode_event(record, with_timestamps, &mut out);
            let event_bytes = out.len() - header.len();
            bytes += event_bytes;
            self.check_deliverable(batch, event_bytes)?;
            if bytes > MAX_STORED_BATCH_BYTES {
                return Err(
                    self.too_large(batch, format!("the stored batch would exceed {MAX_STORED_BATCH_BYTES} bytes"))
                );
            }
            operations.push(out.split().freeze());
        }

        parts::insert_heads(&mut operations, head, records, with_timestamps);
        Ok(Encoded { operations, event_bytes: bytes })
    }

    /// Native subscribers must be able to receive each event.
    fn check_deliverable(self, batch: &ProduceBatch, event_bytes: usize) -> KafkaResult<()> {
        if !self.kafka.session.events().is_deliverable(event_bytes) {
            return Err(self.too_large(batch, "a record exceeds the broker's grpc.bodyLimit".to_owned()));
        }
        Ok(())
    }

    fn check_wire_size(self, batch: &ProduceBatch, max_bytes: usize) -> KafkaResult<()> {
        if batch.wire_bytes > max_bytes {
            let problem = format!("the batch has {} bytes, and max.message.bytes is {max_bytes}", batch.wire_bytes);
            return Err(self.too_large(batch, problem));
        }
        Ok(())
    }

    fn too_large(self, batch: &ProduceBatch, problem: String) -> KafkaError {
        let topic = batch.to.topic.as_str();
        let now = self.kafka.service.runtime.clock.now();
        self.kafka.gateway().notices().incidents.record_rejection(
            Kind::EventsStore,
            topic,
            &Error::MessageTooLarge,
            now,
        );
        if let Some(count) = self.kafka.service.rejections.admit(now, topic) {
            tracing::warn!(
                topic,
                client = &*self.kafka.client,
                count,
                problem,
                "rejected a Kafka batch that is too large"
            );
        }
        ErrorCode::MessageTooLarge.because(problem)
    }

    fn warn_of_dedup(self, topic: &str) {
        let settings = self.kafka.service.rules.resolve(Kind::EventsStore, topic);
        if settings.is_some_and(|settings| settings.dedup_by.is_some())
            && self.kafka.service.is_new_warning("dedupBy", topic)
        {
            tracing::warn!(
                topic,
                "the topic's dedupBy rule does not apply to Kafka records; use an idempotent producer"
            );
        }
    }
}

pub(super) fn estimated_bytes(record: &Record) -> usize {
    let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers: usize = record.headers.iter().map(|(name, value)| 2 * name.len() + length(value) + 16).sum();
    EVENT_OVERHEAD_BYTES + length(&record.key) + length(&record.value) + headers
}

fn batch_id(ProducerSequence { id, epoch, sequence }: ProducerSequence) -> KafkaResult<BatchId> {
    let convert = || {
        Some(BatchId {
            producer: id.try_into().ok()?,
            epoch: epoch.try_into().ok()?,
            sequence: sequence.try_into().ok()?,
        })
    };
    convert().ok_or_else(|| ErrorCode::InvalidRecord.because("the producer id, epoch or sequence is negative"))
}

pub(super) fn no_space(gateway: &Gateway, topic: &str, client: &str, error: &Error) -> KafkaError {
    gateway.notices().rejected_send(Kind::EventsStore, &Rejected { channel: topic, client, id: "" }, error);

    ErrorCode::KafkaStorageError.because(error.to_string())
}

pub(super) fn count_rejected(gateway: &Gateway, records: usize) {
    gateway.counters().count_rejected(Kind::EventsStore, Side::Send, records);
}

impl SubmittedBatch {
    /// Returns the outcomes of the batch itself. Fails if its transaction could not begin.
    fn after_begin<'a>(&self, outcomes: &'a [Outcome]) -> KafkaResult<&'a [Outcome]> {
        match outcomes.split_first() {
            Some((begin, rest)) if self.has_begin => accepted(*begin).map(|_| rest),
            _ => Ok(outcomes),
        }
    }

    /// Fails with [`RETRY`] if the batch was rejected for a reason that its retry removes.
    fn check_retry(&self, service: &Service, outcomes: &[Outcome]) -> KafkaResult<()> {
        let Some((connection, key)) = &self.origin else { return Ok(()) };
        let Some(Outcome::Rejected(error)) = outcomes.first() else { return Ok(()) };

        let reason = match error {
            OperationError::OlderConnection => "the batch may be a copy of an aborted one; retry",
            // librdkafka would fail the transaction for a gap that this node has caused.
            OperationError::OutOfOrderSequence if connection.follows_rejected(service, *key) => EARLIER_BATCH_MISSING,
            _ => return Ok(()),
        };

        connection.expect_retry(service, *key);
        Err(RETRY.because(reason))
    }

    /// Fails if a part of the batch did not fit on the disks or into a quota.
    fn check_space(&self, service: &Service, outcomes: &[Outcome]) -> KafkaResult<()> {
        let error = outcomes.iter().find_map(|outcome| match outcome {
            Outcome::Rejected(error @ (OperationError::NoSpace | OperationError::Quota(_))) => {
                Some(Error::from(*error))
            }
            _ => None,
        });
        let Some(error) = error else { return Ok(()) };

        if let Some((connection, key)) = &self.origin {
            connection.expect_retry(service, *key);
        }
        let (channel, client) = self.row.names();
        Err(no_space(&service.gateway, channel, client, &error))
    }

    fn finish(&self, service: &Service, outcomes: Result<Vec<Outcome>, Unavailable>) -> KafkaResult<Appended> {
        let parts::Stored { base_offset, time, is_new } = match outcomes {
            Ok(outcomes) => {
                self.check_space(service, &outcomes)?;
                let outcomes = self.after_begin(&outcomes)?;
                self.check_retry(service, outcomes)?;
                parts::combine(outcomes)?
            }
            // If the first of several parts found no leader, a later one may still have been stored.
            Err(Unavailable::NotLeader) if self.records <= MAX_APPEND_RECORDS && !self.has_begin => {
                return Err(ErrorCode::NotLeaderOrFollower.because("the cluster has no leader"));
            }
            Err(_) => return Err(ErrorCode::RequestTimedOut.because(Unavailable::Unknown.to_string())),
        };

        if let Some((connection, key)) = &self.origin {
            connection.confirm(*key);
        }
        if is_new {
            let stored_at = UnixNanos(service.time.past_wall_time(time));
            self.row.add(self.records as u64, self.bytes as u64, stored_at);
        }

        Ok(Appended {
            base_offset,
            log_append_time: self.is_log_append_time.then(|| service.timestamp_of(time)),
            log_start_offset: self.log_start_offset,
        })
    }
}

impl Future for PendingProduce {
    type Output = Vec<KafkaResult<Appended>>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { service, batches, results } = &mut *self;
        while let Some(next) = batches.as_mut_slice().first_mut() {
            results.push(match next {
                Ok(batch) => {
                    let outcomes = ready!(Pin::new(&mut batch.submitted).poll(cx));
                    batch.finish(service, outcomes).inspect_err(|_| count_rejected(&service.gateway, batch.records))
                }
                Err(error) => Err(error.clone()),
            });
            batches.next();
        }
        Poll::Ready(std::mem::take(results))
    }
}
