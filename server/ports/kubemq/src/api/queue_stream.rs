//! The single-message stream: the client receives a message, then acks, rejects, resends or replaces it before its
//! visibility timeout expires.
//!
//! The response to the final request is sent before the stream ends. If the client disconnects without settling, that
//! counts as one delivery. The stream outlasts the caller's credentials only while it holds its message. If the caller
//! loses its right to read the queue, the stream ends and the message is released. At a shutdown, a stream that
//! holds its message stays open for the settlement.

use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, Stream, StreamExt as _};
use kubemq_broker::{Kind, Outcome};
use kubemq_gateway::receive::{DeliveryBatch, Fetch};
use kubemq_gateway::settle::{Destination, Held};
use kubemq_gateway::stream::{Ended, ResponseSender, StreamLatencies};
use kubemq_gateway::validate::queue_source;
use kubemq_gateway::{Error, Permit, Session};
use kubemq_policy::access::Action;
use kubemq_proto::kubemq::{QueueMessage, StreamQueueMessagesRequest, StreamQueueMessagesResponse, StreamRequestType};
use kubemq_proto::strings::Rejection;
use kubemq_proto::{id, kubemq};
use kubemq_replica::connection::TimedJob;
use kubemq_replica::response_budget::MemoryReservation;
use kubemq_replica::{Submitted, Unavailable};
use kubemq_runtime::sync::mpsc;
use kubemq_runtime::{Instant, OnFailure};
use kubemq_status::traffic::Side;

use super::ClientProfile;
use super::sizes::{OversizeWatch, ResponseLimit};
use super::validate::{self, StreamStep};

/// Serves one stream until it ends, and records the latency of its requests.
///
/// # Errors
///
/// The error that ended the request stream. The client no longer reads responses then.
pub async fn serve<S, E>(
    session: &Session,
    client: ClientProfile,
    requests: S,
    responses: mpsc::Sender<(StreamQueueMessagesResponse, MemoryReservation)>,
    latencies: Arc<StreamLatencies>,
) -> Result<Ended, E>
where
    S: Stream<Item = Result<StreamQueueMessagesRequest, E>> + Send + Unpin,
{
    let mut requests = requests.fuse();
    let sender = ResponseSender::new(responses, session.caller.stop.clone());
    let session = session.clone();
    let state = StreamState::Idle;
    let last = RequestRef::default();
    let mut stream = QueueStream {
        session,
        limit: client.response_limit,
        sender,
        latencies,
        state,
        timer: None,
        shutdown_timer: None,
        timed_client: None,
        timed_job: None,
        oversize_watch: None,
        permit: None,
        last,
    };

    let mut credentials_expiry = stream.session.credentials_expiry();
    loop {
        let holds_message = matches!(stream.state, StreamState::Active { .. });
        let step = tokio::select! {
            biased;
            ended = stream.sender.ended() => stream.on_ended(ended),
            () = expiry(&mut stream.shutdown_timer) => Err(Ended::Stopped),
            () = &mut credentials_expiry, if !holds_message => Err(Ended::Expired),
            error = revocation(&mut stream.permit) => stream.on_revocation(error).await,
            taken = received(&mut stream.state) => stream.on_received(taken).await,
            () = expiry(&mut stream.timer) => stream.on_visibility_timeout().await,
            request = requests.next() => match request {
                Some(Ok(request)) => stream.request(request).await,
                Some(Err(error)) => {
                    stream.abandon().await;
                    return Err(error);
                }
                // No ack can follow, so there is no point in holding or waiting for a message.
                None => Err(Ended::Finished),
            },
        };

        if !matches!(stream.state, StreamState::Active { .. }) {
            stream.timed_job = None;
        }

        if let Err(ended) = step {
            if ended == Ended::Stopped {
                stream.keep_lease();
            } else {
                // Poll once more: the transport reports there whether the client ended the stream because the message
                // was too large.
                drop(requests.next().now_or_never());
                stream.abandon().await;
            }
            return Ok(ended);
        }
    }
}

/// Identifies the request that a response belongs to.
#[derive(Clone, Debug, Default)]
struct RequestRef {
    request_id: String,
    kind: i32,
}

/// The start time and the timeouts of a receive request.
struct ReceiveTimes {
    began: Instant,
    wait: Duration,
    visibility: Duration,
}

