//! Sends exported messages to a channel. They arrive like any others: the channel's rules and limits apply.

use kubemq_broker::Kind;
use kubemq_formats::Enqueue;
use kubemq_gateway::{Error, Session, validate};
use kubemq_policy::access::Action;

use crate::audit::{self, AuditEvent};
use crate::error::ManagementError;

/// The max number of messages in one call.
pub const MAX_IMPORTED_MESSAGES: usize = 1000;

/// What became of the messages of one call.
#[derive(Debug, Default)]
pub struct Imported {
    /// The number of messages that were stored.
    pub stored: u64,
    /// The number of messages that a `dedupBy` or `uniqueBy` rule recognized.
    pub duplicates: u64,
    /// The index and the error of each other message.
    pub rejected: Vec<(usize, Error)>,
}

/// Checks that the caller may import into a channel, which need not exist yet.
///
/// # Errors
///
/// If the caller may not write to it, or it stores no messages.
pub fn check(session: &Session, kind: Kind, name: &str) -> Result<(), ManagementError> {
    session.check("", kind, name, Action::Send)?;
    match kind {
        Kind::Queue => Ok(validate::queue_destination(name)?),
        Kind::EventsStore => Ok(validate::channel_name(name)?),
        _ => Err(ManagementError::invalid("kind", "only `queues` and `events_store` keep their messages")),
    }
}

/// Finds the first message whose policy names a dead-letter queue to which the caller may not send. Returns its index,
/// that queue and the error.
#[must_use]
pub fn first_denied<'a>(session: &Session, messages: &'a [Enqueue]) -> Option<(usize, &'a str, Error)> {
    messages.iter().enumerate().find_map(|(index, Enqueue { message, policy, .. })| {
        let queue = Some(policy.as_ref()?.dead_letter_queue.as_str()).filter(|queue| !queue.is_empty())?;
        let error = session.check(&message.client, Kind::Queue, queue, Action::Send).err()?;

        Some((index, queue, error))
    })
}

/// Stores messages of the channel `name` in order. Each succeeds or fails by itself.
///
/// # Errors
///
/// As [`check`], or if there is no leader. Nothing was stored then.
pub async fn import(
    session: &Session,
    kind: Kind,
    name: &str,
    messages: Vec<Enqueue>,
) -> Result<Imported, ManagementError> {
    check(session, kind, name)?;
    session.gateway().leadership().available().await?;
    let results = match kind {
        Kind::Queue => session.sender().send_all(messages).await,
        _ => session.events().store_events(messages.into_iter().map(|enqueue| enqueue.message).collect()).await,
    };
    let mut imported = Imported::default();
    for (index, published) in results.into_iter().enumerate() {
        match published.result {
            Ok(receipt) if receipt.is_duplicate => imported.duplicates += 1,
            Ok(_) => imported.stored += 1,
            Err(error) => imported.rejected.push((index, error)),
        }
    }
    let unconfirmed = imported.rejected.iter().filter(|(_, error)| *error == Error::Unconfirmed).count();
    if imported.stored > 0 || unconfirmed > 0 {
        let event = AuditEvent::on_channel("channel.import", kind, name).with("messages", imported.stored);
        audit::record(session, event.with("unconfirmed", Some(unconfirmed).filter(|count| *count > 0))).await;
    }
    Ok(imported)
}
