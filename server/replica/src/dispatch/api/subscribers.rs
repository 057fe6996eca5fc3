//! Operations on subscribers of stored events and on consumer groups.

use std::sync::Arc;
use std::task::Waker;

use kubemq_broker::{Operation, SubscriberKey};
use kubemq_runtime::sync::Notify;
use parking_lot::Mutex;

use crate::connection::Connection;
use crate::dispatch::subscriptions::{Assignment, Left, OffsetCommit, OpenedCursor};
use crate::dispatch::{Core, FetchLimit, Leave, Member, Span, SubscriptionKey, UnreadEvents};

/// A handle for the operations on subscriptions to stored events.
pub struct Subscribers<'a>(pub(super) &'a Mutex<Core>);

impl Subscribers<'_> {
    /// Announces a subscription, which must then [join](Self::join) or [withdraw](Self::withdraw).
    ///
    /// # Errors
    ///
    /// If the same client already subscribes without a group, returns the signal for the end of that subscription.
    pub fn announce(&self, key: &SubscriptionKey) -> Result<(), Arc<Notify>> {
        self.0.lock().dispatch.subscriptions.announce(key)
    }

    /// Announces a further subscription of a client without a group, and makes `key` unique.
    pub fn announce_another(&self, key: &mut SubscriptionKey) {
        self.0.lock().dispatch.subscriptions.announce_another(key);
    }

    /// Returns whether [`Self::announce`] would succeed now.
    pub fn is_free(&self, key: &SubscriptionKey) -> bool {
        self.0.lock().dispatch.subscriptions.is_free(key)
    }

    /// Withdraws an announcement.
    pub fn withdraw(&self, key: &SubscriptionKey) {
        self.0.lock().dispatch.subscriptions.withdraw(key);
    }

    /// Turns an announcement into a member. The first member starts at `cursor`, unless that was reset since. Returns
    /// `None` and withdraws the announcement if it was removed since.
    pub fn join(&self, key: &SubscriptionKey, cursor: OpenedCursor, connection: Connection) -> Option<Arc<Member>> {
        self.0.lock().join(key, cursor, connection)
    }

    /// Returns how many subscriptions the clients of this node have to a channel, by subscriber.
    pub fn member_counts(&self, channel: &str) -> Vec<(SubscriberKey, u64)> {
        self.0.lock().dispatch.subscriptions.member_counts(channel)
    }

    /// Records the events that a remote member received under the previous leader.
    pub fn note_received(&self, key: &SubscriptionKey, member: &Member, received: &[Span]) {
        self.0.lock().dispatch.subscriptions.record_received_before(key, member, received);
    }

    /// Assigns the next events to a member, and returns them with the generation for [`Member::add`]. If there are
    /// none, `waker` is woken when there are.
    pub fn assign_events(
        &self,
        key: &SubscriptionKey,
        member: &Member,
        want: FetchLimit,
        waker: &Waker,
    ) -> Option<Assignment> {
        self.0.lock().assign_events(key, member, want, waker)
    }

    /// Removes a member. Returns `None` if a reset has done that already.
    pub fn leave(&self, key: &SubscriptionKey, member: &Member, leave: Leave) -> Option<Left> {
        self.0.lock().remove_member(key, member, leave)
    }

    /// Releases the unread events of a lost client to its group. Returns the operation that rewinds the offset.
    pub(crate) fn release_unread(&self, unread: &UnreadEvents) -> Option<Operation> {
        self.0.lock().release_unread(unread)
    }

    /// Returns whether there is no subscription.
    pub fn is_empty(&self) -> bool {
        self.0.lock().dispatch.subscriptions.is_empty()
    }

    /// Returns the signal for a subscription that arrives while there is none.
    pub fn first_subscription_signal(&self) -> Arc<Notify> {
        Arc::clone(&self.0.lock().dispatch.subscriptions.first_subscription)
    }

    /// Pings the clients that have not confirmed all events written to them. Returns whether there are any.
    pub fn ping_unconfirmed(&self) -> bool {
        self.0.lock().dispatch.subscriptions.ping_unconfirmed()
    }

    /// Returns the offsets to commit: those that moved, or with `refresh` all of them. Takes events back from stalled
    /// members.
    pub fn collect_offsets(&self, refresh: bool) -> Vec<OffsetCommit> {
        let mut core = self.0.lock();
        if refresh {
            core.dispatch.subscriptions.refresh();
        }
        core.collect_offsets()
    }

    /// Makes the next [`Self::collect_offsets`] return these offsets again, because their commit may have failed.
    pub fn retry_offsets(&self, offsets: &[OffsetCommit]) {
        let mut core = self.0.lock();
        offsets.iter().for_each(|offset| core.retry_offset(&offset.key));
    }
}
