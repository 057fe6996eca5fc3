//! Feeds a consumer group member while another node leads. Events arrive over the link to the leader, as fast as the
//! member's connection takes them.
//!
//! After a leader change, the new leader is told which events the members' connections took. Events that do not reach a
//! client are redelivered, to this member or to another.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use kubemq_formats::codec::SubscriberRecord;
use kubemq_replica::connection::PING_ACK_TIMEOUT;
use kubemq_replica::dispatch::{Member, StoredEvent};
use kubemq_replica::links::Link;
use kubemq_replica::links::wire::{JoinFields, MemberCredit, Notification, encode_spans};
use kubemq_replica::{LEADER_RETRY_BACKOFF, Leadership};
use kubemq_runtime::sync::{Notify, SyncArc, mpsc};
use kubemq_runtime::task::AbortOnDrop;
use kubemq_runtime::{Clock, OnFailure};
use parking_lot::Mutex;
use prost::Message as _;

use super::EventStore;

/// The maximum number of events buffered here for one connection.
pub const MAX_BUFFERED_EVENTS: usize = 128;
/// How often delivery progress is reported to the leader, not counting the wait for ping responses.
const REPORT_INTERVAL: Duration = Duration::from_millis(400);
/// After this many consecutive checks without progress, a connection's buffered events are released.
const MAX_STALLED_CHECKS: u32 = 3;

/// A group member's subscription at the leader, seen from the node that the member is connected to. Dropping it leaves
/// the group.
pub(super) struct RemoteEvents {
    shared: Arc<Feed>,
    member: Arc<Member>,
    _task: AbortOnDrop<()>,
}

#[derive(Default)]
struct Feed {
    state: Mutex<FeedState>,
    /// Notified when the connection has taken half of the buffer, or polls again after a stall.
    taken: Notify,
}

#[derive(Default)]
struct FeedState {
    events: VecDeque<StoredEvent>,
    /// The number of events taken since the last report to the leader.
    taken: usize,
    /// Whether the connection has polled since the last check.
    polled: bool,
    waker: Option<Waker>,
}

impl RemoteEvents {
    /// Starts feeding `member`, with the subscription `subscribe`, from whichever other node leads.
    pub(super) fn begin(store: &EventStore, subscribe: &SubscriberRecord, member: Arc<Member>) -> Self {
        let shared = Arc::new(Feed::default());
        let fields = JoinFields { generation: member.cursor_generation };
        let join = [subscribe.encode_to_vec(), fields.encode_to_vec()].concat();
        let feeding = feed(
            store.leadership.clone(),
            store.runtime.clock.clone(),
            join.into(),
            Arc::clone(&member),
            Arc::clone(&shared),
        );
        let task = store.runtime.tasks.spawn("remote-events", OnFailure::Log, feeding).abort_on_drop();
        Self { shared, member, _task: task }
    }

    pub(super) fn poll_next(&self, cx: &mut Context<'_>) -> Poll<StoredEvent> {
        let mut state = self.shared.state.lock();
        if !std::mem::replace(&mut state.polled, true) {
            self.shared.taken.notify_one();
        }
        let Some(event) = state.events.pop_front() else {
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        };
        if !self.member.take_remote(event.sequence) {
            state.events.clear();
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        state.taken += 1;
        if state.taken >= MAX_BUFFERED_EVENTS / 2 {
            self.shared.taken.notify_one();
        }
        Poll::Ready(event)
    }

    /// Discards the buffered events. This node leads now, so its own dispatcher delivers them.
    pub(super) fn pause(&self) {
        self.shared.state.lock().events.clear();
    }
}

impl Feed {
    fn wake(&self) {
        if let Some(waker) = self.state.lock().waker.take() {
            waker.wake();
        }
    }
}

async fn feed(
    leadership: SyncArc<Leadership>,
    clock: Clock,
    subscribe: bytes::Bytes,
    member: Arc<Member>,
    shared: Arc<Feed>,
) {
    while !member.is_reset() {
        leadership.wait_until_serving().await;
        let losses = leadership.losses();
        let Some(link) = leadership.link_to_leader() else {
            // This node leads, or is about to.
            shared.wake();
            clock.sleep(10 * LEADER_RETRY_BACKOFF).await;
            continue;
        };
        let (number, events) = link.join(subscribe.clone());
        shared.state.lock().taken = 0;
        let (before, taken) = member.switch_leader();
        let taken_earlier = AtomicU64::new(before);
        let stays_in_group = AtomicBool::new(false);
        let registration =
            Registration { link, number, before, taken_earlier, stays_in_group, member: Arc::clone(&member) };
        registration.report(
            before,
            MemberCredit {
                events: MAX_BUFFERED_EVENTS as u64,
                before: encode_spans(&taken),
                ..MemberCredit::default()
            },
        );
        tokio::select! {
            biased;
            () = leadership.lost_since(losses) => {}
            () = feed_from(&clock, &registration, events, &shared) => {}
        }
        shared.state.lock().events.clear();
        registration.stays_in_group.store(true, Ordering::Relaxed);
        drop(registration);
        clock.sleep(LEADER_RETRY_BACKOFF).await;
    }
}

/// A membership registered at the leader. Dropping it unregisters the member.
struct Registration {
    link: Link,
    number: u64,
    member: Arc<Member>,
    /// The number of events that the connection took before this registration.
    before: u64,
    /// The number of events that the connection had taken at the second-to-last check.
    taken_earlier: AtomicU64,
    /// Whether the member is leaving only this leader, and stays in the group.
    stays_in_group: AtomicBool,
}

impl Registration {
    /// Grants the leader credit for more events, and reports delivery progress. For an in-process caller only events
    /// taken a while ago count as delivered, because the caller may crash together with this node.
    fn grant_credit(&self, events: usize) {
        let taken_earlier = self.taken_earlier.load(Ordering::Relaxed);
        self.report(taken_earlier, MemberCredit { events: events as u64, ..MemberCredit::default() });
    }

