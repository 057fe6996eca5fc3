//! Forwards the dead letters that were redriven to a binding whose source is not a queue.
//!
//! They wait in the binding's return queue, and are sent beside the source's messages, with that source's settings.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use super::{DEFAULT_FETCHING, DEFAULT_UNORDERED_CONCURRENCY, Worker};
use crate::Failure;
use crate::binding::{BindingEndpoint, Order, SourceType};
use crate::broker::{Delivery, StoredConsumer};
use crate::channels::matches_wildcards;
use crate::engine::context::{SourceContext, StoredMessage};
use crate::engine::job::RetryRule;
use crate::engine::{dead_letters, external, stored};
use crate::middleware::Chain;
use crate::source::OnError;

impl Worker {
    /// Forwards redriven messages until `stop` is cancelled.
    pub(in crate::engine) async fn forward_redriven(
        &self,
        chain: &Arc<Chain>,
        stop: &CancellationToken,
    ) -> Result<(), Failure> {
        let binding = &self.binding;
        let consumer = binding.has_return_queue().then(|| self.local_broker.return_queue(&binding.name)).flatten();
        let Some(consumer) = consumer.map(Arc::<dyn StoredConsumer>::from) else {
            stop.cancelled().await;
            return Ok(());
        };
        let contexts = binding.sources.iter().map(|source| self.source_context(source, chain).map(Arc::new));
        let contexts = contexts.collect::<Result<Vec<_>, _>>()?;
        let accept = |delivery| self.restore(&contexts, &consumer, delivery);
        stored::forward(&contexts[0], &consumer, DEFAULT_FETCHING, &accept, stop).await
    }

    pub(super) fn source_context(
        &self,
        source: &BindingEndpoint<SourceType>,
        chain: &Arc<Chain>,
    ) -> Result<SourceContext, Failure> {
        if let SourceType::Channel(pattern) = source.kind {
            return self.channel_context(pattern, &source.values, chain, &self.broker(&source.values)?);
        }
        // The keys of the external system are no longer known, so only the binding's own order allows concurrency.
        let order = self.binding.order.clone().unwrap_or(Order::Strict);
        let concurrency = match order {
            Order::Strict => 1,
            _ => self.binding.concurrency.unwrap_or(DEFAULT_UNORDERED_CONCURRENCY),
        };
        Ok(SourceContext {
            binding: Arc::clone(&self.binding),
            chain: Arc::clone(chain),
            metrics: Arc::clone(&self.metrics),
            broker: self.local_client(),
            local_broker: None,
            source: source.kind,
            is_raw_payload: true,
            passes_responses_through: false,
            response_channel: String::new(),
            resend: String::new(),
            order,
            concurrency,
            state: Arc::clone(&self.state),
            origin: None,
            keeps_policy: false,
            path_broker: None,
        })
    }

    /// Returns a redriven message as its source delivered it. `contexts` has one element for each source.
    fn restore(
        &self,
        contexts: &[Arc<SourceContext>],
        consumer: &Arc<dyn StoredConsumer>,
        Delivery { message, receive_count, .. }: Delivery,
    ) -> (StoredMessage, RetryRule) {
        let sequence = message.sequence;
        let sources = &self.binding.sources;
        let mut stored = if let SourceType::Channel(pattern) = sources[0].kind {
            let mut event = dead_letters::restore_event(message, pattern);
            let index =
                sources.iter().position(|source| matches_wildcards(source.values.text("channel"), &event.channel));
            if event.channel.is_empty() {
                sources[0].values.text("channel").clone_into(&mut event.channel);
            }
            StoredMessage::new(
                &contexts[index.unwrap_or(0)],
                consumer,
                Delivery { message: event, ..Delivery::default() },
            )
        } else {
            let request = external::request(dead_letters::restore_item(message));
            let message = Arc::unwrap_or_clone(request.message);
            let mut stored = StoredMessage::new(&contexts[0], consumer, Delivery { message, ..Delivery::default() });
            stored.request_metadata = request.metadata;
            stored
        };
        stored.sequence = sequence;
        // Whatever `on_error` is now, a message that an operator has redriven is neither dropped nor left to block others.
        let rule = RetryRule {
            on_error: OnError::DeadLetter,
            max_attempts: self.binding.max_receive_count,
            earlier_attempts: receive_count.saturating_sub(1),
        };
        (stored, rule)
    }
}