enum StreamState {
    /// The client has not requested a message yet.
    Idle,
    /// The client is waiting for a message.
    Waiting {
        ids: RequestRef,
        client_id: String,
        visibility: Duration,
        /// Whether the client sent no visibility timeout, so that `visibility` is the broker's default.
        is_default_visibility: bool,
        began: Instant,
        taken: BoxFuture<'static, Result<Held, Error>>,
    },
    /// The client holds a message.
    Active { ids: RequestRef, held: Box<Held>, sequence: u64 },
    /// The exchange is complete.
    Finished,
}

struct QueueStream {
    session: Session,
    limit: ResponseLimit,
    sender: ResponseSender<(StreamQueueMessagesResponse, MemoryReservation)>,
    latencies: Arc<StreamLatencies>,
    state: StreamState,
    /// The visibility timeout.
    timer: Option<BoxFuture<'static, ()>>,
    /// The time that a node that shuts down leaves for the settlement.
    shutdown_timer: Option<BoxFuture<'static, ()>>,
    /// The client that holds the message, while the timer is the queue's `processingTimeout`.
    timed_client: Option<String>,
    /// Set while the client holds the message under that timer.
    timed_job: Option<TimedJob>,
    /// The response that carried the message, if it may exceed the client's size limit.
    oversize_watch: Option<OversizeWatch>,
    /// The right to read the queue of the held message.
    permit: Option<Permit>,
    last: RequestRef,
}

/// Waits until the requested message arrives or the wait times out. Stays pending if none was requested. Cancel safe.
async fn received(state: &mut StreamState) -> Result<Held, Error> {
    match state {
        StreamState::Waiting { taken, .. } => taken.await,
        _ => pending().await,
    }
}

/// Waits for the timer. Stays pending if there is none. Cancel safe.
async fn expiry(timer: &mut Option<BoxFuture<'static, ()>>) {
    match timer {
        Some(timer) => timer.await,
        None => pending().await,
    }
}

/// Waits until the permit ends. Stays pending if there is none. Cancel safe.
async fn revocation(permit: &mut Option<Permit>) -> Error {
    match permit {
        Some(permit) => poll_fn(|cx| permit.poll_ended(cx)).await,
        None => pending().await,
    }
}

/// The result of one step: `Ok` continues the stream, and `Err` says how it ended.
type Step = Result<(), Ended>;

impl QueueStream {
    async fn request(&mut self, request: StreamQueueMessagesRequest) -> Step {
        let began = self.now();
        let is_get = request.stream_request_type_data == i32::from(StreamRequestType::ReceiveMessage);
        let step = self.execute(request, began).await;
        if !is_get {
            self.latencies.settlements.observe(self.now().since(began));
        } else if !matches!(&self.state, StreamState::Waiting { began: waits_since, .. } if *waits_since == began) {
            // The request was rejected.
            self.latencies.gets.observe(self.now().since(began));
        }
        step
    }

    fn now(&self) -> Instant {
        self.session.runtime().clock.now()
    }

    async fn execute(&mut self, mut request: StreamQueueMessagesRequest, began: Instant) -> Step {
        request.request_id = id::or_nuid(request.request_id, &self.session.runtime().random);
        let ids = RequestRef { request_id: request.request_id.clone(), kind: request.stream_request_type_data };
        self.last = ids.clone();

        // A modified message must meet the limits of the queue that it is sent to.
        let limits =
            request.modified_message.as_ref().and_then(|new| self.session.settler().limits_of_queue(&new.channel));
        let step = match validate::stream(&request, limits.as_ref().unwrap_or(self.session.limits())) {
            Ok(step) => step,
            Err(rejection) => return self.send_error(ids, &rejection).await,
        };

        match step {
            StreamStep::Receive { visibility, wait } => {
                self.receive(ids, request, ReceiveTimes { began, wait, visibility }).await
            }
            StreamStep::ModifyVisibility(visibility) => {
                if let StreamState::Active { held, .. } = &mut self.state {
                    held.mark_extended();
                }
                self.start_timer(visibility);
                self.send_ok(ids).await
            }
            StreamStep::Ack { sequence } => match self.holding(sequence, Rejection::NothingToAck) {
                Ok(held) => {
                    let acked = held.ack(&[sequence]);
                    self.settle(ids, acked, Rejection::AckFailed).await
                }
                Err(rejection) => self.send_error(ids, &rejection).await,
            },
            StreamStep::Reject { sequence } => match self.holding(sequence, Rejection::NothingToReject) {
                Ok(held) => {
                    let rejected = held.nack(&[sequence]);
                    self.settle(ids, rejected, Rejection::SendFailed).await
                }
                Err(rejection) => self.send_error(ids, &rejection).await,
            },
            StreamStep::Resend => match self.session.settler().destination(&request.client_id, &request.channel) {
                Ok(to) => self.resend(ids, to).await,
                Err(error) => self.send_error(ids, &error.into()).await,
            },
            StreamStep::SendModified => match request.modified_message {
                Some(modified) => self.replace(ids, modified).await,
                None => self.send_error(ids, &Rejection::NoModifiedMessage).await,
            },
        }
    }

