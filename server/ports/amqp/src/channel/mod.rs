//! One channel of a connection.
//!
//! A channel executes its requests in order. Publishes and settlements only start their commits. Every other method
//! first waits for those, so its response implies that all earlier requests have taken effect.

mod consumer;
mod consuming;
mod declarations;
mod deliveries;
mod inbox;
mod publishing;
mod source;
mod transaction;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kubemq_runtime::sync::{Seldom, mpsc};

pub use self::consuming::MAX_CONSUMERS;
use self::consuming::Subscription;
use self::deliveries::{Deliveries, Settlement};
use self::inbox::Requests;
pub(crate) use self::inbox::{Inbox, Request};
use self::transaction::Transaction;
use crate::exception::{Code, Exception};
use crate::protocol::{
    AccessRequestOk, BasicAck, BasicNack, BasicPublish, BasicReject, ChannelClose, ChannelCloseOk, ChannelFlow,
    ChannelFlowOk, ChannelOpenOk, Method,
};
use crate::publishing::Freshness;
use crate::service::Claim;
use crate::shared::{Charge, Connection, Progress};
use crate::topology::Client;

impl Inbox {
    /// Opens a channel. It keeps `alive` until it has ended, and `charge` until it has responded.
    pub(crate) fn open(connection: &Arc<Connection>, number: u16, alive: mpsc::Sender<()>, charge: Charge) -> Self {
        let channel = Channel::new(connection, number);
        let inbox = Self(Arc::clone(&channel.requests));

        let serve = async move {
            channel.connection.output.wait_for_room().await;
            channel.reply(ChannelOpenOk);
            drop(charge);

            channel.serve().await;
            drop(alive);
        };
        connection.group.spawn("amqp-channel", Box::pin(serve));
        inbox
    }
}

/// What a channel does with its publishes.
enum Mode {
    Plain,
    /// It confirms them. This is the number of the last one.
    Confirming(u64),
    Transactional(Transaction),
}

struct Channel {
    connection: Arc<Connection>,
    client: Arc<Client>,
    number: u16,
    mode: Mode,
    /// How many messages it has passed to the publisher.
    published: u64,
    progress: Arc<Progress>,
    deliveries: Arc<Deliveries>,
    /// The prefetch of each later consumer.
    consumer_prefetch: u16,
    subscriptions: BTreeMap<Bytes, Subscription>,
    /// The queue that an empty name stands for.
    last_queue: Option<Bytes>,
    /// The queue behind direct reply-to, and the tag of its consumer.
    reply_queue: Option<(Bytes, Bytes)>,
    /// Whether it has failed, and only waits for the client to close it.
    is_closed: bool,
    requests: Arc<Requests>,
}

impl Channel {
    fn new(connection: &Arc<Connection>, number: u16) -> Self {
        Self {
            connection: Arc::clone(connection),
            client: connection.client(),
            number,
            mode: Mode::Plain,
            published: 0,
            progress: Progress::new(number),
            deliveries: Deliveries::new(connection, number),
            consumer_prefetch: 0,
            subscriptions: BTreeMap::new(),
            last_queue: None,
            reply_queue: None,
            is_closed: false,
            requests: Arc::default(),
        }
    }

    async fn serve(mut self) {
        let deliveries = Arc::clone(&self.deliveries);
        let mut overdue = Seldom::new(deliveries.overdue());
        let mut batch = Vec::new();

        loop {
            let result = tokio::select! {
                biased;
                is_open = self.requests.take(&mut batch) => if is_open { Ok(()) } else { break },
                error = &mut overdue, if !self.is_closed => Err(error),
            };
            if let Err(error) = result {
                Box::pin(self.fail(error)).await;
            }

            self.client = self.connection.client();
            let mut freshness = Freshness::default();
            for (request, charge) in batch.drain(..) {
                if let Err(error) = self.execute(request, charge, &mut freshness).await {
                    Box::pin(self.fail(error)).await;
                }
            }
            self.deliveries.submit_acks();
        }

        Box::pin(self.close()).await;
    }

    async fn execute(&mut self, request: Request, charge: Charge, freshness: &mut Freshness) -> Result<(), Exception> {
        let method = match request {
            Request::Method(Method::ChannelClose(_)) => return Box::pin(self.close_for_client()).await,
            _ if self.is_closed => return Ok(()),
            Request::Invalid(error) => return Err(error),
            Request::Publish(method, message) => {
                let published = self.publish(&method, message, charge, freshness).await;
                return published.map_err(|error| error.in_method(BasicPublish::ID));
            }
            Request::Method(method) => method,
        };

        let id = method.id();
        let rejection = |requeue| if requeue { Settlement::Requeue } else { Settlement::Reject };
        let result = match method {
            Method::BasicAck(BasicAck { delivery_tag, multiple }) => {
                self.settle(delivery_tag, multiple, Settlement::Ack)
            }
            Method::BasicReject(BasicReject { delivery_tag, requeue }) => {
                self.settle(delivery_tag, false, rejection(requeue))
            }
            Method::BasicNack(BasicNack { delivery_tag, multiple, requeue }) => {
                self.settle(delivery_tag, multiple, rejection(requeue))
            }
            method => Box::pin(self.execute_alone(method)).await,
        };
        result.map_err(|error| error.in_method(id))
    }

