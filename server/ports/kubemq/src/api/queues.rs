//! The unary calls on queues: send, receive, peek and ack-all.

use std::time::Duration;

use kubemq_broker::Kind;
use kubemq_formats::Enqueue;
use kubemq_gateway::receive::{Consumer, Received};
use kubemq_gateway::send::Published;
use kubemq_gateway::settle::Held;
use kubemq_gateway::{Error, error_text};
use kubemq_proto::kubemq::{
    AckAllQueueMessagesRequest, AckAllQueueMessagesResponse, QueueMessage, QueueMessagesBatchRequest,
    QueueMessagesBatchResponse, ReceiveQueueMessagesRequest, ReceiveQueueMessagesResponse, SendQueueMessageResult,
};
use kubemq_proto::strings::Rejection;
use kubemq_proto::{id, stored};
use kubemq_replica::Unavailable;
use kubemq_replica::response_budget::MemoryReservation;
use kubemq_status::traffic::Side;

use super::sizes::{DeferredAck, ResponseLimit};
use super::{Api, Sent, validate};

/// Callers of a receive often set their deadline to the time that they ask to wait, which is in whole seconds. A wait
/// that outlasts the deadline by less than this counts as complete.
const WAIT_TOLERANCE: Duration = Duration::from_millis(500);

/// The response to a receive or a peek, and what remains to be done for it.
#[derive(Default)]
struct Reply {
    response: ReceiveQueueMessagesResponse,
    memory: MemoryReservation,
    /// The stored size of the messages.
    bytes: u64,
    unacked: Option<Held>,
}

