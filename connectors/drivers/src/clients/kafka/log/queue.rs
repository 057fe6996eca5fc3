//! A queue of librdkafka that receives the records of many partitions.
#![expect(unsafe_code, reason = "the Rust wrapper drops the topic and the offset from errors and partition ends")]

use std::collections::BTreeMap;
use std::ffi::{CStr, CString, c_int, c_void};
use std::ptr::{self, NonNull};
use std::sync::Arc;

use bytes::Bytes;
use kubemq_connectors::Failure;
use kubemq_connectors::mirror::{Batch, Partition, Record};
use kubemq_proto::kafka::Header;
use rdkafka::bindings;
use rdkafka::consumer::Consumer as _;
use rdkafka::error::RDKafkaErrorCode as Code;

use super::Client;

/// How long a read waits for its first record.
const READ_TIMEOUT_MS: c_int = 250;
/// The size at which a read ends.
const MAX_READ_BYTES: usize = 4 << 20;
/// What a record or a header weighs in addition to its bytes.
const OVERHEAD_BYTES: usize = 64;

pub(super) struct Queue {
    pub(super) raw: *mut bindings::rd_kafka_queue_t,
    /// The queue must not outlive it.
    client: Arc<Client>,
}

// SAFETY: the library locks a queue in every call.
unsafe impl Send for Queue {}
// SAFETY: the same.
unsafe impl Sync for Queue {}

impl Queue {
    pub(super) fn new(client: &Arc<Client>) -> Self {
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
            bytes += OVERHEAD_BYTES + message.add_to(batch);
        }
        Ok(batches.into_iter().map(|(partition, batch)| Batch { partition, ..batch }).collect())
    }

    fn next(&self, timeout_ms: c_int) -> Option<Message> {
        // SAFETY: the queue is alive. The caller owns the message, and drops it before the queue.
        NonNull::new(unsafe { bindings::rd_kafka_consume_queue(self.raw, timeout_ms) }).map(Message)
    }
}

impl Drop for Queue {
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

    fn payload(&self) -> Option<Bytes> {
        // SAFETY: the message owns these bytes.
        unsafe { copy_bytes(self.fields().payload, self.fields().len) }
    }

    /// Describes an error, whose payload is its text.
    fn problem(&self) -> String {
        format!("cannot read from Kafka: {}", String::from_utf8_lossy(&self.payload().unwrap_or_default()))
    }

    /// Adds the message to its partition's batch, and returns by how many bytes that has grown.
    fn add_to(&self, batch: &mut Batch) -> usize {
        // Do not read on: the library skips a batch that it cannot decode.
        if batch.problem.is_some() {
            return 0;
        }

        let offset = self.fields().offset;
        match Code::from(self.fields().err) {
            Code::NoError => match self.record() {
                Ok(record) => {
                    let header_bytes: usize = record.headers.iter().map(header_bytes).sum();
                    batch.next_offset = offset.saturating_add(1);
                    batch.records.push(record);
                    return self.fields().key_len + self.fields().len + header_bytes;
                }
                Err(code) => batch.problem = Some(format!("cannot decode the headers at offset {offset}: {code}")),
            },
            // This offset is after any transaction markers and aborted records.
            Code::PartitionEOF => batch.next_offset = batch.next_offset.max(offset),
            _ => batch.problem = Some(self.problem()),
        }
        0
    }

    fn record(&self) -> Result<Record, Code> {
        let fields = self.fields();
        // SAFETY: the message is alive, and the pointer for the timestamp's type is optional.
        let timestamp = unsafe { bindings::rd_kafka_message_timestamp(self.0.as_ptr(), ptr::null_mut()) };
        // SAFETY: the message owns these bytes.
        let key = unsafe { copy_bytes(fields.key, fields.key_len) };

        Ok(Record { offset: fields.offset, timestamp, key, value: self.payload(), headers: self.headers()? })
    }

    fn headers(&self) -> Result<Vec<Header>, Code> {
        let mut list = ptr::null_mut();
        // SAFETY: the message is alive, and keeps owning the list.
        match Code::from(unsafe { bindings::rd_kafka_message_headers(self.0.as_ptr(), &raw mut list) }) {
            Code::NoError => {}
            Code::NoEnt => return Ok(Vec::new()),
            code => return Err(code),
        }

        let mut headers = Vec::new();
        let mut name = ptr::null();
        let mut value = ptr::null();
        let mut length = 0;
        loop {
            // SAFETY: a successful call points `name` and `value` into the list.
            unsafe {
                let index = headers.len();
                let code =
                    bindings::rd_kafka_header_get_all(list, index, &raw mut name, &raw mut value, &raw mut length);
                if Code::from(code) != Code::NoError {
                    return Ok(headers);
                }
                // Kafka's own client also replaces what is not UTF-8.
                headers.push((CStr::from_ptr(name).to_string_lossy().into_owned(), copy_bytes(value, length)));
            }
        }
    }
}

impl Drop for Message {
    fn drop(&mut self) {
        // SAFETY: nothing borrows from the message any more.
        unsafe { bindings::rd_kafka_message_destroy(self.0.as_ptr()) };
    }
}

fn header_bytes((name, value): &Header) -> usize {
    OVERHEAD_BYTES + name.len() + value.as_ref().map_or(0, Bytes::len)
}

/// # Safety
///
/// `data` must be null, or point to `length` bytes.
unsafe fn copy_bytes(data: *const c_void, length: usize) -> Option<Bytes> {
    if data.is_null() {
        return None;
    }

    // SAFETY: the caller guarantees it.
    Some(Bytes::copy_from_slice(unsafe { std::slice::from_raw_parts(data.cast::<u8>(), length) }))
}