    async fn receive(&mut self, ids: RequestRef, request: StreamQueueMessagesRequest, times: ReceiveTimes) -> Step {
        let ReceiveTimes { began, wait, visibility } = times;
        if !matches!(self.state, StreamState::Idle) {
            return self.send_error(ids, &Rejection::AlreadyActive).await;
        }

        let client_id = request.client_id;
        let channel = request.channel;
        let consumer =
            match queue_source(&channel).and_then(|()| self.session.receiver().consumer(client_id.clone(), channel)) {
                Ok(consumer) => consumer.leasing(),
                Err(error) => return self.send_error(ids, &error.into()).await,
            };

        self.limit.restore_rejection(&consumer);
        if let Err(rejection) = self.limit.check_queue(&consumer) {
            return self.end(ids, Some(&rejection)).await;
        }

        let fetch = Fetch { max_bytes: u64::MAX, ..self.limit.fetch(&consumer, 1, began + wait) };
        let taken = Box::pin(async move {
            let taken = consumer.take(fetch).await;
            if taken.as_ref().is_ok_and(Held::is_settled) {
                consumer.session().finish_cut_wait(began + wait).await;
            }
            taken
        });

        let is_default_visibility = request.visibility_seconds == 0;
        self.state = StreamState::Waiting { ids, client_id, visibility, is_default_visibility, began, taken };
        Ok(())
    }

    /// Handles the arrival of the requested message, or the timeout of the wait.
    async fn on_received(&mut self, taken: Result<Held, Error>) -> Step {
        let StreamState::Waiting { ids, client_id, visibility, is_default_visibility, began, .. } =
            std::mem::replace(&mut self.state, StreamState::Finished)
        else {
            return Ok(());
        };
        self.latencies.gets.observe(self.now().since(began));

        let mut batch = match taken.and_then(|held| Ok(DeliveryBatch::new(held)?)) {
            Ok(batch) => batch,
            Err(error) => return self.end(ids, Some(&error.into())).await,
        };
        let Some(sequence) = batch.held.unsettled().next() else {
            let cause =
                if self.session.is_past_deadline() { Rejection::DeadlineExceeded } else { Rejection::WaitExpired };
            return self.end(ids, Some(&cause)).await;
        };

        // The stream never receives a second message.
        self.session = self.session.for_settlements();
        match self.session.permit(&client_id, Kind::Queue, batch.held.channel(), Action::Read) {
            Ok(permit) => self.permit = Some(permit),
            Err(error) => return self.end(ids, Some(&error.into())).await,
        }

        let client = self.session.effective_client_id(&client_id);
        batch.record_traffic(&self.session, client);
        self.oversize_watch = self.limit.watch(client, batch.bytes, &mut batch.memory);
        let message = batch.messages.pop();

        // The channel's processing timeout applies only if the client named no visibility timeout.
        let processing_timeout = if is_default_visibility { batch.held.processing_timeout() } else { None };

        batch.held.register_holder(&self.session.caller, &client_id);
        self.state = StreamState::Active { ids: ids.clone(), held: Box::new(batch.held), sequence };

        self.start_timer(processing_timeout.unwrap_or(visibility));
        self.timed_client = processing_timeout.is_some().then(|| self.session.caller.identity.full_name(&client_id));
        self.timed_job = processing_timeout.is_some().then(|| self.session.caller.connection.begin_timed_job());

        self.sender.send((StreamQueueMessagesResponse { message, ..response(ids) }, batch.memory)).await
    }

