//! Reads the matches of a search whole, a page at a time.

use kubemq_broker::Kind;
use kubemq_gateway::{AsOf, Session};

use super::{Browse, Browser, add_positions, readable};
use crate::audit::AuditEvent;
use crate::error::ManagementError;
use crate::scan::{Position, Scan, ScanPage, StoredMessage};
use crate::state::partition_count;
use crate::transactions::withheld_events;

/// The max number of messages in one page.
pub const MAX_EXPORTED_MESSAGES: usize = 1000;
/// A page ends with the message that takes it to this size.
pub const MAX_EXPORTED_BYTES: u64 = 4 << 20;

/// One page of an export.
#[derive(Debug)]
pub struct ExportPage {
    /// The matches.
    pub page: ScanPage<StoredMessage>,
    /// The first sequence that the export does not cover, to be passed on with the next page.
    pub end: u64,
    /// The number of messages that were looked at and could not be read.
    pub unreadable: u64,
    /// On the first page, the number of events from `end` on, which are in or behind an open transaction.
    pub withheld: u64,
    /// The number of delayed messages, unless they are the ones that are exported.
    pub delayed: u64,
    /// The number of partitions of the topic. With several, the matches have their positions.
    pub partitions: u16,
}

impl Browser {
    /// Returns the next whole matches of a search. It leaves out the messages that were stored after its first page, so
    /// it ends even if the channel grows faster than it is read.
    ///
    /// # Errors
    ///
    /// As [`Browser::search`].
    pub async fn export(
        &self,
        session: &Session,
        kind: Kind,
        name: &str,
        browse: &Browse,
        end: Option<u64>,
    ) -> Result<ExportPage, ManagementError> {
        let (AsOf { channel, .. }, is_stale) = readable(session, kind, name, browse.as_of).await?;
        let selector = browse.selector()?;
        let limit = browse.limit(MAX_EXPORTED_MESSAGES)?;
        let state_reader = session.gateway().state();
        let bounds = end.map(|end| (end, 0)).or_else(|| {
            state_reader
                .read_local(|state| state.channel_by_id(channel).map(|it| (it.stable_sequence(), withheld_events(it))))
        });
        let (end, withheld) = bounds.ok_or_else(|| ManagementError::no_channel(kind, name))?;
        let mut read = 0;
        let select = |stored: StoredMessage| {
            read += 1;
            (stored.sequence < Some(end) && selector.matches(&stored)).then_some(stored)
        };
        let scan = Scan { limit, max_matched_bytes: MAX_EXPORTED_BYTES, ..browse.scan(kind, channel) };
        let mut page = self.scanner.scan(session.gateway(), name, scan, select).await?;
        if page.scanned > 0 {
            self.audit_read(session, browse.described(AuditEvent::on_channel("channel.export", kind, name))).await;
        }

        let delayed = state_reader.read_local(|state| Some(state.channel_by_id(channel)?.totals().delayed));
        let partitions = partition_count(session, kind, name);
        if partitions > 1 && !add_positions(session, kind, channel, &mut page.items).await {
            return Err(ManagementError::Busy("could not look up the partitions of the records; try again".to_owned()));
        }

        let is_past_end = |next: &Position| !browse.reverse && matches!(next, Position::Sequence(it) if *it >= end);
        let next = page.next.filter(|next| !is_past_end(next));
        Ok(ExportPage {
            end,
            withheld,
            delayed: delayed.filter(|_| !browse.is_delayed).unwrap_or(0),
            partitions,
            unreadable: page.scanned - read,
            page: ScanPage { next, is_stale, ..page },
        })
    }
}
