//! Tells why each of some queue messages is not being delivered.

use kubemq_broker::ChannelId;
use kubemq_gateway::{Role, Session};
use kubemq_status::report::Holder;

use crate::scan::StoredMessage;

/// What a queue message is waiting for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MessageStatus {
    /// It waits for a consumer.
    Ready,
    /// It was delivered and is not settled. Only an admin learns the holder.
    InFlight(Option<Holder>),
    /// It waits until the message with this sequence, the oldest of its key, is settled.
    BehindKey(u64),
    /// It waits for its next delivery at this time, in nanoseconds since the Unix epoch.
    BackingOff(u64),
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
    let heads = gateway.inspector().key_heads(queue, &sequences).await;
    let mut holders = gateway.inspector().holders(queue, sequences).await;
    let now = gateway.time().now().0;
    let mut status_of = |sequence: u64| {
        if let Some(holder) = holders.remove(&sequence) {
            if let Some(delay) = holder.as_ref().and_then(|holder| holder.retry_in) {
                let time = now.saturating_add(u64::try_from(delay.as_nanos()).unwrap_or(u64::MAX));
                return MessageStatus::BackingOff(gateway.time().offset().to_wall_time(time));
            }
            return MessageStatus::InFlight(holder.filter(|_| session.caller.role == Role::Admin));
        }
        let not_before =
            gateway.state().read_local(|state| state.channel_by_id(queue).map(|it| it.not_before(sequence)));
        if let Some(time) = not_before.filter(|time| *time > now) {
            return MessageStatus::BackingOff(gateway.time().offset().to_wall_time(time));
        }
        heads.get(&sequence).map_or(MessageStatus::Ready, |head| MessageStatus::BehindKey(*head))
    };
    messages.into_iter().map(|stored| BrowsedMessage { status: stored.sequence.map(&mut status_of), stored }).collect()
}