    /// Ends the stream, unless the node shuts down and the client may still settle its message.
    fn on_ended(&mut self, ended: Ended) -> Step {
        let may_settle = ended == Ended::Stopped && matches!(self.state, StreamState::Active { .. });
        let Some(deadline) = self.session.caller.stop.settle_until().filter(|_| may_settle) else { return Err(ended) };

        self.shutdown_timer = Some(self.session.runtime().clock.sleep(deadline.since(self.now())));
        Ok(())
    }

    /// Releases the held message without counting its delivery, and ends the stream.
    async fn on_revocation(&mut self, error: Error) -> Step {
        // An expired token may still settle its message, and the node itself disconnects a removed login.
        if error == Error::CredentialsExpired {
            self.permit = None;
            return Ok(());
        }

        self.state = StreamState::Finished;
        self.end(self.last.clone(), Some(&error.into())).await
    }

    /// Handles the visibility timeout, whether or not a message is held.
    async fn on_visibility_timeout(&mut self) -> Step {
        self.timer = None;
        self.timed_job = None;

        match std::mem::replace(&mut self.state, StreamState::Finished) {
            StreamState::Active { ids, mut held, sequence } => {
                if let Some(client) = self.timed_client.as_deref() {
                    held.time_out(client);
                    return self.end(ids, Some(&Rejection::VisibilityExpired)).await;
                }

                match held.nack(&[sequence]).await {
                    // Dropping `held` then releases the message unchanged.
                    Ok(outcomes) if outcomes.iter().any(is_rejected) => held.restore(&[sequence]),
                    Ok(_) => {}
                    Err(error) => tracing::debug!(%error, "could not requeue a message after its visibility timeout"),
                }
                self.end(ids, Some(&Rejection::VisibilityExpired)).await
            }
            StreamState::Waiting { ids, began, .. } => {
                self.latencies.gets.observe(self.now().since(began));
                self.end(ids, Some(&Rejection::VisibilityExpired)).await
            }
            StreamState::Idle | StreamState::Finished => {
                self.end(self.last.clone(), Some(&Rejection::VisibilityExpired)).await
            }
        }
    }

    /// Returns the held message if it has the sequence that the client gave.
    fn holding(&mut self, sequence: u64, if_none_held: Rejection) -> Result<&mut Held, Rejection> {
        match &mut self.state {
            StreamState::Active { held, sequence: held_sequence, .. } if *held_sequence == sequence => Ok(held),
            StreamState::Active { .. } => Err(Rejection::AckSequence),
            _ => Err(if_none_held),
        }
    }

    async fn resend(&mut self, ids: RequestRef, to: Destination<'_>) -> Step {
        let StreamState::Active { held, sequence, .. } = &mut self.state else {
            return self.send_error(ids, &Rejection::NothingToSend).await;
        };

        match to.check(held.channel()) {
            Ok(()) => {
                let moved = held.requeue(&[*sequence], to);
                self.settle(ids, moved, Rejection::SendFailed).await
            }
            Err(error @ Error::Postponement(_)) => {
                let outcomes = held.nack_unpostponed(&[*sequence], &error).await;
                if outcomes.is_ok_and(|outcomes| outcomes.iter().any(is_rejected)) {
                    // The end of the stream then releases it.
                    held.restore(&[*sequence]);
                }

                self.state = StreamState::Finished;
                self.end(ids, Some(&error.into())).await
            }
            Err(error) => self.send_error(ids, &send_failure(error)).await,
        }
    }

    async fn replace(&mut self, ids: RequestRef, modified: QueueMessage) -> Step {
        let StreamState::Active { held, sequence, .. } = &mut self.state else {
            return self.send_error(ids, &Rejection::NothingToAck).await;
        };
        let sequence = *sequence;

        let failure =
            self.session.settler().replace(held, sequence, modified.into()).await.result.err().map(send_failure);
        // While the client still holds the message, the stream stays open so that it can try again.
        if let Some(failure) = &failure
            && held.holds(sequence)
        {
            return self.send_error(ids, failure).await;
        }

        self.state = StreamState::Finished;
        self.end(ids, failure.as_ref()).await
    }