impl Api<'_> {
    /// Stores one message.
    ///
    /// # Errors
    ///
    /// [`Unavailable::NotLeader`] if the message was definitely not stored. An invalid message or an unknown outcome is
    /// reported in the result.
    pub async fn send(self, message: QueueMessage) -> Result<SendQueueMessageResult, Unavailable> {
        Ok(self.send_detailed(message).await?.response)
    }

    /// Like [`Api::send`], and tells whether the message is a duplicate.
    ///
    /// # Errors
    ///
    /// The same.
    pub async fn send_detailed(self, message: QueueMessage) -> Result<Sent<SendQueueMessageResult>, Unavailable> {
        let published = Published::only(self.session.sender().send_all_routed([Enqueue::from(message)]).await);
        require_leader(&published)?;
        Ok(Sent::new([published], |[published]| send_result(published)))
    }

    /// Stores the messages of a batch independently of each other. An empty batch is rejected.
    ///
    /// # Errors
    ///
    /// As [`Api::send`].
    pub async fn send_batch(
        self,
        batch: QueueMessagesBatchRequest,
    ) -> Result<Result<QueueMessagesBatchResponse, Rejection>, Unavailable> {
        Ok(self.send_batch_detailed(batch).await?.map(|sent| sent.response))
    }

    /// Like [`Api::send_batch`], and tells whether the batch is a duplicate.
    ///
    /// # Errors
    ///
    /// The same.
    pub async fn send_batch_detailed(
        self,
        batch: QueueMessagesBatchRequest,
    ) -> Result<Result<Sent<QueueMessagesBatchResponse>, Rejection>, Unavailable> {
        if batch.messages.is_empty() {
            self.session.count_rejected(Kind::Queue, Side::Send);
            return Ok(Err(Rejection::EmptyBatch));
        }
        let published = self.session.sender().send_all_routed(batch.messages.into_iter().map(Enqueue::from)).await;
        published.iter().try_for_each(require_leader)?;
        Ok(Ok(Sent::new(published, |published| batch_response(batch.batch_id, published))))
    }

    /// Stores a prefix of a batch as messages of this kind, for a bridge in strict order. The response has the results
    /// of `Sender::store_in_order`. A routed message is the only one of its call.
    ///
    /// # Errors
    ///
    /// As [`Api::send`].
    pub async fn store_in_order(
        self,
        kind: Kind,
        batch: QueueMessagesBatchRequest,
    ) -> Result<QueueMessagesBatchResponse, Unavailable> {
        let session = self.session;
        let mut messages: Vec<Enqueue> = batch.messages.into_iter().map(Enqueue::from).collect();
        let is_routed =
            messages.first().is_some_and(|first| session.sender().routing().is_route(&first.message.channel));

        let published = if !is_routed {
            session.sender().store_in_order(kind, messages).await
        } else if kind == Kind::Queue {
            session.sender().send_all_routed([messages.swap_remove(0)]).await
        } else {
            let event = messages.swap_remove(0).message;
            let id = event.id.clone();
            vec![
                session
                    .sender()
                    .route_event(kind, event)
                    .await
                    .unwrap_or_else(|error| Published { id, result: Err(error) }),
            ]
        };

        published.iter().try_for_each(require_leader)?;
        Ok(batch_response(batch.batch_id, published))
    }

    /// Receives or peeks. An invalid request is reported in the response. Also returns the memory reservation, to be
    /// kept until the client has the response, and a deferred ack if the client may reject the response; the call must
    /// not end before that is resolved. Cancel safe: if the future is dropped before the ack is submitted, the messages
    /// are released.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] when the messages cannot be read or settled now.
    pub async fn receive(
        self,
        request: ReceiveQueueMessagesRequest,
    ) -> Result<(ReceiveQueueMessagesResponse, MemoryReservation, Option<DeferredAck>), Unavailable> {
        let limit = &self.client.response_limit;
        let Reply { response, mut memory, bytes, unacked } =
            self.receive_counted(request, false, |bytes| limit.may_reject(bytes)).await?;

        // A peek has nothing to acknowledge, but shows as well whether the client accepts its size.
        let is_probe = unacked.is_some() || (response.is_peak && limit.may_reject(bytes));
        if !is_probe {
            return Ok((response, memory, None));
        }

        let deferred_ack = DeferredAck::of_call(limit, bytes, &mut memory, &self.session.runtime().clock);
        Ok((response, memory, deferred_ack.map(|deferred_ack| deferred_ack.with_messages(unacked))))
    }

    /// Like [`Api::receive`], for a transport that knows when a response is written. It acknowledges the messages then,
    /// unless the queue has the rule `lease`: its messages are leased, and the client settles them by their receipts.
    ///
    /// # Errors
    ///
    /// The same.
    pub async fn receive_unacked(
        self,
        request: ReceiveQueueMessagesRequest,
    ) -> Result<(ReceiveQueueMessagesResponse, MemoryReservation, Option<Held>), Unavailable> {
        let Reply { response, memory, mut unacked, .. } = self.receive_counted(request, true, |_| true).await?;

        unacked.iter_mut().for_each(Held::keep_leases);
        Ok((response, memory, unacked.filter(|held| !held.is_settled())))
    }

    /// Receives or peeks, and counts a failure. `defers_ack` is that of [`Consumer::receive_unless`].
    async fn receive_counted(
        self,
        request: ReceiveQueueMessagesRequest,
        may_lease: bool,
        defers_ack: impl Fn(u64) -> bool,
    ) -> Result<Reply, Unavailable> {
        let reply = self.receive_once(request, may_lease, defers_ack).await;
        if !reply.as_ref().is_ok_and(|reply| !reply.response.is_error) {
            self.session.count_rejected(Kind::Queue, Side::Receive);
        }
        reply
    }

    async fn receive_once(
        self,
        request: ReceiveQueueMessagesRequest,
        may_lease: bool,
        defers_ack: impl Fn(u64) -> bool,
    ) -> Result<Reply, Unavailable> {
        let session = self.session;
        let limit = &self.client.response_limit;
        let checked = validate::receive(&request, session.limits()).and_then(|wanted| {
            let consumer = session.receiver().consumer(request.client_id, request.channel)?;
            limit.check_queue(&consumer)?;
            Ok((if may_lease { consumer.leasing() } else { consumer }, wanted))
        });

        let mut response = ReceiveQueueMessagesResponse {
            request_id: id::or_nuid(request.request_id, &session.runtime().random),
            is_peak: request.is_peak,
            ..Default::default()
        };
        let failed = |response, error| {
            let response = ReceiveQueueMessagesResponse { is_error: true, error, ..response };
            Ok(Reply { response, ..Reply::default() })
        };
        let (consumer, wanted) = match checked {
            Ok(checked) => checked,
            Err(rejection) => return failed(response, rejection.to_string()),
        };

        let fetch = limit.fetch(&consumer, wanted.max, session.after(wanted.wait));
        let min_end = session.after(wanted.wait.saturating_sub(WAIT_TOLERANCE));
        let received =
            if request.is_peak { consumer.peek(fetch).await } else { consumer.receive_unless(fetch, defers_ack).await };
        let Received { messages, bytes, expired, memory, unacked } = match received {
            Ok(received) => received,
            Err(Error::Unavailable(unavailable)) => return Err(unavailable),
            Err(error) => return failed(response, error_text(error)),
        };

        if messages.is_empty() {
            session.finish_cut_wait(min_end).await;
            if let Err(rejection) = check_empty(&consumer, limit) {
                response.is_error = true;
                response.error = rejection.to_string();
            }
        }

        response.messages_received = i32::try_from(messages.len()).unwrap_or(i32::MAX);
        response.messages_expired = i32::try_from(expired).unwrap_or(i32::MAX);
        response.messages = messages;
        Ok(Reply { response, memory, bytes, unacked })
    }

    /// Discards all ready messages of a queue. Messages in flight are kept.
    ///
    /// # Errors
    ///
    /// [`Unavailable`] if the purge may not have happened.
    pub async fn ack_all_messages(
        self,
        request: AckAllQueueMessagesRequest,
    ) -> Result<AckAllQueueMessagesResponse, Unavailable> {
        let checked = validate::ack_all(&request, self.session.limits());
        let request_id = id::or_nuid(request.request_id, &self.session.runtime().random);
        let response = AckAllQueueMessagesResponse { request_id, ..Default::default() };
        let rejection = match checked {
            // The wait time is only an upper bound: all messages are discarded at once.
            Ok(_wait) => match self.session.receiver().purge(&request.client_id, &request.channel).await {
                Ok(affected_messages) => return Ok(AckAllQueueMessagesResponse { affected_messages, ..response }),
                Err(Error::Unavailable(unavailable)) => return Err(unavailable),
                Err(error) => error.into(),
            },
            Err(rejection) => rejection,
        };
        self.session.count_rejected(Kind::Queue, Side::Receive);
        Ok(AckAllQueueMessagesResponse { is_error: true, error: rejection.to_string(), ..response })
    }
}

