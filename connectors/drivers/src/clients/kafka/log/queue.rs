//! A queue of librdkafka that receives the records of many partitions.
#![expect(unsafe_code, reason = "the Rust wrapper drops the topic and the offset from errors and partition ends")]

use std::collections::BTreeMap;
use std::ffi::{CStr, CString, c_int, c_void};
use std::ptr::{self, NonNull};
use std::sync::Arc;

use kubemq_connectors::Failure;
use kubemq_connectors::mirror::{Batch, EncodedRecords, Partition};
use rdkafka::bindings;
use rdkafka::consumer::{BaseConsumer, Consumer as _, ConsumerContext};
use rdkafka::error::RDKafkaErrorCode as Code;

/// How long a read waits for its first record.
const READ_TIMEOUT_MS: c_int = 250;
/// The size at which a read ends.
const MAX_READ_BYTES: usize = 4 << 20;
/// What a message weighs in addition to its bytes.
const OVERHEAD_BYTES: usize = 64;

pub(super) struct Queue<C: ConsumerContext> {
    pub(super) raw: *mut bindings::rd_kafka_queue_t,
    /// The queue must not outlive it.
    client: Arc<BaseConsumer<C>>,
}

// SAFETY: the library locks a queue in every call.
unsafe impl<C: ConsumerContext> Send for Queue<C> {}
// SAFETY: the same.
unsafe impl<C: ConsumerContext> Sync for Queue<C> {}

impl<C: ConsumerContext> Queue<C> {
    pub(super) fn new(client: &Arc<BaseConsumer<C>>) -> Self {
        // SAFETY: the client is alive. The call cannot fail.
        let raw = unsafe { bindings::rd_kafka_queue_new(client.client().native_ptr()) };
        Self { raw, client: Arc::clone(client) }
    }

    /// Directs a partition's records here, until it is unassigned.
    pub(super) fn attach(&self, partition: &Partition) -> Result<(), Failure> {
        let topic = CString::new(partition.topic.as_str()).map_err(Failure::unavailable)?;
        let client = self.client.client().native_ptr();

        // SAFETY: the client and the name are alive. Only our handle is destroyed; the partition keeps its queue.
        unsafe {
            let own = bindings::rd_kafka_queue_get_partition(client, topic.as_ptr(), partition.number);
            if own.is_null() {
                return Err(Failure::unavailable(format_args!("cannot open the topic `{}`", partition.topic)));
            }
            bindings::rd_kafka_queue_forward(own, self.raw);
            bindings::rd_kafka_queue_destroy(own);
        }
        Ok(())
    }

    /// Waits for a message, and returns it with those that are already here.
    pub(super) fn read(&self) -> Result<Vec<Batch>, Failure> {
        let mut batches: BTreeMap<Partition, Batch> = BTreeMap::new();
        let mut current = Partition::default();
        let mut bytes = 0;

        while bytes < MAX_READ_BYTES {
            let Some(message) = self.next(if bytes == 0 { READ_TIMEOUT_MS } else { 0 }) else { break };
            let topic = message.topic().ok_or_else(|| Failure::unavailable(message.problem()))?;
            if current.topic.as_bytes() != topic.to_bytes() {
                current.topic = topic.to_string_lossy().into_owned();
            }
            current.number = message.fields().partition;

            let batch = match batches.get_mut(&current) {
                Some(batch) => batch,
                None => batches.entry(current.clone()).or_default(),
            };
            let before = batch.records.bytes();
            message.add_to(batch);
            bytes += OVERHEAD_BYTES + batch.records.bytes() - before;
        }
        Ok(batches.into_iter().map(|(partition, batch)| Batch { partition, ..batch }).collect())
    }

    fn next(&self, timeout_ms: c_int) -> Option<Message> {
        // SAFETY: the queue is alive. The caller owns the message, and drops it before the queue.
        NonNull::new(unsafe { bindings::rd_kafka_consume_queue(self.raw, timeout_ms) }).map(Message)
    }
}

impl<C: ConsumerContext> Drop for Queue<C> {
    fn drop(&mut self) {
        // SAFETY: this is the only handle, and the client is still alive.
        unsafe { bindings::rd_kafka_queue_destroy(self.raw) };
    }
}