    /// Responds to a settlement after its commit and ends the stream. If the state machine rejected the settlement, the
    /// stream continues and the message stays held.
    async fn settle(&mut self, ids: RequestRef, submitted: Submitted, failure: Rejection) -> Step {
        let outcomes = submitted.await;
        let StreamState::Active { held, sequence, .. } = &mut self.state else { return Ok(()) };
        match outcomes {
            Ok(outcomes) if outcomes.iter().any(is_rejected) => {
                held.restore(&[*sequence]);
                self.send_error(ids, &failure).await
            }
            Ok(_) => {
                self.state = StreamState::Finished;
                self.end(ids, None).await
            }
            Err(error) => {
                tracing::debug!(%error, "settlement failed");
                self.state = StreamState::Finished;
                self.end(ids, Some(&failure)).await
            }
        }
    }

    /// Releases the held message after the client disconnected. It keeps its position and counts as delivered, unless
    /// the client rejected it as too large or the node closed the connection.
    async fn abandon(&mut self) {
        if self.session.was_disconnected() || self.was_response_rejected().await {
            self.state = StreamState::Finished;
        }
        if self.session.caller.connection.is_lost() {
            self.keep_lease();
        }

        if let StreamState::Active { mut held, sequence, .. } =
            std::mem::replace(&mut self.state, StreamState::Finished)
        {
            // KubeMQ 2.4 moves the message to the tail.
            let moves_to_tail = self.session.is_strict();
            let submitted = if moves_to_tail { held.nack(&[sequence]) } else { held.abandon(&[sequence]) };

            let returned = async move {
                let outcomes = submitted.await;
                // Dropping `held` releases the message if it was not moved as intended.
                if !moves_to_tail || outcomes.is_ok_and(|outcomes| outcomes.iter().any(is_rejected)) {
                    held.restore(&[sequence]);
                }
            };
            drop(self.session.runtime().tasks.spawn("abandon", OnFailure::Log, returned));
        }
    }

    /// Lets the lease of the held message run on without this stream.
    fn keep_lease(&mut self) {
        if let StreamState::Active { held, .. } = &mut self.state {
            held.keep_leases();
        }
    }

    async fn was_response_rejected(&mut self) -> bool {
        let Some(watch) = self.oversize_watch.take() else { return false };
        watch.was_rejected(&self.session.runtime().clock).await
    }

    fn start_timer(&mut self, visibility: Duration) {
        self.timed_client = None;
        self.timed_job = None;
        self.timer = Some(self.session.runtime().clock.sleep(visibility));
    }

    async fn send_ok(&mut self, ids: RequestRef) -> Step {
        self.sender.send((response(ids), MemoryReservation::default())).await
    }

    async fn send_error(&mut self, ids: RequestRef, rejection: &Rejection) -> Step {
        // A timeout that the client requested does not count as a rejection.
        if !matches!(rejection, Rejection::WaitExpired | Rejection::VisibilityExpired) {
            self.session.count_rejected(Kind::Queue, Side::Receive);
        }
        self.sender.send((error_response(ids, rejection), MemoryReservation::default())).await
    }

    /// Sends the final response.
    async fn end(&mut self, ids: RequestRef, rejection: Option<&Rejection>) -> Step {
        match rejection {
            Some(rejection) => self.send_error(ids, rejection).await?,
            None => self.send_ok(ids).await?,
        }
        Err(Ended::Finished)
    }
}

/// KubeMQ has one error for every failure to send a modified message. Those that it does not know keep their own text.
fn send_failure(error: Error) -> Rejection {
    match error {
        Error::QueueFull
        | Error::KeyFull(_)
        | Error::Quota(_)
        | Error::LargerThanQueue(_)
        | Error::TooManyKeys
        | Error::RuleNeedsUpgrade(_)
        | Error::Unavailable(Unavailable::Document(_))
        | Error::InvalidTag(_)
        | Error::AlreadySettled => error.into(),
        Error::Unconfirmed => Rejection::OutcomeUnknown,
        _ => Rejection::SendFailed,
    }
}

fn is_rejected(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Rejected(_))
}

fn response(ids: RequestRef) -> kubemq::StreamQueueMessagesResponse {
    StreamQueueMessagesResponse { request_id: ids.request_id, stream_request_type_data: ids.kind, ..Default::default() }
}

fn error_response(ids: RequestRef, rejection: &Rejection) -> StreamQueueMessagesResponse {
    StreamQueueMessagesResponse { is_error: true, error: rejection.to_string(), ..response(ids) }
}
