//! Reads many referenced bodies with few requests to the log, and in bounded memory.

use kubemq_storage::Error;
use kubemq_storage::log::{Log, PartsRead};

use crate::state_machine::PartRange;

/// How many bytes are read at once, unless one range is larger.
const BATCH_BYTES: u64 = 1 << 20;

/// Returns the bodies of one range after another. If the ranges are in log order, each file is read once.
pub struct BodyReader<'a> {
    log: &'a Log,
    ranges: &'a [PartRange],
    /// The results for the first of `ranges`.
    batch: std::vec::IntoIter<Result<PartsRead, Error>>,
}

impl<'a> BodyReader<'a> {
    /// Creates a reader for these ranges.
    #[must_use]
    pub fn new(log: &'a Log, ranges: &'a [PartRange]) -> Self {
        Self { log, ranges, batch: Vec::new().into_iter() }
    }

    /// Returns the next range with its bodies, or with the error of the first that cannot be read.
    pub async fn next(&mut self) -> Option<(PartRange, Result<PartsRead, Error>)> {
        let (range, rest) = self.ranges.split_first()?;
        if self.batch.len() == 0 {
            self.batch = self.read_batch().await.into_iter();
        }

        self.ranges = rest;
        Some((*range, self.batch.next().unwrap_or(Err(Error::Closed))))
    }

    async fn read_batch(&self) -> Vec<Result<PartsRead, Error>> {
        let mut spans = Vec::new();
        let mut bytes = 0;
        for range in self.ranges {
            spans.push(range.span());
            bytes += u64::from(range.bytes);
            if bytes >= BATCH_BYTES {
                break;
            }
        }

        self.log.read_ranges(&spans).await
    }
}
