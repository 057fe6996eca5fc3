//! State that a source needs after a restart and that the other broker does not keep for it.
//!
//! Its queue is open only during a load or a save, because most sources never save anything.

use std::sync::Arc;
use std::time::Duration;

use kubemq_connectors::broker::Broker;
use kubemq_connectors::saved_value::{SavedValue, queue_name};
use kubemq_connectors::{Failure, Settings};

/// How long to wait for a value that the previous run of the source is still releasing.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(200);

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
            queue: queue_name(&settings.binding, address, name),
        }
    }

    /// Returns the saved value, if there is one. Most sources never save any, so it is not an error if the binding may
    /// not use the queue; `save` reports that.
    pub(crate) async fn load(&self) -> Result<Option<String>, Failure> {
        let Some(broker) = &self.broker else { return Ok(None) };
        let Ok(mut saved) = SavedValue::open(broker, self.queue.clone()).await else { return Ok(None) };
        let message = saved.load(RELEASE_TIMEOUT).await.map_err(|failure| self.describe(failure))?;
        Ok(message.map(|message| String::from_utf8_lossy(&message.body).into_owned()))
    }

    /// Replaces the saved value.
    pub(crate) async fn save(&self, value: &str) -> Result<(), Failure> {
        let Some(broker) = &self.broker else { return Ok(()) };
        let saving =
            async { SavedValue::open(broker, self.queue.clone()).await?.save(value.to_owned(), String::new()).await };
        saving.await.map_err(|failure| self.describe(failure))
    }

    fn describe(&self, failure: Failure) -> Failure {
        failure.with_context(format_args!("cannot use the queue `{}`, which holds the source's state", self.queue))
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