    /// Executes a method after all earlier requests are committed.
    async fn execute_alone(&mut self, method: Method) -> Result<(), Exception> {
        self.wait_for_commits().await?;
        self.connection.output.wait_for_room().await;

        match method {
            Method::ExchangeDeclare(method) => self.declare_exchange(method).await,
            Method::ExchangeDelete(method) => self.delete_exchange(method).await,
            Method::ExchangeBind(method) => self.bind_exchange(method).await,
            Method::ExchangeUnbind(method) => self.unbind_exchange(method).await,
            Method::QueueDeclare(method) => self.declare_queue(method).await,
            Method::QueueBind(method) => self.bind_queue(method).await,
            Method::QueueUnbind(method) => self.unbind_queue(method).await,
            Method::QueuePurge(method) => self.purge_queue(method).await,
            Method::QueueDelete(method) => self.delete_queue(method).await,
            Method::BasicQos(method) => self.set_prefetch(&method),
            Method::BasicConsume(method) => self.consume(method).await,
            Method::BasicCancel(method) => self.cancel(method).await,
            Method::BasicGet(method) => self.get(method).await,
            Method::BasicRecover(method) => self.recover(method.requeue, true).await,
            Method::BasicRecoverAsync(method) => self.recover(method.requeue, false).await,
            Method::ConfirmSelect(method) => self.select_confirms(method.no_wait),
            Method::TxSelect(_) => self.select_transactions(),
            Method::TxCommit(_) => self.commit().await,
            Method::TxRollback(_) => self.roll_back(),
            Method::ChannelFlow(ChannelFlow { active: true }) => self.respond(ChannelFlowOk { active: true }),
            Method::ChannelFlow(_) => Err(Code::NotImplemented.because("active=false")),
            Method::AccessRequest(_) => self.respond(AccessRequestOk { ticket: 1 }),
            // Some clients answer a cancel notification.
            Method::BasicCancelOk(_) => Ok(()),
            other => Err(Code::CommandInvalid.because(format_args!("unimplemented method {}", other.name()))),
        }
    }

    async fn wait_for_commits(&mut self) -> Result<(), Exception> {
        self.progress.reached(self.published).await;
        self.deliveries.wait_for_commits().await?;

        self.connection.failure().map_or(Ok(()), Err)
    }

    fn reply(&self, method: impl Into<Method>) {
        self.connection.output.send(self.number, method);
    }

    fn respond(&self, method: impl Into<Method>) -> Result<(), Exception> {
        self.respond_unless(false, method)
    }

    #[expect(clippy::unnecessary_wraps, reason = "it is the result of a method")]
    fn respond_unless(&self, no_wait: bool, method: impl Into<Method>) -> Result<(), Exception> {
        if !no_wait {
            self.reply(method);
        }
        Ok(())
    }

    async fn close_for_client(&mut self) -> Result<(), Exception> {
        self.close().await;
        self.connection.failure().map_or_else(|| self.respond(ChannelCloseOk), Err)
    }

    /// Closes the channel or its connection, as the error's code says.
    async fn fail(&mut self, error: Exception) {
        if error.code.closes_connection() {
            self.connection.fail(error);
            return self.close().await;
        }

        // Clients probe for queues with passive declarations.
        let client = &*self.client.name;
        if error.code != Code::NotFound
            && let Some(count) = self.connection.warnings.admit(self.connection.amqp.clock().now(), client)
        {
            tracing::warn!(client, %error, count, "closed a channel of an AMQP client");
        }

        self.close().await;
        self.requests.awaits_close_ok.store(true, Ordering::Relaxed);
        let (class_id, method_id) = error.method;
        self.reply(ChannelClose { reply_code: error.code as u16, reply_text: error.reply_text(), class_id, method_id });
    }

    /// Ends the consumers, returns the unsettled messages, and waits for all commits.
    async fn close(&mut self) {
        if std::mem::replace(&mut self.is_closed, true) {
            return;
        }

        let mut claims = Subscription::stop_all(std::mem::take(&mut self.subscriptions).into_values()).await;
        self.discard_transaction();

        // It is no failure of a message if the broker ends the connection for reasons of its own.
        let is_blameless = self.is_forced_to_close() || self.client.session.was_disconnected();
        self.deliveries.settle_all(if is_blameless { Settlement::Release } else { Settlement::Requeue });

        if let Err(error) = self.deliveries.wait_for_commits().await {
            self.connection.fail(error);
        }

        if self.is_forced_to_close() {
            claims.iter_mut().for_each(Claim::mark_ended_by_broker);
        }
        // Only now may the next single active consumer start, or it would overtake the returned messages.
        Claim::release_all(claims).await;
        self.progress.reached(self.published).await;
    }

    fn is_forced_to_close(&self) -> bool {
        self.connection.failure().is_some_and(|failure| failure.code == Code::ConnectionForced)
    }
}
