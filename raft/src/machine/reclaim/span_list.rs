//! A list of parts to copy, in eight bytes per span, divided into the batches that are read and written together.

use std::ops::Range;

use kubemq_storage::log::PartSpan;

/// Bytes of bodies per batch, unless one span is larger.
const BATCH_BYTES: u64 = 1 << 20;

#[derive(Default)]
pub(super) struct SpanList {
    batches: Vec<SpanBatch>,
    len: usize,
}

pub(super) struct SpanBatch {
    first_entry: u64,
    bytes: u64,
    /// Each span's distance from the first entry, and its parts.
    spans: Vec<(u32, Range<u16>)>,
}

impl SpanList {
    /// Appends a span of about `bytes` bytes.
    pub(super) fn push(&mut self, span: PartSpan, bytes: u64) {
        self.len += 1;

        if let Some(batch) = self.batches.last_mut() {
            let distance = span.entry.checked_sub(batch.first_entry).and_then(|distance| u32::try_from(distance).ok());
            if let Some(distance) = distance
                && batch.bytes + bytes <= BATCH_BYTES
            {
                batch.bytes += bytes;
                batch.spans.push((distance, span.parts));
                return;
            }
            batch.spans.shrink_to_fit();
        }
        self.batches.push(SpanBatch { first_entry: span.entry, bytes, spans: vec![(0, span.parts)] });
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) fn batches(&self) -> &[SpanBatch] {
        &self.batches
    }
}

impl SpanBatch {
    pub(super) fn spans(&self) -> Vec<PartSpan> {
        let spans = self.spans.iter().cloned();
        spans.map(|(distance, parts)| PartSpan { entry: self.first_entry + u64::from(distance), parts }).collect()
    }
}
