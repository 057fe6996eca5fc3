//! Forwarding messages under the client id of their original sender, as a bridge between brokers does.

use kubemq_broker::Kind;
use kubemq_formats::{Enqueue, Message, Request, Response};
use kubemq_policy::access::Action;

use super::send::{Published, Sender};
use super::{Caller, Error, Session};

/// Sends messages that keep any client id. They are authorized with the permissions of the relay's own caller.
///
/// Only offer this to callers that are trusted to name the sender.
pub struct Relay {
    own: Session,
    /// Accepts every client id and every channel.
    unrestricted: Session,
}

impl Sender<'_> {
    /// Returns a relay with the permissions of this caller.
    #[must_use]
    pub fn relay(self) -> Relay {
        Relay { own: self.session.clone(), unrestricted: self.session.gateway.session(Caller::default()) }
    }
}

impl Relay {
    /// Like [`Sender::send`].
    ///
    /// # Errors
    ///
    /// If the relay may not write to the queue or to its dead-letter queue.
    pub async fn send(&self, message: Enqueue) -> Result<Published, Error> {
        self.check(Kind::Queue, &message.message.channel)?;
        if let Some(policy) = &message.policy {
            self.check(Kind::Queue, &policy.dead_letter_queue)?;
        }
        Ok(self.unrestricted.sender().send(message).await)
    }

    /// Like `Events::send_event`.
    ///
    /// # Errors
    ///
    /// If the relay may not write to the channel, or as `Events::send_event`.
    pub async fn send_event(&self, event: Message) -> Result<Published, Error> {
        self.check(Kind::Events, &event.channel)?;
        self.unrestricted.events().send_event(event).await
    }

    /// Like `Events::store_event`.
    ///
    /// # Errors
    ///
    /// If the relay may not write to the channel, or as `Events::store_event`.
    pub async fn store_event(&self, event: Message) -> Result<Published, Error> {
        self.check(Kind::EventsStore, &event.channel)?;
        self.unrestricted.events().store_event(event).await
    }

    /// Like `Requests::request`.
    ///
    /// # Errors
    ///
    /// If the relay may not write to the channel, or as `Requests::request`.
    pub async fn request(&self, request: Request) -> Result<Response, Error> {
        self.own.requests().request_as(Some(""), request).await
    }

    fn check(&self, kind: Kind, channel: &str) -> Result<(), Error> {
        // An empty name is an absent dead-letter queue, or a channel that validation rejects.
        if channel.is_empty() { Ok(()) } else { self.own.check("", kind, channel, Action::Send) }
    }
}
