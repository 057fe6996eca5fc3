//! State that a source needs after a restart and that the other broker does not keep for it.
//!
//! The value is the newest message of a local queue. That makes it as durable as any message, and available on
//! whichever node runs the binding.

use std::sync::Arc;
use std::time::Duration;

use crate::broker::{Broker, Delivery, Pattern, Policy, StoredConsumer, Subscription};
use crate::{Failure, Message, Settings};

/// How long to wait for the queue to deliver a message that was just sent to it.
const READ_BACK_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for a value that the previous run of the source is still releasing.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(200);

/// How many messages are read at once. There is more than one only after an interrupted update.
const READ_BATCH_SIZE: usize = 16;

/// One saved value.
pub(crate) struct Checkpoint {
    /// `None` if the binding runs without a local broker. Nothing is saved then.
    broker: Option<Arc<dyn Broker>>,
    queue: String,
}

impl Checkpoint {
    /// Returns the checkpoint for the thing called `name` on the server at `address`.
    pub(crate) fn new(settings: &Settings, address: &str, name: &str) -> Self {
        let client = format!("bindings/{}", settings.binding);
        Self {
            broker: settings.local_broker.as_ref().map(|broker| broker.client(&client)),
            queue: crate::remote::offset::name(&settings.binding, address, name),
        }
    }

    /// Returns the saved value, if there is one. Most sources never save any, so it is not an error if the binding may
    /// not use the queue; `save` reports that.
    pub(crate) async fn load(&self) -> Result<Option<String>, Failure> {
        let Some(broker) = &self.broker else { return Ok(None) };
        let Ok(queue) = self.open(broker).await else { return Ok(None) };
        let messages = receive_all(&*queue, RELEASE_TIMEOUT).await.map_err(|failure| self.describe(failure))?;
        let newest = messages.into_iter().max_by_key(|delivery| delivery.message.sequence);
        Ok(newest.map(|delivery| String::from_utf8_lossy(&delivery.message.body).into_owned()))
    }

    /// Replaces the saved value.
    pub(crate) async fn save(&self, value: &str) -> Result<(), Failure> {
        let Some(broker) = &self.broker else { return Ok(()) };
        let saving = async {
            // Send the new value before the old one is removed, so that one always exists.
            let message = Message { channel: self.queue.clone(), body: value.to_owned().into(), ..Message::default() };
            broker.send(Pattern::Queue, message, &Policy::default()).await?;
            let queue = self.open(broker).await?;
            let messages = receive_all(&*queue, READ_BACK_TIMEOUT).await?;
            let mut outdated: Vec<u64> = messages.iter().map(|delivery| delivery.message.sequence).collect();
            outdated.sort_unstable();
            outdated.pop();
            queue.settle(&outdated).await
        };
        saving.await.map_err(|failure| self.describe(failure))
    }

    async fn open(&self, broker: &Arc<dyn Broker>) -> Result<Box<dyn StoredConsumer>, Failure> {
        broker.open(Pattern::Queue, &Subscription { channel: self.queue.clone(), ..Subscription::default() }).await
    }

    fn describe(&self, failure: Failure) -> Failure {
        failure.with_context(format_args!("cannot use the queue `{}`, which holds the source's state", self.queue))
    }
}

/// Receives all messages of the queue. Those that are not settled return to it when the consumer is dropped.
async fn receive_all(queue: &dyn StoredConsumer, wait: Duration) -> Result<Vec<Delivery>, Failure> {
    let mut all = queue.receive(READ_BATCH_SIZE, wait).await?;
    loop {
        let more = queue.receive(READ_BATCH_SIZE, Duration::ZERO).await?;
        if more.is_empty() {
            return Ok(all);
        }
        all.extend(more);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::MemoryBroker;

    #[tokio::test]
    async fn the_last_saved_value_is_loaded_any_number_of_times() {
        let checkpoint = Checkpoint { broker: Some(Arc::new(MemoryBroker::default())), queue: "a.place".into() };
        assert_eq!(checkpoint.load().await, Ok(None));
        for value in ["7", "9", "2"] {
            checkpoint.save(value).await.unwrap();
        }
        for _ in 0..2 {
            assert_eq!(checkpoint.load().await, Ok(Some("2".to_owned())));
        }
    }
}
