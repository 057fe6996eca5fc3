//! Searches a channel in this node's own log, without changing anything.
//!
//! One call does a bounded amount of work and returns where to continue, so "not found yet" differs from "not there".

pub mod census;
mod home;
mod message;
pub mod reason;
mod record;
mod text;

use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{ChannelId, Delayed, DelayedPosition, Kind};
use kubemq_gateway::Gateway;
use kubemq_gateway::audit::AuditEvent;
use kubemq_replica::Unavailable;
use kubemq_replica::dispatch::Reserved;
use kubemq_runtime::sync::Semaphore;

pub(crate) use self::home::home_queue;
pub(crate) use self::message::Selector;
pub use self::message::StoredMessage;
pub use self::record::RecordView;
pub use self::text::MAX_TEXT_BYTES;
pub(crate) use self::text::TextScope;
use crate::error::ManagementError;

/// The max number of messages that one call looks at.
pub const MAX_SCANNED_MESSAGES: u64 = 50_000;
/// One call stops after it has read this many bytes.
pub const MAX_SCANNED_BYTES: u64 = 64 << 20;
/// One call stops after this time.
pub const SCAN_TIMEOUT: Duration = Duration::from_secs(2);
/// The max number of scans that run on a node at the same time.
pub const MAX_SCANS: usize = 2;
/// How long a scan waits for its turn.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// How many messages are looked up under one lock, and read before other tasks get a turn.
pub(crate) const BATCH_SIZE: usize = 256;

/// Where a scan continues. Its text form is the cursor of the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// At this sequence.
    Sequence(u64),
    /// At this delayed message.
    Delayed(DelayedPosition),
}

/// Where a scan starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// At the oldest message, or in reverse at the newest.
    #[default]
    Edge,
    /// At a position.
    Position(Position),
    /// At a time in nanoseconds since the Unix epoch. Delayed messages start at the minute in which they are due.
    Time(u64),
}

/// The result of one call.
#[derive(Debug)]
pub struct ScanPage<T> {
    /// The matches.
    pub items: Vec<T>,
    /// The number of messages that were looked at.
    pub scanned: u64,
    /// Where to continue, or `None` at the end of the channel.
    pub next: Option<Position>,
    /// Whether no leader confirmed that this node's state is current.
    pub is_stale: bool,
}

/// What to scan.
#[derive(Clone, Copy)]
pub(crate) struct Scan {
    pub(crate) kind: Kind,
    pub(crate) channel: ChannelId,
    pub(crate) start: Start,
    pub(crate) reverse: bool,
    pub(crate) is_delayed: bool,
    /// The max number of matches.
    pub(crate) limit: usize,
    /// The scan ends with the match that takes the size of all matches to this.
    pub(crate) max_matched_bytes: u64,
}

impl Scan {
    /// Returns the scan of all stored messages of a channel, the oldest first.
    pub(crate) fn of(kind: Kind, channel: ChannelId) -> Self {
        let start = Start::Edge;
        Self { kind, channel, start, reverse: false, is_delayed: false, limit: usize::MAX, max_matched_bytes: u64::MAX }
    }
}

/// A message that a scan has yet to read.
struct Candidate {
    position: Position,
    location: Reserved,
    delayed: Option<Delayed>,
}

/// Runs the scans of one node, at most [`MAX_SCANS`] at a time. Clones share the limit.
#[derive(Clone)]
pub struct Scanner(Arc<Semaphore>);

impl Default for Scanner {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_SCANS)))
    }
}

impl Position {
    /// Returns the error for a message at this position that the channel `path` no longer holds.
    pub(crate) fn gone(self, path: &str) -> ManagementError {
        ManagementError::NotFound(match self {
            Self::Sequence(_) => format!("{path} has no message {self}; it may have been consumed or moved"),
            Self::Delayed(_) => {
                format!("{path} has no delayed message {self}; it may have become due or been canceled")
            }
        })
    }

