//! Turns a batch of copies into operations: a `CopyRecords` for each run of consecutive records, and one without records
//! at the end. Each starts where the one before it ends, so the last succeeds only if the mirror has all the records.

use bytes::{BufMut as _, Bytes, BytesMut};
use kubemq_broker::{CopyRecords, KafkaOperation, Kind, Name, Operation, put_publish_header};
use kubemq_formats::batches::{MIN_WHOLE_BATCH_BYTES, NewBatch};
use kubemq_proto::kafka::encode_event;

use crate::session::produce::estimated_bytes;
use crate::session::types::Record;

/// The estimated size at which a run ends. Several fit into a consumer's default fetch, which then need not decode them.
const RUN_BYTES: usize = 256 << 10;

/// The operations that store a batch.
#[derive(Default)]
pub(super) struct Encoded {
    pub(super) operations: Vec<Bytes>,
    /// The size of all records as events.
    pub(super) event_bytes: usize,
    pub(super) max_event_bytes: usize,
}

/// Encodes the records of one batch, whose offsets were checked.
pub(super) struct Encoder {
    /// The next operation, without what depends on its records.
    head: CopyRecords,
    may_store_whole: bool,
    publish_header: BytesMut,
    buffer: BytesMut,
    encoded: Encoded,
}

impl Encoder {
    pub(super) fn new(topic: &Name, head: CopyRecords, may_store_whole: bool) -> Self {
        let mut publish_header = BytesMut::new();
        put_publish_header(&mut publish_header, Kind::EventsStore, topic, 0, 0, None);

        Self { head, may_store_whole, publish_header, buffer: BytesMut::new(), encoded: Encoded::default() }
    }

    pub(super) fn encode(mut self, records: &[Record], next: u64) -> Encoded {
        let mut rest = records;
        while !rest.is_empty() {
            let (run, later) = rest.split_at(run_length(rest));
            self.add_run(run);
            rest = later;
        }

        self.add_head(CopyRecords { offset: next, ..self.head });
        self.encoded
    }

    fn add_run(&mut self, run: &[Record]) {
        let bytes: usize = run.iter().map(estimated_bytes).sum();
        let is_worthwhile = self.may_store_whole && run.len() > 1 && bytes >= MIN_WHOLE_BATCH_BYTES;
        let whole = if is_worthwhile { NewBatch::of_consecutive(run) } else { None };

        self.add_head(CopyRecords {
            offset: run[0].offset.unsigned_abs(),
            count: run.len() as u16,
            whole_bytes: whole.as_ref().map(|whole| whole.batch.event_bytes()),
            timestamp_ms: run.iter().map(|record| record.timestamp).fold(0, i64::max).unsigned_abs(),
            ..self.head
        });

        if let Some(whole) = whole {
            self.count_events(whole.batch.event_bytes() as usize, whole.max_event_bytes);
            self.encoded.operations.push(whole.batch.part().clone());
            return;
        }

        self.buffer.reserve(bytes + run.len() * self.publish_header.len());
        for record in run {
            self.buffer.put_slice(&self.publish_header);
            encode_event(record, true, &mut self.buffer);

            let event_bytes = self.buffer.len() - self.publish_header.len();
            self.count_events(event_bytes, event_bytes);
            self.encoded.operations.push(self.buffer.split().freeze());
        }
    }

    fn add_head(&mut self, head: CopyRecords) {
        self.encoded.operations.push(Operation::from(KafkaOperation::CopyRecords(head)).to_bytes());
        self.head.from = head.offset + u64::from(head.count);
    }

    fn count_events(&mut self, total_bytes: usize, max_bytes: usize) {
        self.encoded.event_bytes += total_bytes;
        self.encoded.max_event_bytes = self.encoded.max_event_bytes.max(max_bytes);
    }
}

/// Returns how many of the first records make a run, and at least 1.
fn run_length(records: &[Record]) -> usize {
    let mut bytes = 0;
    let run = records.iter().zip(records[0].offset..).take_while(|(record, offset)| {
        bytes += estimated_bytes(record);
        record.offset == *offset && bytes <= RUN_BYTES
    });

    run.count().max(1)
}
