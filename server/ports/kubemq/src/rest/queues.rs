//! Queues: single requests, and the WebSocket that holds one message at a time.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{OriginalUri, State};
use axum::http::StatusCode;
use kubemq_gateway::Error;
use kubemq_gateway::stream::Ended;
use kubemq_proto::kubemq::{
    AckAllQueueMessagesRequest, QueueMessage, QueueMessagesBatchRequest, QueuesInfoRequest,
    ReceiveQueueMessagesRequest, StreamQueueMessagesRequest, StreamQueueMessagesResponse,
};
use kubemq_proto::strings::Rejection;
use kubemq_runtime::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::Rest;
use super::envelope::{RestResult, error_response, ok, ok_settling, ok_with_reservation};
use super::flushes::FlushCounter;
use super::idempotency::{Idempotent, ok_sent};
use super::middleware::Admitted;
use super::request::{Json, JsonToStore, Query};
use super::settling::SettlingBody;
use super::socket::{CloseCode, Disconnected, Socket};
use super::trace_headers::Traced;
use super::upgrade::Upgrade;
use crate::api::leases::{LeaseCall, LeaseRequest};
use crate::api::{ClientProfile, KubemqApi as _, queue_stream};

/// The max number of responses buffered for the connection: one with a message, and some small ones.
pub const MAX_BUFFERED_RESPONSES: usize = 4;

pub(super) async fn send(
    Idempotent(Traced(session, trace)): Idempotent,
    JsonToStore(mut message, _memory): JsonToStore<QueueMessage>,
) -> RestResult {
    trace.copy_to(&mut message.tags);
    Ok(ok_sent(session.kubemq().send_detailed(message).await?))
}

pub(super) async fn send_batch(
    Idempotent(Traced(session, trace)): Idempotent,
    JsonToStore(mut batch, _memory): JsonToStore<QueueMessagesBatchRequest>,
) -> RestResult {
    batch.messages.iter_mut().for_each(|message| trace.copy_to(&mut message.tags));
    let response = session.kubemq().send_batch_detailed(batch).await?.map_err(|rejection| match rejection {
        // KubeMQ's REST interface has its own text for this.
        Rejection::EmptyBatch => Rejection::NoMessages,
        other => other,
    });
    Ok(ok_sent(response?))
}

pub(super) async fn receive(
    Admitted(session): Admitted,
    Extension(flushes): Extension<FlushCounter>,
    Json(request): Json<ReceiveQueueMessagesRequest>,
) -> RestResult {
    let (response, reservation, unacked) = session.kubemq().receive_unacked(request).await?;
    Ok(match unacked {
        Some(held) => ok_settling(response, |text| {
            SettlingBody::new(text, reservation, held, flushes, session.runtime().clock.clone())
        }),
        None => ok_with_reservation(response, reservation),
    })
}

pub(super) async fn use_receipt(
    call: LeaseCall,
    Admitted(session): Admitted,
    Json(request): Json<LeaseRequest>,
) -> RestResult {
    match session.kubemq().use_receipt(&request.client_id, call, &request).await {
        Ok(response) => Ok(ok(response)),
        Err(error @ (Error::Unavailable(_) | Error::Unconfirmed)) => {
            Ok(error_response(StatusCode::SERVICE_UNAVAILABLE, &Rejection::from(error).to_string()))
        }
        Err(error) => Err(Rejection::from(error).into()),
    }
}

pub(super) async fn ack_all(
    Admitted(session): Admitted,
    Json(request): Json<AckAllQueueMessagesRequest>,
) -> RestResult {
    Ok(ok(session.kubemq().ack_all_messages(request).await?))
}

/// The parameters are in the body or in the query string, because many clients send no body with a GET.
pub(super) async fn info(
    Admitted(session): Admitted,
    OriginalUri(uri): OriginalUri,
    Json(mut request): Json<QueuesInfoRequest>,
) -> RestResult {
    let query = Query::from_uri(&uri);
    if request.queue_name.is_empty() {
        request.queue_name = query.text("queue_name");
    }
    if request.request_id.is_empty() {
        request.request_id = query.text("request_id");
    }
    Ok(ok(session.kubemq().queues_info(request).await?))
}

pub(super) async fn open(State(rest): State<Rest>, Admitted(session): Admitted, upgrade: Upgrade) -> RestResult {
    let durations = Arc::clone(&rest.durations.queue_stream);
    let upgrade = upgrade.open_until(session.caller.settlement_deadline());
    Ok(upgrade.accept(move |mut socket| async move {
        let (requests, received) = mpsc::channel(1);
        let (responses, to_send) = mpsc::channel(MAX_BUFFERED_RESPONSES);
        let serving = queue_stream::serve(
            &session,
            ClientProfile::default(),
            ReceiverStream::new(received),
            responses,
            durations,
        );
        // The driver ends when the requests end, and the exchange ends when the driver does.
        match tokio::join!(serving, exchange(&mut socket, requests, to_send)) {
            (Err(Disconnected), _) | (_, Err(Disconnected)) => {}
            (Ok(Ended::Stopped), Ok(())) => socket.close(CloseCode::Away).await,
            (Ok(Ended::Expired), Ok(())) => socket.close_as_expired().await,
            (Ok(_), Ok(())) => socket.close_gracefully().await,
        }
    }))
}

type Requests = mpsc::Sender<Result<StreamQueueMessagesRequest, Disconnected>>;
type SocketResponses<T> = mpsc::Receiver<(StreamQueueMessagesResponse, T)>;

/// Relays requests and responses between the client and the stream's driver.
async fn exchange<T>(
    socket: &mut Socket,
    requests: Requests,
    mut responses: SocketResponses<T>,
) -> Result<(), Disconnected> {
    let mut slot = None;
    loop {
        tokio::select! {
            biased;
            response = responses.recv() => match response {
                Some((response, _reservation)) => socket.send(&response).await?,
                None => break,
            },
            // Backpressure: read only when the driver has capacity.
            permit = requests.reserve(), if slot.is_none() => match permit {
                Ok(permit) => slot = Some(permit),
                Err(_) => break,
            },
            frame = socket.next(), if slot.is_some() => {
                let request = match frame {
                    Ok(Some(text)) => match text.parse() {
                        Ok((request, _)) => Ok(request),
                        Err(failure) => {
                            let response = StreamQueueMessagesResponse { is_error: true, error: failure.to_string(), ..Default::default() };
                            socket.send(&response).await?;
                            continue;
                        }
                    },
                    Ok(None) => break,
                    Err(gone) => Err(gone),
                };
                if let Some(permit) = slot.take() {
                    permit.send(request);
                }
            }
        }
    }
    drop(slot);
    drop(requests);
    // Responses are useless to a client that is leaving, but the driver blocks until they are taken.
    while let Some((response, _reservation)) = responses.recv().await {
        socket.send(&response).await?;
    }
    Ok(())
}
