//! Creates a consumer that joins no group.

use std::sync::Arc;
use std::time::Duration;

use kubemq_connectors::Failure;
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer as _, ConsumerContext};
use rdkafka::error::KafkaResult;

use super::context::Context;
use super::{blocking, errors, native, spawn_thread};

/// How long the thread waits for an event before it checks whether the client is still in use.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

type Client<R> = Arc<BaseConsumer<Context<R>>>;

/// Creates the client, and a thread that runs its callbacks while it is in use. The thread calls `on_event` for each
/// record or error in the main queue.
pub(super) async fn create<R: Send + Sync + 'static>(
    config: ClientConfig,
    context: Context<R>,
    on_event: fn(&R, &KafkaResult<()>),
) -> Result<Client<R>, Failure>
where
    Context<R>: ConsumerContext,
{
    let creating = blocking(move || {
        let client: Client<R> = Arc::new(config.create_with_context(context).map_err(errors::of_creation)?);
        native::connect_through_gate(client.client());

        let served = Arc::clone(&client);
        spawn_thread(move || {
            while Arc::strong_count(&served) > 1 {
                if let Some(event) = served.poll(POLL_INTERVAL) {
                    on_event(&served.context().role, &event.map(drop));
                }
            }
        })?;
        Ok(client)
    });
    creating.await
}