/// Fails if a result without messages does not mean that the queue was empty for the whole wait.
pub(super) fn check_empty(consumer: &Consumer, limit: &ResponseLimit) -> Result<(), Rejection> {
    if consumer.session().is_past_deadline() {
        return Err(Rejection::DeadlineExceeded);
    }
    limit.check_queue(consumer)
}

/// Fails if a message was not stored because there is no leader. That ends a unary call, so that clients retry it.
pub(super) fn require_leader(published: &Published) -> Result<(), Unavailable> {
    match &published.result {
        Err(Error::Unavailable(unavailable)) => Err(unavailable.clone()),
        _ => Ok(()),
    }
}

fn batch_response(batch_id: String, published: Vec<Published>) -> QueueMessagesBatchResponse {
    let have_errors = published.iter().any(|published| published.result.is_err());
    let results = published.into_iter().map(send_result).collect();
    QueueMessagesBatchResponse { batch_id, results, have_errors }
}

pub(super) fn send_result(Published { id, result }: Published) -> SendQueueMessageResult {
    match result {
        Ok(receipt) => SendQueueMessageResult {
            message_id: id,
            sent_at: stored::nanos(receipt.stored_at),
            expiration_at: stored::nanos(receipt.expires_at),
            delayed_to: stored::nanos(receipt.delayed_until),
            ..Default::default()
        },
        Err(error) => {
            SendQueueMessageResult { message_id: id, is_error: true, error: error_text(error), ..Default::default() }
        }
    }
}
