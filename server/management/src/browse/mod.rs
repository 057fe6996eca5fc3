//! Browsing: reading the messages of a queue, stored events or the audit trail, without consuming them.

mod causes;
mod export;
mod keys;
mod status;
mod tail;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{AUDIT_CHANNEL, AUDIT_ID, ChannelId, Kind};
use kubemq_gateway::{AsOf, Session};
use kubemq_policy::access::Action;
use kubemq_policy::filter::Filter;
use kubemq_replica::dispatch::Reserved;
use kubemq_runtime::Instant;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

pub use self::causes::{Cause, CausePage, MAX_CAUSES};
pub use self::export::{ExportPage, MAX_EXPORTED_BYTES, MAX_EXPORTED_MESSAGES};
pub use self::keys::{KeyPage, KeyRank, KeySearch, ListedKey};
use self::status::with_statuses;
pub use self::status::{BrowsedMessage, MessageStatus};
pub use self::tail::{MAX_TAIL_EVENTS, MAX_TAILS, TAIL_INTERVAL, Tail, TailBatch};
use crate::audit::{self, AuditEvent, AuditRecord};
use crate::error::ManagementError;
use crate::scan::{Position, Scan, ScanPage, Scanner, Selector, Start, StoredMessage, find_delayed};
use crate::state::{catch_up, channel_as_of};
use crate::transactions::withheld_events;

/// The max number of matches of one call.
pub const MAX_MATCHES: usize = 100;
/// The length at which a list cuts bodies.
pub const MAX_LISTED_BODY_BYTES: usize = 4 << 10;
/// How long the lookup of partitions and offsets may take. It may need the bucket.
const POSITION_TIMEOUT: Duration = Duration::from_secs(10);
/// A read that repeats an earlier one within this time gets no audit record of its own. Open dashboards poll.
const REPEAT_WINDOW: Duration = Duration::from_secs(60);
/// The max number of reads that are remembered for that. Further ones are recorded each time.
const MAX_RECENT_READS: usize = 256;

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
    /// Text that a message must contain.
    pub text: Option<String>,
    /// The key that a Kafka record must have.
    pub key: Option<String>,
    /// The channel must still be the one that the caller saw.
    pub as_of: Option<AsOf>,
    /// The max number of matches. The default is as many as one call returns.
    pub limit: Option<usize>,
}

impl Browse {
    fn limit(&self, max: usize) -> Result<usize, ManagementError> {
        let limit = Some(self.limit.unwrap_or(max)).filter(|limit| (1..=max).contains(limit));
        limit.ok_or_else(|| ManagementError::invalid("/limit", format!("the limit must be from 1 to {max}")))
    }

    fn selector(&self) -> Result<Selector, ManagementError> {
        Ok(Selector::new(&self.filter, self.text.as_deref())?.with_key(self.key.clone()))
    }

    fn scan(&self, kind: Kind, channel: ChannelId) -> Scan {
        Scan { start: self.start, reverse: self.reverse, is_delayed: self.is_delayed, ..Scan::of(kind, channel) }
    }

    /// Adds what is searched for to an audit record.
    fn described(&self, event: AuditEvent) -> AuditEvent {
        event.with("filter", &self.filter).with("text", &self.text).with("key", &self.key)
    }
}

/// Reads messages for operators, and records that in the audit trail. Clones share their state.
#[derive(Clone)]
pub struct Browser {
    scanner: Scanner,
    /// One permit for each live tail.
    tails: Arc<Semaphore>,
    /// When each recent read was last recorded.
    recent_reads: Arc<Mutex<BTreeMap<Vec<u8>, Instant>>>,
}

impl Browser {
    pub(crate) fn new(scanner: Scanner) -> Self {
        Self { scanner, tails: Arc::new(Semaphore::new(MAX_TAILS)), recent_reads: Arc::default() }
    }

    /// Searches a channel. Messages in flight are included, and long bodies are cut.
    ///
    /// # Errors
    ///
    /// If the request is invalid, the caller may not read the channel, or the channel does not exist.
    pub async fn search(
        &self,
        session: &Session,
        kind: Kind,
        name: &str,
        browse: &Browse,
    ) -> Result<ScanPage<BrowsedMessage>, ManagementError> {
        Ok(self.search_with_coverage(session, kind, name, browse).await?.0)
    }

