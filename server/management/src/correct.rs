//! Correcting a queue message: a changed message is stored and the original is removed, in one step.

use std::collections::BTreeMap;

use bytes::Bytes;
use kubemq_broker::limits::MAX_MOVE_ITEMS;
use kubemq_broker::{Cause, Channel, ChannelId, DeliveryOrder, Feature, Kind, MessageCopy, MoveItem};
use kubemq_formats::{Enqueue, Message};
use kubemq_gateway::send::{DeadLetter, Original};
use kubemq_gateway::{AsOf, Delivery, Error, Session, validate};
use kubemq_policy::access::Action;
use kubemq_proto::validate::may_be_empty;
use kubemq_replica::dispatch::Reserved;

use crate::audit::{self, AuditEvent};
use crate::error::ManagementError;
use crate::scan::{Position, find_delayed, home_queue};
use crate::state::{channel_as_of, require_feature};

/// The changes to a message. What is `None` stays as it is.
#[derive(Clone, Debug, Default)]
pub struct Correction {
    /// The queue to store it in. By default a dead letter returns to its origin, and any other message stays.
    pub to: Option<String>,
    /// The body.
    pub body: Option<Bytes>,
    /// The metadata.
    pub metadata: Option<String>,
    /// All tags. Those in which a binding recorded a dead letter cannot be changed.
    pub tags: Option<BTreeMap<String, String>>,
    /// The queue must still be the one that the caller saw.
    pub as_of: Option<AsOf>,
}

/// Where a corrected message is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corrected {
    /// Its id, which is that of the original.
    pub id: String,
    /// Its queue.
    pub queue: String,
}

/// Replaces a message of `queue`. The new one keeps its id and its policy, and its sender unless the caller is an
/// authenticated client that is no admin. A dead letter is returned to work. Any other message keeps its due time and its expiration, and stays ahead of the later messages of its key.
///
/// # Errors
///
/// If the caller may not read and write `queue` or write the target, or the message is gone or in flight. Nothing has
/// changed then, unless the error says that the outcome is unknown.
pub async fn correct(
    session: &Session,
    queue: &str,
    position: impl Into<Position>,
    correction: Correction,
) -> Result<Corrected, ManagementError> {
    let position = position.into();
    session.check("", Kind::Queue, queue, Action::Read)?;
    session.check("", Kind::Queue, queue, Action::Write)?;
    let gateway = session.gateway();
    gateway.state().read(|_| ()).await?;

    let gone = || position.gone(&format!("queues/{queue}"));
    let channel = channel_as_of(session, Kind::Queue, queue, correction.as_of)?.channel;
    let (mut original, delivery) = read(session, channel, position).await?.ok_or_else(gone)?;
    let mut sent = delivery.as_sent(Kind::Queue, queue).ok_or_else(gone)?;
    let policy = sent.policy.clone().unwrap_or_default();
    let letter = gateway.arrivals().dead_letter(queue, &delivery, &policy, &sent.message.tags);
    if delivery.death.is_some_and(|death| death.cause == Cause::Binding) {
        DeadLetter::remove_worker_record(&mut sent.message.tags);
    }

    let target = target(session, queue, letter.as_ref(), correction.to.as_deref())?;
    if let Original::Stored { sequence, expires_at, successors, .. } = &mut original
        && letter.is_none()
        && target == queue
    {
        *expires_at = Some(delivery.expires_at).filter(|time| *time > 0);
        *successors = later_of_key(session, channel, *sequence)?;
    }

    let message = correction.apply(sent.message, letter.as_ref(), target.clone())?;
    let event = position.described(AuditEvent::on_channel("message.correct", Kind::Queue, queue));
    let event = event.with("to", &target).with("bytes", message.body.len());
    let published = session.sender().store_correction(original, Enqueue { message, ..sent }).await;
    // A chain holds one publish, so the record cannot be a step of it.
    if matches!(published.result, Ok(_) | Err(Error::Unconfirmed)) {
        audit::record(session, event).await;
    }

    match published.result {
        Ok(_) => Ok(Corrected { id: published.id, queue: target }),
        Err(Error::AlreadySettled) => Err(gone()),
        Err(error) => Err(error.into()),
    }
}

