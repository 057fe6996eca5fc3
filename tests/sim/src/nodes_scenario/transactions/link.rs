//! A producer's connection to any node. A request may get stuck in it: the producer then abandons the connection and
//! repeats the request on another one, and the first copy arrives later.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_port_kafka::types::KafkaResult;
use kubemq_port_kafka::{KafkaConnection, KafkaSession};

use super::super::clients::CLIENT;
use super::super::kafka::is_retriable;
use super::{Actor, CALL_TIMEOUT};

/// The longest that a request is stuck, in milliseconds.
pub(super) const MAX_DELAY_MILLIS: u64 = 2_000;

/// A request that can be sent any number of times.
pub(super) struct Request<T>(Arc<dyn Fn(KafkaSession) -> BoxFuture<'static, KafkaResult<T>> + Send + Sync>);

impl<T> Request<T> {
    pub(super) fn new<A, F>(arguments: A, call: impl Fn(KafkaSession, A) -> F + Send + Sync + 'static) -> Self
    where
        A: Clone + Send + Sync + 'static,
        F: Future<Output = KafkaResult<T>> + Send + 'static,
    {
        Self(Arc::new(move |kafka| Box::pin(call(kafka, arguments.clone()))))
    }
}

/// The response that ended the retries.
pub(super) struct Reply<T> {
    pub(super) result: KafkaResult<T>,
    /// Whether there were earlier attempts, whose outcome is unknown.
    pub(super) is_retry: bool,
}

#[derive(Clone)]
struct Connection {
    node: usize,
    incarnation: u64,
    state: KafkaConnection,
}

pub(super) struct Link {
    actor: Actor,
    connection: Option<Connection>,
}

impl Link {
    pub(super) fn new(actor: &Actor) -> Self {
        Self { actor: actor.clone(), connection: None }
    }

    /// Repeats a request until it has a response that a client would not retry.
    pub(super) async fn send<T: Send + 'static>(&mut self, request: &Request<T>) -> Reply<T> {
        let mut is_retry = false;

        loop {
            if self.actor.one_in(12) {
                self.send_and_abandon(request).await;
            } else if let Some(result) = self.attempt(request).await {
                return Reply { result, is_retry };
            }

            is_retry = true;
            self.actor.client.sleep_up_to(20).await;
        }
    }

    /// Sends a request once, and closes the connection without a response.
    pub(super) async fn send_and_abandon<T: Send + 'static>(&mut self, request: &Request<T>) {
        let connection = self.take_connection().await;
        if self.actor.one_in(3) {
            let timeout = Duration::from_micros(self.actor.client.rng.below(5_000));
            connection.deliver(&self.actor, request, timeout).await;
            return;
        }

        let actor = self.actor.clone();
        let request = Request(Arc::clone(&request.0));
        let arrive = async move {
            actor.client.sleep_up_to([30, 300, MAX_DELAY_MILLIS][actor.client.below(3)]).await;

            actor.model.lock().stats.delayed += 1;
            connection.deliver(&actor, &request, CALL_TIMEOUT).await;
        };

        let cluster = self.actor.cluster();
        cluster.world().spawn(cluster.harness(), "delayed request", Box::pin(arrive));
    }

    async fn attempt<T: Send + 'static>(&mut self, request: &Request<T>) -> Option<KafkaResult<T>> {
        let connection = self.take_connection().await;
        let result = connection.deliver(&self.actor, request, CALL_TIMEOUT).await?;

        // After an error, a client looks for the coordinator again, and may find it at the same node.
        let must_retry = result.as_ref().is_err_and(is_retriable);
        if !self.actor.one_in(if must_retry { 2 } else { 30 }) {
            self.connection = Some(connection);
        }
        (!must_retry).then_some(result)
    }

    async fn take_connection(&mut self) -> Connection {
        match self.connection.take() {
            Some(connection) => connection,
            None => Connection::open(&self.actor).await,
        }
    }
}

impl Connection {
    async fn open(actor: &Actor) -> Self {
        loop {
            let node = actor.client.node();
            let incarnation = actor.cluster().incarnation(node).map(|it| it.number);
            let handshake = actor.cluster().call(node, CALL_TIMEOUT, |_| async { KafkaConnection::default() });

            match handshake.await.zip(incarnation) {
                Some((state, incarnation)) => return Self { node, incarnation, state },
                None => actor.client.sleep_up_to(50).await,
            }
        }
    }

    /// Returns `None` if there was no response. A connection ends with its node's process.
    async fn deliver<T: Send + 'static>(
        &self,
        actor: &Actor,
        request: &Request<T>,
        timeout: Duration,
    ) -> Option<KafkaResult<T>> {
        actor.cluster().incarnation(self.node).filter(|it| it.number == self.incarnation)?;

        let handling = actor.cluster().call(self.node, timeout, |running| {
            request.0(running.kafka_session(CLIENT).on_connection(self.state.clone()))
        });
        handling.await
    }
}