/// A record, the end of a partition, or an error.
struct Message(NonNull<bindings::rd_kafka_message_t>);

impl Message {
    fn fields(&self) -> &bindings::rd_kafka_message_t {
        // SAFETY: the message is alive, and the library no longer changes these fields.
        unsafe { self.0.as_ref() }
    }

    fn topic(&self) -> Option<&CStr> {
        let topic = NonNull::new(self.fields().rkt)?;
        // SAFETY: the message holds a reference to its topic, which owns the name.
        Some(unsafe { CStr::from_ptr(bindings::rd_kafka_topic_name(topic.as_ptr())) })
    }

    fn payload(&self) -> Option<&[u8]> {
        // SAFETY: the message owns these bytes.
        unsafe { nullable_slice(self.fields().payload, self.fields().len) }
    }

    /// Describes an error, whose payload is its text.
    fn problem(&self) -> String {
        format!("cannot read from Kafka: {}", String::from_utf8_lossy(self.payload().unwrap_or_default()))
    }

    /// Adds the message to its partition's batch.
    fn add_to(&self, batch: &mut Batch) {
        // Do not read on: the library skips a batch that it cannot decode.
        if batch.problem.is_some() {
            return;
        }

        let offset = self.fields().offset;
        match Code::from(self.fields().err) {
            Code::NoError => match self.encode(&mut batch.records) {
                Ok(()) => batch.next_offset = offset.saturating_add(1),
                Err(code) => batch.problem = Some(format!("cannot decode the headers at offset {offset}: {code}")),
            },
            // This offset is after any transaction markers and aborted records.
            Code::PartitionEOF => batch.next_offset = batch.next_offset.max(offset),
            _ => batch.problem = Some(self.problem()),
        }
    }

    /// Adds the record, unless its headers are malformed.
    fn encode(&self, records: &mut EncodedRecords) -> Result<(), Code> {
        let mut headers = ptr::null_mut();
        // SAFETY: the message is alive, and keeps owning its headers.
        let code = Code::from(unsafe { bindings::rd_kafka_message_headers(self.0.as_ptr(), &raw mut headers) });
        if !matches!(code, Code::NoError | Code::NoEnt) {
            return Err(code);
        }

        let fields = self.fields();
        // SAFETY: the message is alive, and the pointer for the timestamp's type is optional.
        let timestamp = unsafe { bindings::rd_kafka_message_timestamp(self.0.as_ptr(), ptr::null_mut()) };
        // SAFETY: the message owns these bytes.
        let key = unsafe { nullable_slice(fields.key, fields.key_len) };
        records.push(fields.offset, timestamp, key, self.payload());

        if code == Code::NoError {
            // SAFETY: the successful call has set the pointer.
            unsafe { encode_headers(headers, records) };
        }
        Ok(())
    }
}

impl Drop for Message {
    fn drop(&mut self) {
        // SAFETY: nothing borrows from the message any more.
        unsafe { bindings::rd_kafka_message_destroy(self.0.as_ptr()) };
    }
}

/// # Safety
///
/// `list` must belong to a live message.
unsafe fn encode_headers(list: *const bindings::rd_kafka_headers_t, records: &mut EncodedRecords) {
    let mut name = ptr::null();
    let mut value = ptr::null();
    let mut length = 0;

    for index in 0.. {
        // SAFETY: a successful call points `name` and `value` into the list.
        unsafe {
            let code = bindings::rd_kafka_header_get_all(list, index, &raw mut name, &raw mut value, &raw mut length);
            if Code::from(code) != Code::NoError {
                return;
            }
            records.push_header(CStr::from_ptr(name).to_bytes(), nullable_slice(value, length));
        }
    }
}

/// # Safety
///
/// `data` must be null, or point to `length` bytes that live for `'a`.
unsafe fn nullable_slice<'a>(data: *const c_void, length: usize) -> Option<&'a [u8]> {
    if data.is_null() {
        return None;
    }

    // SAFETY: the caller guarantees it.
    Some(unsafe { std::slice::from_raw_parts(data.cast::<u8>(), length) })
}
