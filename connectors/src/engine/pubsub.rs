//! Forwards the pub/sub messages that get one attempt: commands and queries with their responses, and the events of a
//! binding with `on_error: skip`.

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::join;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::task::coop::unconstrained;
use tokio_util::sync::CancellationToken;

use super::backlog::MAX_PENDING_MESSAGES;
use super::context::SourceContext;
use super::outputs;
use crate::broker::{IncomingMessage, Pattern, PubSubSubscriber, RpcResponse};
use crate::channel_target::RESPONSE_METADATA_KEY;
use crate::request::failure_to_json;
use crate::{Failure, Response, runtime};

/// Forwards incoming messages until `stop` is cancelled, then finishes those in flight and returns.
///
/// # Errors
///
/// [`Failure`] if the subscription has ended.
pub(super) async fn forward(
    context: &Arc<SourceContext>,
    mut subscriber: Box<dyn PubSubSubscriber>,
    stop: &CancellationToken,
) -> Result<(), Failure> {
    let mut in_flight = FuturesUnordered::new();
    let mut stopped = pin!(stop.cancelled());

    loop {
        tokio::select! {
            biased;
            () = &mut stopped => break,
            Some(()) = in_flight.next(), if !in_flight.is_empty() => {}
            arrival = subscriber.next(), if in_flight.len() < context.concurrency => {
                in_flight.push(handle(Arc::clone(context), arrival?));
            }
        }
    }

    let (waiting, _) = join(unsubscribe(subscriber, MAX_PENDING_MESSAGES), in_flight.by_ref().count()).await;
    for request in waiting {
        if in_flight.len() >= context.concurrency {
            in_flight.next().await;
        }
        in_flight.push(handle(Arc::clone(context), request));
    }

    in_flight.count().await;
    Ok(())
}

/// Ends a subscription. Returns up to `max` messages that were already routed to it, which no other node gets.
pub(super) async fn unsubscribe(mut subscriber: Box<dyn PubSubSubscriber>, max: usize) -> Vec<IncomingMessage> {
    subscriber.withdraw().await;
    std::iter::from_fn(|| unconstrained(subscriber.next()).now_or_never()?.ok()).take(max).collect()
}

async fn handle(context: Arc<SourceContext>, IncomingMessage { message, reply_to }: IncomingMessage) {
    let message = Arc::new(crate::Message { is_awaited: reply_to.is_some(), ..message });
    let result = async {
        let result = match &context.binding.transform {
            None => match context.request(Arc::clone(&message)) {
                Ok(request) => {
                    let result = context.chain.execute(request).await;
                    context.state.record_response(&result);
                    result
                }
                Err(failure) => Err(failure),
            },
            Some(transform) => {
                let sending = outputs::execute(&context.chain, transform, &message, |output| context.request(output));
                let Some(result) = Box::pin(sending).await.transpose() else {
                    return Ok(outputs::drop_message(&context.chain, &context.binding.name, &message));
                };
                context.state.record_response(&result);
                result
            }
        };
        // An error, such as for a missing key, is an ordinary response to a query.
        if context.pattern() != Pattern::Queries || result.is_ok() {
            context.state.count_outcome(&result);
        }
        result
    };
    let Some(reply_to) = reply_to else {
        let result = result.await;
        if let Err(error) = &result {
            context.metrics.count_dead_letter();
            context.state.record_drop(error);
            tracing::warn!(
                binding = &*context.binding.name,
                id = message.id,
                error = %error.one_line(),
                "event failed at the target and is dropped"
            );
        }
        if !context.response_channel.is_empty() {
            context.respond(&message, json(&result)).await;
        }
        return;
    };
    // After this timeout the requester is no longer waiting.
    let Ok(result) = runtime::timeout(reply_to.timeout, result).await else { return };
    if let Err(error) = context.broker.respond(&reply_to, to_rpc_response(&context, result)).await {
        tracing::debug!(binding = &*context.binding.name, %error, "could not send the response to the requester");
    }
}

fn json(result: &Result<Response, Failure>) -> bytes::Bytes {
    match result {
        Ok(response) => response.to_json(),
        Err(failure) => failure_to_json(&failure.to_string()),
    }
}

/// Builds the response for the requester. As in KubeMQ, a query's failure is reported in the response body.
fn to_rpc_response(context: &SourceContext, result: Result<Response, Failure>) -> RpcResponse {
    let executed = RpcResponse { executed: true, ..RpcResponse::default() };
    match result {
        Err(failure) if context.pattern() == Pattern::Commands || context.passes_responses_through => {
            RpcResponse { error: failure.to_string(), ..RpcResponse::default() }
        }
        Ok(mut response) if context.passes_responses_through => RpcResponse {
            metadata: response.metadata.remove(RESPONSE_METADATA_KEY).unwrap_or_default(),
            body: response.data.unwrap_or_default(),
            ..executed
        },
        Ok(_) if context.pattern() == Pattern::Commands => executed,
        result => RpcResponse { body: json(&result), ..executed },
    }
}
