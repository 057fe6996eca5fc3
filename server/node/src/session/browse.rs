//! Browsing: reading the messages of a queue, or stored events, without consuming them.

use bytes::Bytes;
use kubemq_broker::{AUDIT_ID, Channel, ChannelId, Kind};

use super::scan::{Scan, ScanPage, Start};
use super::stored_message::Selector;
use super::{AuditEvent, ManagementError, Session, StoredMessage};
use crate::types::access::Action;
use crate::types::filter::Filter;

/// The max number of matches of one call.
pub const MAX_MATCHES: usize = 100;
/// The length at which a list cuts bodies.
pub const MAX_LISTED_BODY_BYTES: usize = 4 << 10;

/// A search in a channel.
#[derive(Clone, Debug, Default)]
pub struct Browse {
    /// Where to start.
    pub start: Start,
    /// Whether to go from newer messages to older ones.
    pub reverse: bool,
    /// Whether to search the delayed messages instead of the stored ones.
    pub is_delayed: bool,
    /// Conditions on tags and fields.
    pub filter: Filter,
    /// Text that the id, the metadata or the body must contain.
    pub text: Option<String>,
    /// The max number of matches; [`MAX_MATCHES`] by default and at most.
    pub limit: Option<usize>,
}

impl Session {
    /// Searches a channel. Messages in flight are included, and long bodies are cut.
    ///
    /// # Errors
    ///
    /// If the request is invalid, the caller may not read the channel, or the channel does not exist.
    pub async fn browse(
        &self,
        kind: Kind,
        name: &str,
        browse: &Browse,
    ) -> Result<ScanPage<StoredMessage>, ManagementError> {
        let Browse { start, reverse, is_delayed, .. } = *browse;
        let (channel, is_stale) = self.readable(kind, name).await?;
        let selector = Selector::new(&browse.filter, browse.text.as_deref())?;
        let limit = browse.limit.unwrap_or(MAX_MATCHES);
        if !(1..=MAX_MATCHES).contains(&limit) {
            return Err(ManagementError::invalid("/limit", format!("the limit must be from 1 to {MAX_MATCHES}")));
        }
        let scan = Scan { kind, channel, start, reverse, is_delayed, limit };
        let page = self.gateway.scan(name, scan, |stored| selector.matches(&stored).then(|| cut(stored))).await?;
        if page.scanned > 0 {
            let event = AuditEvent::on_channel("channel.browse", kind, name);
            self.audit_read(event.with("filter", &browse.filter).with("text", &browse.text)).await;
        }
        Ok(ScanPage { is_stale, ..page })
    }

    /// Returns one message with its whole body.
    ///
    /// # Errors
    ///
    /// If the caller may not read the channel, or the channel does not hold the message.
    pub async fn stored_message(
        &self,
        kind: Kind,
        name: &str,
        sequence: u64,
    ) -> Result<StoredMessage, ManagementError> {
        let (channel, _) = self.readable(kind, name).await?;
        let gone = || {
            let channel = format!("{}/{name}", kind.name());
            ManagementError::NotFound(format!(
                "{channel} has no message {sequence}; it may have been consumed or moved"
            ))
        };
        let slot = self.gateway.scan_slot().await?;
        let location = self.gateway.replica().index().message(channel, sequence).await?.ok_or_else(gone)?;
        let delivery = self.gateway.read_delivery(&location).await?.ok_or_else(gone)?;
        let stored = self.gateway.decode_stored(kind, name, &delivery).ok_or_else(gone)?;
        drop(slot);
        self.audit_read(AuditEvent::on_channel("message.read", kind, name).with("sequence", sequence)).await;
        Ok(stored)
    }

    /// Returns the id of a channel that the caller may read, and whether this node's state may be outdated.
    async fn readable(&self, kind: Kind, name: &str) -> Result<(ChannelId, bool), ManagementError> {
        self.check("", kind, name, Action::Read)?;
        if !kind.is_stored() {
            return Err(ManagementError::invalid("kind", "only `queues` and `events_store` keep their messages"));
        }
        let is_stale = !self.gateway.catch_up().await;
        Ok((self.channel_id(kind, name)?, is_stale))
    }

    /// Returns the id of a channel in this node's state. Only an admin finds the audit trail.
    pub(super) fn channel_id(&self, kind: Kind, name: &str) -> Result<ChannelId, ManagementError> {
        let id = self.gateway.replica().dispatcher().read(|state| state.channel(kind, name).map(Channel::id));
        if id == Some(AUDIT_ID) {
            self.require_admin()?;
        }
        id.ok_or_else(|| ManagementError::no_channel(kind, name))
    }
}

/// Cuts a long body. A text is not cut within a character, so that it stays a text.
fn cut(mut stored: StoredMessage) -> StoredMessage {
    let body = &stored.message.body;
    let mut end = body.len().min(MAX_LISTED_BODY_BYTES);
    if end < body.len()
        && let Err(error) = std::str::from_utf8(&body[..end])
        && error.error_len().is_none()
    {
        end = error.valid_up_to();
    }
    // A slice would keep the whole message in memory.
    stored.message.body = Bytes::copy_from_slice(&body[..end]);
    stored
}

#[cfg(test)]
mod tests {
    use kubemq_storage::fs::MemoryDisk;

    use super::*;
    use crate::node::tests::start;
    use crate::session::Message;
    use crate::session::scan::{MAX_SCANNED_BYTES, MAX_SCANNED_MESSAGES, MAX_SCANS};

    #[tokio::test(flavor = "multi_thread")]
    async fn a_search_does_bounded_work_and_continues_where_it_stopped() {
        let node = start(&MemoryDisk::default()).await;
        let session = node.session();
        let large = 8 << 20;
        for (queue, size, bound) in [("many", 1, MAX_SCANNED_MESSAGES), ("large", large, MAX_SCANNED_BYTES / large)] {
            let message =
                |body: Bytes| Message { client: "c".into(), channel: queue.into(), body, ..Message::default() };
            let filler = message(vec![b'-'; size as usize].into());
            session
                .send_all((0..bound).map(|_| filler.clone()).chain([message("needle".into())]).map(Into::into))
                .await;
            let mut browse = Browse { text: Some("needle".to_owned()), ..Browse::default() };
            let (mut scanned, mut found) = (0, Vec::new());
            loop {
                let page = session.browse(Kind::Queue, queue, &browse).await.unwrap();
                assert!(page.scanned <= bound, "{queue}: {}", page.scanned);
                scanned += page.scanned;
                found.extend(page.items.iter().map(|stored| stored.sequence));
                let Some(next) = page.next else { break };
                browse.start = Start::Position(next);
            }
            assert_eq!((scanned, found), (bound + 1, vec![Some(bound + 1)]), "{queue}");
        }
        let slots = futures_util::future::join_all((0..MAX_SCANS).map(|_| node.gateway().scan_slot())).await;
        let all = Browse::default();
        let waiting = Box::pin(session.browse(Kind::Queue, "many", &all));
        assert!(session.runtime().clock.timeout(std::time::Duration::from_millis(50), waiting).await.is_err());
        drop(slots);
        node.stop().await;
    }
}