    /// Like [`Self::search`], and also returns what the search covers.
    ///
    /// # Errors
    ///
    /// As [`Self::search`].
    pub async fn search_with_coverage(
        &self,
        session: &Session,
        kind: Kind,
        name: &str,
        browse: &Browse,
    ) -> Result<(ScanPage<BrowsedMessage>, Coverage), ManagementError> {
        let (as_of, is_stale) = readable(session, kind, name, browse.as_of).await?;
        let channel = as_of.channel;
        let selector = browse.selector()?;
        let scan = Scan { limit: browse.limit(MAX_MATCHES)?, ..browse.scan(kind, channel) };
        let mut page = self
            .scanner
            .scan(session.gateway(), name, scan, |stored| selector.matches(&stored).then(|| cut(stored)))
            .await?;
        if page.scanned > 0 {
            self.audit_read(session, browse.described(AuditEvent::on_channel("channel.browse", kind, name))).await;
        }

        add_positions(session, kind, channel, &mut page.items).await;
        let items = with_statuses(session, (kind == Kind::Queue).then_some(channel), page.items).await;
        Ok((ScanPage { items, scanned: page.scanned, next: page.next, is_stale }, coverage(session, as_of, browse)))
    }

    /// Returns one message with its whole body.
    ///
    /// # Errors
    ///
    /// If the caller may not read the channel, or the channel does not hold the message or is not that of `as_of`.
    pub async fn message(
        &self,
        session: &Session,
        kind: Kind,
        name: &str,
        position: Position,
        as_of: Option<AsOf>,
    ) -> Result<BrowsedMessage, ManagementError> {
        let (AsOf { channel, .. }, _) = readable(session, kind, name, as_of).await?;
        let gone = || missing_message(session, kind, name, position);
        let gateway = session.gateway();
        let slot = self.scanner.slot(gateway).await?;

        let mut delayed = None;
        let location = match position {
            Position::Sequence(sequence) => gateway.state().index().committed_message(channel, sequence).await?,
            Position::Delayed(position) => {
                delayed = find_delayed(gateway, channel, position).await?;
                delayed.as_ref().map(Reserved::of_delayed)
            }
        };
        let delivery = gateway.inspector().read_one(kind, &location.ok_or_else(gone)?).await?.ok_or_else(gone)?;
        let mut stored = StoredMessage::decode(gateway, kind, name, &delivery).ok_or_else(gone)?;
        if let Some(delayed) = &delayed {
            stored = stored.into_delayed(gateway, delayed, &delivery);
        }
        add_positions(session, kind, channel, std::slice::from_mut(&mut stored)).await;
        drop(slot);

        self.audit_read(session, position.described(AuditEvent::on_channel("message.read", kind, name))).await;
        with_statuses(session, (kind == Kind::Queue).then_some(channel), vec![stored]).await.pop().ok_or_else(gone)
    }

    /// Returns up to `limit` audit records with their sequences, the newest first. With `search`, only those that contain
    /// this text in any case.
    ///
    /// # Errors
    ///
    /// If the caller is not an admin, or the trail cannot be read now.
    pub async fn audit_records(
        &self,
        session: &Session,
        search: &str,
        from: Option<Position>,
        limit: usize,
    ) -> Result<ScanPage<(u64, AuditRecord)>, ManagementError> {
        session.require_admin()?;
        let is_stale = !catch_up(session.gateway()).await;
        let search = search.to_lowercase();
        let start = from.map_or(Start::Edge, Start::Position);
        let scan = Scan { start, reverse: true, limit, ..Scan::of(Kind::EventsStore, AUDIT_ID) };
        let page = self.scanner.scan(session.gateway(), AUDIT_CHANNEL, scan, |stored| {
            let record: AuditRecord = serde_json::from_slice(&stored.message.body).ok()?;
            contains(&record, &search).then_some((stored.sequence?, record))
        });
        Ok(ScanPage { is_stale, ..page.await? })
    }

    /// Like [`audit::record`], but records the same read at most once a minute, and does not wait for a leader.
    async fn audit_read(&self, session: &Session, event: AuditEvent) {
        let record = session.audit_record("", event);
        if !self.is_new_read(&record, session.runtime().clock.now()) {
            return;
        }
        if session.gateway().leadership().is_serving() { audit::store(session, record).await } else { record.log() }
    }

    /// Returns whether a read needs a record, and remembers that it gets one.
    fn is_new_read(&self, record: &AuditRecord, now: Instant) -> bool {
        let key = serde_json::to_vec(&(&record.actor, &record.address, &record.event)).unwrap_or_default();
        let mut recent = self.recent_reads.lock();
        recent.retain(|_, recorded| now.since(*recorded) < REPEAT_WINDOW);
        let is_new = !recent.contains_key(&key);
        if is_new && recent.len() < MAX_RECENT_READS {
            recent.insert(key, now);
        }
        is_new
    }
}

/// A channel at the start of a search, and what that search does not reach.
#[derive(Clone, Copy, Debug)]
pub struct Coverage {
    /// The channel.
    pub as_of: AsOf,
    /// The number of events that are in or behind an open transaction.
    pub withheld: u64,
    /// The number of delayed messages, unless they are the ones that are searched.
    pub delayed: u64,
}

