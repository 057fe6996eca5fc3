//! Finds the greatest timestamp in a partition.

use std::ops::Range;

use kubemq_broker::ChannelId;

use super::KafkaSession;
use super::fetch::to_record;
use crate::session::Unavailable;
use crate::session::subscription::FETCH_BYTES;

impl KafkaSession {
    /// Returns the greatest timestamp of these events, and at least 0. It reads at most three spans of each time index.
    pub(super) async fn max_timestamp(&self, extents: &[(ChannelId, Range<u64>)]) -> Result<i64, Unavailable> {
        let mut greatest = 0_i64;
        for (channel, sequences) in extents {
            let candidates = self.read(|state| state.channel_by_id(*channel).map(|it| it.find_latest(sequences)));
            for candidate in candidates.unwrap_or_default() {
                greatest = greatest.max(self.read_max_timestamp(*channel, candidate).await?);
            }
        }

        Ok(greatest)
    }

    async fn read_max_timestamp(&self, channel: ChannelId, mut sequences: Range<u64>) -> Result<i64, Unavailable> {
        let reader = self.replica().events();
        let mut greatest = 0_i64;
        loop {
            let plan = reader.plan(channel, sequences.clone(), FETCH_BYTES).await?;
            let _memory = self.gateway().0.response_budget.reserve(plan.bytes(0));
            let read = reader.read(&plan).await.or_error()?;
            let Some(next) = read.next_sequence() else { return Ok(greatest) };

            for event in &read.events {
                greatest = greatest.max(to_record(event, self.replica().offset()).map_or(0, |record| record.timestamp));
            }

            sequences.start = next;
            tokio::task::yield_now().await;
        }
    }
}
