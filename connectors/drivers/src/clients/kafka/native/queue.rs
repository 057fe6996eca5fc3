//! A queue that receives the messages of many partitions. `rdkafka` has only a queue for each partition, and drops the
//! topic and the offset from errors and partition ends.

use std::ffi::{CStr, c_int};
use std::marker::PhantomData;
use std::ptr;
use std::sync::Arc;

use kubemq_connectors::mirror::EncodedRecords;
use rdkafka::bindings as sys;
use rdkafka::consumer::{BaseConsumer, Consumer as _, ConsumerContext};
use rdkafka::error::RDKafkaErrorCode as Code;

use super::{Owned, nullable_slice};

pub(crate) struct Queue<C: ConsumerContext> {
    /// Declared first, so that it is freed before its client.
    queue: Owned<sys::rd_kafka_queue_t>,
    client: Arc<BaseConsumer<C>>,
}

// SAFETY: the library locks a queue in every call.
unsafe impl<C: ConsumerContext> Send for Queue<C> {}
// SAFETY: the same.
unsafe impl<C: ConsumerContext> Sync for Queue<C> {}

impl<C: ConsumerContext> Queue<C> {
    pub(crate) fn new(client: &Arc<BaseConsumer<C>>) -> Self {
        let native = client.client().native_ptr();
        // SAFETY: the client is alive. The call cannot fail.
        let queue = unsafe { Owned::new(sys::rd_kafka_queue_new(native), sys::rd_kafka_queue_destroy) };

        Self { queue, client: Arc::clone(client) }
    }

    /// Directs a partition's messages here, until it is unassigned. Returns `None` if the topic cannot be opened.
    pub(crate) fn attach(&self, topic: &CStr, partition: i32) -> Option<()> {
        // SAFETY: the client and the name are alive. Only our handle is freed; the partition keeps its queue.
        unsafe {
            let own = sys::rd_kafka_queue_get_partition(self.client.client().native_ptr(), topic.as_ptr(), partition);
            let own = Owned::new(own, sys::rd_kafka_queue_destroy).non_null()?;
            sys::rd_kafka_queue_forward(own.pointer, self.queue.pointer);
        }
        Some(())
    }

    pub(crate) fn next(&self, timeout_ms: c_int) -> Option<Message<'_>> {
        // SAFETY: the queue is alive, and the caller owns the message.
        let message = unsafe {
            Owned::new(sys::rd_kafka_consume_queue(self.queue.pointer, timeout_ms), sys::rd_kafka_message_destroy)
        };

        Some(Message { message: message.non_null()?, queue: PhantomData })
    }
}

/// A record, the end of a partition, or an error.
pub(crate) struct Message<'a> {
    message: Owned<sys::rd_kafka_message_t>,
    queue: PhantomData<&'a ()>,
}

impl Message<'_> {
    fn fields(&self) -> &sys::rd_kafka_message_t {
        // SAFETY: the message is not null, and the library no longer changes these fields.
        unsafe { &*self.message.pointer }
    }

    pub(crate) fn topic(&self) -> Option<&CStr> {
        let topic = self.fields().rkt;
        // SAFETY: the message holds a reference to its topic, which owns the name.
        (!topic.is_null()).then(|| unsafe { CStr::from_ptr(sys::rd_kafka_topic_name(topic)) })
    }

    pub(crate) fn partition(&self) -> i32 {
        self.fields().partition
    }

    pub(crate) fn offset(&self) -> i64 {
        self.fields().offset
    }

    pub(crate) fn code(&self) -> Code {
        self.fields().err.into()
    }

    /// Returns the value of a record, or the text of an error.
    pub(crate) fn payload(&self) -> Option<&[u8]> {
        // SAFETY: the message owns these bytes.
        unsafe { nullable_slice(self.fields().payload.cast(), self.fields().len) }
    }

    /// Adds the record to `records`, unless its headers are malformed.
    pub(crate) fn encode(&self, records: &mut EncodedRecords) -> Result<(), Code> {
        let fields = self.fields();
        let mut headers = ptr::null_mut();
        let mut name = ptr::null();
        let mut value = ptr::null();
        let mut length = 0;

        // SAFETY: the message owns its key and its headers. Each pointer is read only after a successful call has set it.
        // That for the timestamp's type is optional.
        unsafe {
            let code = Code::from(sys::rd_kafka_message_headers(self.message.pointer, &raw mut headers));
            let count = match code {
                Code::NoError => sys::rd_kafka_header_cnt(headers),
                Code::NoEnt => 0,
                _ => return Err(code),
            };

            let timestamp = sys::rd_kafka_message_timestamp(self.message.pointer, ptr::null_mut());
            records.push(fields.offset, timestamp, nullable_slice(fields.key.cast(), fields.key_len), self.payload());

            for index in 0..count {
                let code = sys::rd_kafka_header_get_all(headers, index, &raw mut name, &raw mut value, &raw mut length);
                if Code::from(code) == Code::NoError {
                    records.push_header(CStr::from_ptr(name).to_bytes(), nullable_slice(value.cast(), length));
                }
            }
        }
        Ok(())
    }
}