    /// Adds the position to an audit record.
    pub(crate) fn described(self, event: AuditEvent) -> AuditEvent {
        match self {
            Self::Sequence(sequence) => event.with("sequence", sequence),
            Self::Delayed(_) => event.with("delayedId", self.to_string()),
        }
    }
}

impl From<u64> for Position {
    fn from(sequence: u64) -> Self {
        Self::Sequence(sequence)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sequence(sequence) => write!(f, "{sequence}"),
            Self::Delayed(DelayedPosition { minute, arrival }) => write!(f, "{minute}-{arrival}"),
        }
    }
}

impl FromStr for Position {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(match text.split_once('-') {
            Some((minute, arrival)) => {
                Self::Delayed(DelayedPosition { minute: minute.parse()?, arrival: arrival.parse()? })
            }
            None => Self::Sequence(text.parse()?),
        })
    }
}

impl Scanner {
    /// Waits until another scan may run on this node. It may for as long as the result exists.
    pub(crate) async fn slot(&self, gateway: &Gateway) -> Result<tokio::sync::SemaphorePermit<'_>, ManagementError> {
        let slot = gateway.runtime().clock.timeout(QUEUE_TIMEOUT, self.0.acquire()).await;
        let busy = || ManagementError::Busy(format!("this node is already running {MAX_SCANS} searches; try again"));
        slot.ok().and_then(Result::ok).ok_or_else(busy)
    }

    /// Scans the channel `name`, and collects what `select` returns for its messages.
    pub(crate) async fn scan<T>(
        &self,
        gateway: &Gateway,
        name: &str,
        scan: Scan,
        mut select: impl FnMut(StoredMessage) -> Option<T>,
    ) -> Result<ScanPage<T>, ManagementError> {
        let _slot = self.slot(gateway).await?;
        let clock = &gateway.runtime().clock;
        let next = Some(first_position(gateway, scan).await?);
        let deadline = clock.now() + SCAN_TIMEOUT;
        let mut bytes = 0;
        let mut matched_bytes = 0;
        let mut page = ScanPage { items: Vec::new(), scanned: 0, next, is_stale: false };
        while let Some(from) = page.next.filter(|_| clock.now() < deadline) {
            let (candidates, after) = candidates(gateway, scan, from).await?;
            let locations: Vec<Reserved> = candidates.iter().map(|candidate| candidate.location.clone()).collect();
            let mut batch = VecDeque::new();
            for (index, Candidate { position, delayed, .. }) in candidates.into_iter().enumerate() {
                let is_spent = page.scanned >= MAX_SCANNED_MESSAGES || bytes >= MAX_SCANNED_BYTES;
                let is_full = page.items.len() >= scan.limit || matched_bytes >= scan.max_matched_bytes;
                if is_spent || is_full || (page.scanned > 0 && clock.now() >= deadline) {
                    return Ok(ScanPage { next: Some(position), ..page });
                }

                if batch.is_empty() {
                    batch = gateway.inspector().read_batch(scan.kind, &locations[index..]).await?.into();
                }
                page.scanned += 1;
                let Some(delivery) = batch.pop_front().flatten() else { continue };

                bytes += delivery.message.len() as u64;
                let Some(mut stored) = StoredMessage::decode(gateway, scan.kind, name, &delivery) else { continue };
                if let Some(delayed) = &delayed {
                    stored = stored.into_delayed(gateway, delayed, &delivery);
                }
                if let Some(item) = select(stored) {
                    matched_bytes += delivery.message.len() as u64;
                    page.items.push(item);
                }
            }
            page.next = after;
            tokio::task::yield_now().await;
        }
        Ok(page)
    }
}

/// Returns the delayed message at a position, unless it has become due or was removed.
pub(crate) async fn find_delayed(
    gateway: &Gateway,
    queue: ChannelId,
    position: DelayedPosition,
) -> Result<Option<Delayed>, Unavailable> {
    // A walk begins with the block that holds its position.
    let page = gateway.state().index().delayed(queue, position, false).await?;

    Ok(page.messages.into_iter().find(|message| DelayedPosition::of(message) == position))
}

