//! Correcting a dead letter: a changed message is returned to work and the dead letter is removed, in one step.

use std::collections::BTreeMap;

use bytes::Bytes;
use kubemq_broker::Kind;
use kubemq_node::catalog::CatalogError;
use kubemq_node::policy::access::Action;
use kubemq_node::session::{DeadLetter, Enqueue, Error, Message, Session, validate};
use kubemq_proto::kafka::is_record;

use crate::audit::{self, AuditEvent};
use crate::error::ManagementError;
use crate::scan::home_queue;
use crate::state::channel_id;

/// The changes to a dead letter. What is `None` stays as it is.
#[derive(Clone, Debug, Default)]
pub struct Correction {
    /// The queue to store it in, instead of its origin.
    pub to: Option<String>,
    /// The body.
    pub body: Option<Bytes>,
    /// The metadata.
    pub metadata: Option<String>,
    /// All tags. Those in which a binding recorded the dead letter cannot be changed.
    pub tags: Option<BTreeMap<String, String>>,
}

/// Where a corrected message is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corrected {
    /// Its id, which is that of the dead letter.
    pub id: String,
    /// Its queue.
    pub queue: String,
}

/// Replaces the dead letter `sequence` of `queue`. The new message keeps its id, its sender and its policy.
///
/// # Errors
///
/// If the caller may not read and write `queue` or write the target, or the message is gone or is not a dead letter.
/// Nothing has changed then, unless the error says that the outcome is unknown.
pub async fn correct(
    session: &Session,
    queue: &str,
    sequence: u64,
    correction: Correction,
) -> Result<Corrected, ManagementError> {
    session.check("", Kind::Queue, queue, Action::Read)?;
    session.check("", Kind::Queue, queue, Action::Write)?;
    let gateway = session.gateway();
    gateway.state().read(|_| ()).await?;
    if !session.settler().can_replace() {
        return Err(CatalogError::NotUpgraded.into());
    }
    let gone = || {
        ManagementError::NotFound(format!(
            "queues/{queue} has no message {sequence}; it may have been consumed or moved"
        ))
    };
    let channel = channel_id(session, Kind::Queue, queue)?;
    let location = gateway.state().index().message(channel, sequence).await?.ok_or_else(gone)?;
    let delivery = gateway.inspector().read_delivery(&location).await?.ok_or_else(gone)?;
    let sent = delivery.as_sent(Kind::Queue, queue).ok_or_else(gone)?;
    let policy = sent.policy.clone().unwrap_or_default();
    let Some(letter) = gateway.arrivals().dead_letter(queue, &delivery, &policy, &sent.message.tags) else {
        return Err(ManagementError::Conflict(format!("message {sequence} of queues/{queue} is not a dead letter")));
    };
    let target = target(session, &letter, correction.to.as_deref())?;
    let message = correction.apply(sent.message, &letter, target.clone())?;
    let event = AuditEvent::on_channel("message.correct", Kind::Queue, queue).with("sequence", sequence);
    let event = event.with("to", &target).with("bytes", message.body.len());
    let published = session.sender().store_correction(channel, sequence, Enqueue { message, ..sent }).await;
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

/// Returns the queue that a corrected dead letter goes to, if the caller may write to it.
fn target(session: &Session, letter: &DeadLetter, to: Option<&str>) -> Result<String, ManagementError> {
    let Some(queue) = to.map(str::to_owned).or_else(|| home_queue(session.gateway(), &letter.origin)) else {
        return Err(ManagementError::invalid("/to", "the dead letter has no queue to return to, so name one"));
    };
    to.map_or(Ok(()), validate::queue_destination)
        .map_err(|error| ManagementError::invalid("/to", error.to_string()))?;
    session.check("", Kind::Queue, &queue, Action::Send)?;
    Ok(queue)
}

impl Correction {
    fn apply(self, mut message: Message, letter: &DeadLetter, channel: String) -> Result<Message, Error> {
        if let Some(mut tags) = self.tags {
            if letter.origin.binding.is_some() {
                tags.extend(DeadLetter::TAGS.into_iter().filter_map(|name| message.tags.remove_entry(name)));
            }
            message.tags = tags;
        }
        let body = self.body.unwrap_or(message.body);
        let metadata = self.metadata.unwrap_or(message.metadata);
        if body.is_empty() && metadata.is_empty() && !is_record(|name| message.tags.contains_key(name)) {
            return Err(Error::EmptyMessage);
        }
        Ok(Message { channel, metadata, body, ..message })
    }
}