/// Reads the message to correct, if the queue still holds it.
async fn read(
    session: &Session,
    queue: ChannelId,
    position: Position,
) -> Result<Option<(Original, Delivery)>, ManagementError> {
    let gateway = session.gateway();
    let found = match position {
        Position::Sequence(sequence) => {
            if !gateway.inspector().holders(queue, vec![sequence]).await.is_empty() {
                return Err(ManagementError::Conflict(format!(
                    "message {sequence} is in flight, so its consumer already has it; pause the queue, and correct the \
                     message if it is returned"
                )));
            }
            let original = Original::Stored { queue, sequence, expires_at: None, successors: Vec::new() };
            gateway.state().index().message(queue, sequence).await?.map(|location| (original, location))
        }
        Position::Delayed(position) => {
            require_feature(session, Feature::Corrections).await?;
            let delayed = find_delayed(gateway, queue, position).await?;
            delayed.map(|delayed| (Original::Delayed(delayed), Reserved::of_delayed(&delayed)))
        }
    };

    let Some((original, location)) = found else { return Ok(None) };
    Ok(gateway.inspector().read_delivery(&location).await?.map(|delivery| (original, delivery)))
}

/// Returns the messages that wait behind `sequence` because they have its key.
fn later_of_key(session: &Session, queue: ChannelId, sequence: u64) -> Result<Vec<MoveItem>, ManagementError> {
    let unchanged = |copy: &MessageCopy| MoveItem {
        sequence: copy.sequence,
        receive_count: copy.receive_count,
        expires_at: copy.expires_at,
        stored: None,
        arrival: None,
        unique_key: None,
    };
    let later = |queue: &Channel| -> Vec<MoveItem> {
        let DeliveryOrder::Key(key) = queue.order(sequence) else { return Vec::new() };
        let keyed = queue.keyed();
        let has_key =
            |copy: &&MessageCopy| copy.order().key().map(|it| keyed.comparable(it)) == Some(keyed.comparable(key));

        queue.copies_from(sequence + 1).filter(has_key).take(MAX_MOVE_ITEMS + 1).map(unchanged).collect()
    };

    let items = session.gateway().state().read_local(|state| state.channel_by_id(queue).map(later)).unwrap_or_default();
    if items.len() > MAX_MOVE_ITEMS {
        return Err(ManagementError::Conflict(format!(
            "more than {MAX_MOVE_ITEMS} messages of its key wait behind message {sequence}, so a correction could not \
             keep their order; correct it into another queue"
        )));
    }
    Ok(items)
}

/// Returns the queue that a corrected message of `own` goes to, if the caller may write to it.
fn target(
    session: &Session,
    own: &str,
    letter: Option<&DeadLetter>,
    to: Option<&str>,
) -> Result<String, ManagementError> {
    let default =
        || letter.map_or_else(|| Some(own.to_owned()), |letter| home_queue(session.gateway(), &letter.origin));
    let Some(queue) = to.map(str::to_owned).or_else(default) else {
        return Err(ManagementError::invalid("/to", "the dead letter has no queue to return to, so name one"));
    };
    to.map_or(Ok(()), validate::queue_destination)
        .map_err(|error| ManagementError::invalid("/to", error.to_string()))?;
    session.check("", Kind::Queue, &queue, Action::Send)?;
    Ok(queue)
}

impl Correction {
    fn apply(self, mut message: Message, letter: Option<&DeadLetter>, channel: String) -> Result<Message, Error> {
        if let Some(mut tags) = self.tags {
            if letter.is_some_and(|letter| letter.origin.binding.is_some()) {
                tags.extend(DeadLetter::TAGS.into_iter().filter_map(|name| message.tags.remove_entry(name)));
            }
            message.tags = tags;
        }
        let body = self.body.unwrap_or(message.body);
        let metadata = self.metadata.unwrap_or(message.metadata);
        if body.is_empty() && metadata.is_empty() && !may_be_empty(|name| message.tags.contains_key(name)) {
            return Err(Error::EmptyMessage);
        }
        Ok(Message { channel, metadata, body, ..message })
    }
}