async fn first_position(gateway: &Gateway, scan: Scan) -> Result<Position, ManagementError> {
    let Scan { start, reverse, is_delayed, .. } = scan;
    let edge = if reverse { u64::MAX } else { 0 };
    match start {
        Start::Edge if is_delayed => Ok(Position::Delayed(DelayedPosition::at(edge, reverse))),
        Start::Edge => Ok(Position::Sequence(edge)),
        Start::Time(time) if is_delayed => {
            Ok(Position::Delayed(DelayedPosition::at(gateway.time().offset().to_cluster_time(time), reverse)))
        }
        Start::Time(time) if reverse => {
            Ok(Position::Sequence(first_shown_since(gateway, scan, time.saturating_add(1)).await? - 1))
        }
        Start::Time(time) => Ok(Position::Sequence(first_shown_since(gateway, scan, time).await?)),
        Start::Position(position) if matches!(position, Position::Delayed(_)) == is_delayed => Ok(position),
        Start::Position(Position::Sequence(_)) => {
            Err(ManagementError::invalid("/from", "delayed messages have no sequences; start at a time"))
        }
        Start::Position(Position::Delayed(_)) => {
            Err(ManagementError::invalid("/cursor", "this cursor belongs to a search of delayed messages"))
        }
    }
}

/// Returns the sequence of the first message that clients see with `wall_time` or a later time, or else the end.
async fn first_shown_since(gateway: &Gateway, scan: Scan, wall_time: u64) -> Result<u64, Unavailable> {
    let mut first = 1;

    for period in gateway.time().wall_clock().periods_from(wall_time) {
        first = first_stored_since(gateway, scan, period.start).await?;
        if period.end == u64::MAX || first < first_stored_since(gateway, scan, period.end).await? {
            break;
        }
    }
    Ok(first)
}

/// Returns the lowest sequence from which on all messages were stored at or after `time`. Unlike a lookup in the
/// log's index of times, this also works for a queue that has gaps and copies.
async fn first_stored_since(gateway: &Gateway, scan: Scan, time: u64) -> Result<u64, Unavailable> {
    let Scan { kind, channel, .. } = scan;
    // Bisecting would download offloaded events, however recent the time is.
    if kind == Kind::EventsStore {
        return gateway.state().index().first_event_from(channel, time).await;
    }

    let end = gateway.state().read_local(|state| state.channel_by_id(channel).map(|it| it.next_sequence()));
    let mut low = 1;
    let mut high = end.unwrap_or(1);
    while low < high {
        let middle = low + (high - low) / 2;
        match gateway.state().index().messages(channel, middle, false, 1).await?.first() {
            // An unreadable message counts as older.
            Some(next) if gateway.inspector().read_one(kind, next).await?.is_none_or(|read| read.time < time) => {
                low = next.sequence + 1;
            }
            _ => high = middle,
        }
    }
    Ok(low)
}

/// Returns the next messages from `from` on, and the position after them unless the channel ends there.
async fn candidates(
    gateway: &Gateway,
    scan: Scan,
    from: Position,
) -> Result<(Vec<Candidate>, Option<Position>), Unavailable> {
    let Scan { channel, reverse, .. } = scan;
    let index = gateway.state().index();
    match from {
        Position::Sequence(from) => {
            let messages = index.committed_messages(channel, from, reverse, BATCH_SIZE).await?;
            let after = messages.last().map(|last| if reverse { last.sequence - 1 } else { last.sequence + 1 });
            let candidate = |location: Reserved| Candidate {
                position: Position::Sequence(location.sequence),
                location,
                delayed: None,
            };
            Ok((messages.into_iter().map(candidate).collect(), after.map(Position::Sequence)))
        }
        Position::Delayed(from) => {
            let page = index.delayed(channel, from, reverse).await?;
            let candidates = page.messages.iter().map(|delayed| Candidate {
                position: Position::Delayed(DelayedPosition::of(delayed)),
                location: Reserved::of_delayed(delayed),
                delayed: Some(*delayed),
            });
            Ok((candidates.collect(), page.next.map(Position::Delayed)))
        }
    }
}
