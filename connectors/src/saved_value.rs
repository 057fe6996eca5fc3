//! A value that a binding needs after a restart, stored as the newest message of a local queue. That makes it as durable
//! as any message, and available on whichever node runs the binding.

use std::sync::Arc;
use std::time::Duration;

use crate::broker::{Broker, Pattern, Policy, StoredConsumer, Subscription};
use crate::{Failure, Message};

/// How long to wait for the queue to deliver a message that was just sent to it.
const READ_BACK_TIMEOUT: Duration = Duration::from_secs(5);
/// How many messages are read at once. There is more than one only after an interrupted update.
const READ_BATCH_SIZE: usize = 16;

/// An open queue with one value. Its messages stay in flight until this is dropped.
pub struct SavedValue {
    broker: Arc<dyn Broker>,
    channel: String,
    queue: Box<dyn StoredConsumer>,
    newest: Option<Message>,
    /// The sequences of the other messages.
    outdated: Vec<u64>,
}

/// Returns the name of the queue for what a binding knows about the thing called `name` on the server at `address`.
pub fn queue_name(binding: &str, address: &str, name: &str) -> String {
    [binding, "place", address, name].map(escape).join(".")
}

/// Escapes a string to the characters allowed in a queue name. Different strings never collide.
fn escape(text: &str) -> String {
    let character = |character: char| {
        let is_plain = character.is_ascii_alphanumeric() || character == '-';
        if is_plain { character.to_string() } else { format!("_{:x}_", u32::from(character)) }
    };
    text.chars().map(character).collect()
}

impl SavedValue {
    /// Opens the queue that holds the value.
    pub async fn open(broker: &Arc<dyn Broker>, channel: String) -> Result<Self, Failure> {
        let subscription = Subscription { channel: channel.clone(), ..Subscription::default() };
        let queue = broker.open(Pattern::Queue, &subscription).await?;
        Ok(Self { broker: Arc::clone(broker), channel, queue, newest: None, outdated: Vec::new() })
    }

    /// Returns the message with the value, waiting this long if the queue is empty.
    pub async fn load(&mut self, mut wait: Duration) -> Result<Option<&Message>, Failure> {
        loop {
            let deliveries = self.queue.receive(READ_BATCH_SIZE, std::mem::take(&mut wait)).await?;
            if deliveries.is_empty() {
                return Ok(self.newest.as_ref());
            }
            for message in deliveries.into_iter().map(|delivery| delivery.message) {
                let is_newer = self.newest.as_ref().is_none_or(|newest| newest.sequence < message.sequence);
                let outdated = if is_newer { self.newest.replace(message) } else { Some(message) };
                self.outdated.extend(outdated.map(|message| message.sequence));
            }
        }
    }

    /// Replaces the value. The old message is removed last, so that one always exists.
    pub async fn save(&mut self, body: String, metadata: String) -> Result<(), Failure> {
        let message = Message { channel: self.channel.clone(), metadata, body: body.into(), ..Message::default() };
        self.broker.send(Pattern::Queue, message, &Policy::default()).await?;
        self.load(READ_BACK_TIMEOUT).await?;
        self.queue.settle(&std::mem::take(&mut self.outdated)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_channel_of_each_broker_has_its_own_queue() {
        let names = [
            queue_name("a", "shop:50000", "prices"),
            queue_name("a", "harbor:50000", "prices"),
            queue_name("a", "shop:50000", "pri.ces"),
            queue_name("a", "shop:50000", "pri-ces"),
            queue_name("a.b", "shop:50000", "prices"),
        ];
        let different: std::collections::BTreeSet<_> = names.iter().collect();
        assert_eq!(different.len(), names.len());
        assert_eq!(names[0], "a.place.shop_3a_50000.prices");
    }
}
