//! Counts packed events for a trim. The state knows how many a span of sequences has, but not where in it they are.

use kubemq_broker::{ChannelId, Operation, PackOperation, SplitSpan};

use super::PackReader;
use crate::replication::replica::Unavailable;

impl PackReader<'_> {
    /// Returns the operation that must precede a trim up to `upto`, so that the channel's count stays exact where
    /// compaction has left gaps. Its size stays exact too, which takes reading the trimmed events.
    pub(crate) async fn prepare_trim(self, channel: ChannelId, upto: u64) -> Result<Option<Operation>, Unavailable> {
        let at = upto.saturating_add(1);
        let Some((owner, (Some((span, held)), compacted))) =
            self.read(channel, |it| (it.span_cut_by(at), it.compacted()))
        else {
            return Ok(None);
        };
        // The size limit of a partition removes only whole spans, so it does not depend on the size of the first one.
        if owner.partition.is_some() && compacted == 0 && held >= span.end - span.start {
            return Ok(None);
        }

        let mut split = SplitSpan { channel, held, sequences: span.start..at, count: 0, bytes: 0 };
        let mut next = span.start;
        while next < at {
            let step = self.step(channel, next..at, usize::MAX).await?;
            split.count += step.events.len() as u64;
            split.bytes += step.events.iter().map(|found| found.event.bytes.len() as u64).sum::<u64>();
            next = step.end;
        }
        Ok(Some(PackOperation::SplitSpan(split).into()))
    }

    /// Returns the last sequence to remove after `after`, so that `count` packed events and `bytes` are freed.
    pub(crate) async fn last_to_remove(
        self,
        channel: ChannelId,
        mut after: u64,
        mut count: u64,
        mut bytes: u64,
    ) -> Result<u64, Unavailable> {
        while count > 0 || bytes > 0 {
            let events = self.first_events(channel, after + 1..u64::MAX, usize::MAX).await?;
            if events.is_empty() {
                break;
            }

            for found in events {
                if count == 0 && bytes == 0 {
                    break;
                }
                count = count.saturating_sub(1);
                bytes = bytes.saturating_sub(found.event.bytes.len() as u64);
                after = found.sequence;
            }
        }
        Ok(after)
    }
}
