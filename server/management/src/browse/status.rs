//! Tells why each of some queue messages is not being delivered.

use kubemq_broker::{Channel, ChannelId, QueueKey};
use kubemq_gateway::inspect::Restriction;
use kubemq_gateway::{Role, Session};
use kubemq_status::report::Holder;

use crate::scan::StoredMessage;

/// What a queue message is waiting for. Times are nanoseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MessageStatus {
    /// It waits for a consumer.
    Ready,
    /// It was delivered and is not settled.
    InFlight {
        /// Only an admin learns this.
        holder: Option<Holder>,
        /// When its lease ends, unless it is extended.
        lease_end: Option<u64>,
    },
    /// It waits until the message with this sequence, the oldest of its key, is settled.
    BehindKey(u64),
    /// It waits for its next delivery at this time.
    BackingOff(u64),
    /// A consumer has postponed it until this time.
    Postponed(u64),
    /// Its key or its queue does not deliver now. A wait has its end.
    Restricted(Restriction, Option<u64>),
    /// It is not due yet.
    Delayed,
}

/// A message that an operator reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrowsedMessage {
    /// The message.
    pub stored: StoredMessage,
    /// Its status. A stored event has none.
    pub status: Option<MessageStatus>,
}

/// What the replicated state has about one message. Times are in cluster time.
#[derive(Clone, Copy, Default)]
struct Facts {
    key: Option<QueueKey>,
    not_before: u64,
    wait_end: u64,
    lease_end: Option<u64>,
}

impl Facts {
    fn of(queue: &Channel, sequence: u64) -> Self {
        Self {
            key: queue.order(sequence).key().map(|key| queue.keyed().comparable(key)),
            not_before: queue.not_before(sequence),
            wait_end: queue.jobs().message_wait_end(sequence),
            lease_end: queue.jobs().lease(sequence).map(|lease| lease.until),
        }
    }
}

/// Adds their statuses to messages of `queue`, or to stored events for `None`.
pub(super) async fn with_statuses(
    session: &Session,
    queue: Option<ChannelId>,
    messages: Vec<StoredMessage>,
) -> Vec<BrowsedMessage> {
    let sequences: Vec<u64> = messages.iter().filter_map(|stored| stored.sequence).collect();
    let Some(queue) = queue.filter(|_| !sequences.is_empty()) else {
        let status = queue.map(|_| MessageStatus::Delayed);
        return messages.into_iter().map(|stored| BrowsedMessage { stored, status: status.clone() }).collect();
    };

    let gateway = session.gateway();
    let inspector = gateway.inspector();
    let facts_of = |sequence: u64| {
        let facts = gateway.state().read_local(|state| state.channel_by_id(queue).map(|it| Facts::of(it, sequence)));
        facts.unwrap_or_default()
    };

    let keys = sequences.iter().filter_map(|sequence| facts_of(*sequence).key).collect();
    let heads = inspector.key_heads(queue, &sequences).await;
    let (mut holders, statuses) =
        tokio::join!(inspector.holders(queue, sequences), inspector.key_statuses(queue, keys));

    let now = gateway.time().now().0;
    let wall_time = |time: u64| gateway.time().offset().to_wall_time(time);
    let mut status_of = |sequence: u64| {
        let facts = facts_of(sequence);
        if let Some(holder) = holders.remove(&sequence) {
            if let Some(delay) = holder.as_ref().and_then(|holder| holder.retry_in) {
                let time = now.saturating_add(u64::try_from(delay.as_nanos()).unwrap_or(u64::MAX));
                return MessageStatus::BackingOff(wall_time(time));
            }

            let holder = holder.filter(|_| session.caller.role == Role::Admin);
            return MessageStatus::InFlight { holder, lease_end: facts.lease_end.map(wall_time) };
        }

        if facts.not_before > now {
            let status =
                if facts.wait_end == facts.not_before { MessageStatus::Postponed } else { MessageStatus::BackingOff };
            return status(wall_time(facts.not_before));
        }

        let of_key = facts.key.and_then(|key| statuses.by_key.get(&key));
        match (of_key.map_or(statuses.without_key, |status| status.restriction), heads.get(&sequence)) {
            (Some(wait @ (Restriction::KeyWait(end) | Restriction::QueueWait(end))), _) => {
                MessageStatus::Restricted(wait, Some(wall_time(end)))
            }
            (Some(Restriction::KeyPause), _) => MessageStatus::Restricted(Restriction::KeyPause, None),
            (_, Some(head)) => MessageStatus::BehindKey(*head),
            (Some(restriction), None) => MessageStatus::Restricted(restriction, None),
            (None, None) => MessageStatus::Ready,
        }
    };

    messages.into_iter().map(|stored| BrowsedMessage { status: stored.sequence.map(&mut status_of), stored }).collect()
}