    /// Reports delivery progress. `taken` is used if the connection does not track deliveries.
    fn report(&self, taken: u64, credit: MemberCredit) {
        let arrived = self.member.arrivals.delivered().unwrap_or(taken).saturating_sub(self.before);
        self.link.notify(Notification::MemberCredit(MemberCredit { member: self.number, arrived, ..credit }));
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        if !self.member.arrivals.is_lost() {
            // A client that unsubscribes has the events that it took. One that continues may still lose the most recent
            // ones.
            let taken = self.member.taken().0;
            let (delivered, kept) = if self.stays_in_group.load(Ordering::Relaxed) {
                (self.taken_earlier.load(Ordering::Relaxed), taken.saturating_sub(self.before))
            } else {
                (taken, 0)
            };
            self.report(delivered, MemberCredit { leaves: true, kept, ..MemberCredit::default() });
        }
        self.link.quit(self.number);
    }
}

/// Receives events from one leader, until the leader ends the feed or the connection stalls for too long.
async fn feed_from(
    clock: &Clock,
    registration: &Registration,
    mut events: mpsc::UnboundedReceiver<Vec<StoredEvent>>,
    shared: &Feed,
) {
    let member = &registration.member;
    let mut next_check = clock.now() + REPORT_INTERVAL;
    let mut stalled = 0;
    let mut taken_before = registration.before;
    loop {
        tokio::select! {
            biased;
            received = events.recv() => {
                let Some(received) = received else { return };
                shared.state.lock().events.extend(received);
                shared.wake();
            }
            () = shared.taken.notified() => {
                let taken = std::mem::take(&mut shared.state.lock().taken);
                registration.grant_credit(taken);
            }
            () = clock.sleep_until(next_check) => {
                if member.arrivals.request_confirmation(member.taken().0) {
                    clock.sleep(PING_ACK_TIMEOUT).await;
                }
                let is_stalled = {
                    let mut state = shared.state.lock();
                    !state.events.is_empty() && !std::mem::take(&mut state.polled)
                };
                stalled = if is_stalled { stalled + 1 } else { 0 };
                if stalled >= MAX_STALLED_CHECKS || member.is_silent() {
                    // Release the events to other members. This member rejoins when its client reads again.
                    registration.link.quit(registration.number);
                    shared.state.lock().events.clear();

                    while member.is_silent() && !member.is_reset() {
                        clock.sleep(REPORT_INTERVAL).await;
                    }

                    shared.wake();
                    while !shared.state.lock().polled {
                        shared.taken.notified().await;
                    }
                    return;
                }
                registration.taken_earlier.store(std::mem::replace(&mut taken_before, member.taken().0), Ordering::Relaxed);
                let taken = std::mem::take(&mut shared.state.lock().taken);
                registration.grant_credit(taken);
                next_check = clock.now() + REPORT_INTERVAL;
            }
        }
    }
}