/// Returns what a search covers that starts at `as_of`.
fn coverage(session: &Session, as_of: AsOf, browse: &Browse) -> Coverage {
    session.gateway().state().read_local(|state| {
        let channel = state.channel_by_id(as_of.channel);
        let delayed = channel.filter(|_| !browse.is_delayed).map_or(0, |channel| channel.totals().delayed);

        Coverage { as_of, withheld: channel.map_or(0, withheld_events), delayed }
    })
}

/// Adds their partitions and offsets to stored events. Returns false if that fails or takes too long.
async fn add_positions(session: &Session, kind: Kind, channel: ChannelId, events: &mut [StoredMessage]) -> bool {
    if kind != Kind::EventsStore || events.is_empty() {
        return true;
    }

    let sequences: Vec<u64> = events.iter().filter_map(|event| event.sequence).collect();
    let lookup = Box::pin(session.gateway().state().index().record_positions(channel, &sequences));
    let Ok(Ok(positions)) = session.runtime().clock.timeout(POSITION_TIMEOUT, lookup).await else { return false };

    for event in events {
        event.position = event.sequence.and_then(|sequence| positions.get(&sequence).copied());
    }
    true
}

/// Returns the error for a message that could not be read.
fn missing_message(session: &Session, kind: Kind, name: &str, position: Position) -> ManagementError {
    let path = format!("{}/{name}", kind.name());
    let Position::Sequence(sequence) = position else { return position.gone(&path) };

    session.gateway().state().read_local(|state| match state.channel(kind, name) {
        Some(channel) if sequence >= channel.stable_sequence() && channel.is_unsettled(sequence) => {
            ManagementError::Conflict(format!(
                "message {sequence} of {path} is in or behind an open transaction; see `kubemq transactions list`"
            ))
        }
        Some(channel) if channel.has_aborts() => ManagementError::NotFound(format!(
            "{path} has no message {sequence}; it may have been removed, or its transaction aborted"
        )),
        _ => position.gone(&path),
    })
}

fn contains(record: &AuditRecord, lowercase: &str) -> bool {
    let AuditEvent { action, target, details } = &record.event;
    let has_text = |text: &str| text.to_lowercase().contains(lowercase);
    [&record.actor, &record.address, action, target].into_iter().any(|text| has_text(text))
        || details.values().any(|value| has_text(&value.to_string()))
}

/// Returns a channel that the caller may read, and whether this node's state may be outdated.
async fn readable(
    session: &Session,
    kind: Kind,
    name: &str,
    as_of: Option<AsOf>,
) -> Result<(AsOf, bool), ManagementError> {
    session.check("", kind, name, Action::Read)?;
    if !kind.is_stored() {
        return Err(ManagementError::invalid("kind", "only `queues` and `events_store` keep their messages"));
    }
    let is_stale = !catch_up(session.gateway()).await;
    Ok((channel_as_of(session, kind, name, as_of)?, is_stale))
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
    use kubemq_formats::Message;
    use kubemq_storage::fs::MemoryDisk;

    use super::*;
    use crate::scan::{MAX_SCANNED_BYTES, MAX_SCANNED_MESSAGES, MAX_SCANS};
    use crate::start::tests::start;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_search_does_bounded_work_and_continues_where_it_stopped() {
        let (node, management) = start(&MemoryDisk::default()).await;
        let session = node.session();
        let large = 8 << 20;
        for (queue, size, bound) in [("many", 1, MAX_SCANNED_MESSAGES), ("large", large, MAX_SCANNED_BYTES / large)] {
            let message =
                |body: Bytes| Message { client: "c".into(), channel: queue.into(), body, ..Message::default() };
            let filler = message(vec![b'-'; size as usize].into());
            session
                .sender()
                .send_all((0..bound).map(|_| filler.clone()).chain([message("needle".into())]).map(Into::into))
                .await;
            let mut browse = Browse { text: Some("needle".to_owned()), ..Browse::default() };
            let mut scanned = 0;
            let mut found = Vec::new();
            loop {
                let page = management.browser.search(&session, Kind::Queue, queue, &browse).await.unwrap();
                assert!(page.scanned <= bound, "{queue}: {}", page.scanned);
                scanned += page.scanned;
                found.extend(page.items.iter().map(|found| found.stored.sequence));
                let Some(next) = page.next else { break };
                browse.start = Start::Position(next);
            }
            assert_eq!((scanned, found), (bound + 1, vec![Some(bound + 1)]), "{queue}");
        }
        let slots =
            futures_util::future::join_all((0..MAX_SCANS).map(|_| management.scanner.slot(node.gateway()))).await;
        let all = Browse::default();
        let waiting = Box::pin(management.browser.search(&session, Kind::Queue, "many", &all));
        assert!(session.runtime().clock.timeout(Duration::from_millis(50), waiting).await.is_err());
        drop(slots);
        node.stop().await;
    }
}
