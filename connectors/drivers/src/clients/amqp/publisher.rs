//! Sends messages over one connection, with a link for each address.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use fe2o3_amqp::link::SendError;
use fe2o3_amqp::session::SessionHandle;
use fe2o3_amqp::types::definitions::SenderSettleMode;
use fe2o3_amqp::types::messaging::{Body, Target};
use fe2o3_amqp::types::primitives::{Array, Symbol, Value};
use fe2o3_amqp::{Sendable, Sender};
use futures_util::FutureExt as _;
use kubemq_connectors::Failure;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

use super::connection::{Connection, while_open};
use super::{Endpoint, errors};
use crate::chosen_by::ChosenBy;
use crate::cloud;

/// How many links stay attached. The one that was unused for longest makes room for a new one.
const MAX_LINKS: usize = 64;
/// After a timeout, how long the server has to show that only one link is stuck, such as that to a full queue.
const PING_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Publisher {
    endpoint: Endpoint,
    capabilities: Option<Array<Symbol>>,
    chosen_by: ChosenBy,
    timeout: Duration,
    links: Mutex<Option<Arc<Links>>>,
}

/// A connection and its links by address, the most recently used last.
struct Links {
    connection: Connection,
    slots: parking_lot::Mutex<VecDeque<(String, Slot)>>,
}

/// A link is taken out of its slot while it sends. An interruption then drops it with its partial message.
type Slot = Arc<Mutex<Option<Link>>>;

struct Link {
    sender: Sender,
    _session: SessionHandle<()>,
}

impl Links {
    fn slot(&self, address: &str) -> Slot {
        let mut slots = self.slots.lock();
        let found = slots.iter().position(|(other, _)| other == address).and_then(|index| slots.remove(index));
        let (address, slot) = found.unwrap_or_else(|| (address.to_owned(), Slot::default()));
        if slots.len() == MAX_LINKS {
            slots.pop_front();
        }
        slots.push_back((address, Arc::clone(&slot)));
        slot
    }
}

fn timed_out<E>(_: E) -> Failure {
    Failure::unavailable("the server did not confirm in time; it is down, or the destination is full")
}

impl Publisher {
    /// Creates a publisher, which connects on first use.
    pub(crate) fn new(
        endpoint: Endpoint,
        capabilities: Option<Array<Symbol>>,
        chosen_by: ChosenBy,
        timeout: Duration,
    ) -> Self {
        Self { endpoint, capabilities, chosen_by, timeout, links: Mutex::default() }
    }

    async fn links(&self) -> Result<Arc<Links>, Failure> {
        let mut current = self.links.lock().await;
        if let Some(links) = current.as_ref().filter(|links| links.connection.is_open()) {
            return Ok(Arc::clone(links));
        }
        let connection = Connection::open(&self.endpoint).await?;
        Ok(Arc::clone(current.insert(Arc::new(Links { connection, slots: Default::default() }))))
    }

    async fn attach(&self, connection: &Connection, address: &str) -> Result<Link, Failure> {
        let mut session = connection.session().await?;
        let capabilities = self.capabilities.clone();
        let builder = Sender::builder()
            .name(format!("{}-{}", connection.id, &cloud::random_id()?[..16]))
            .target(Target { address: Some(address.to_owned()), capabilities, ..Target::default() })
            .sender_settle_mode(SenderSettleMode::Unsettled);
        let sender = builder.attach(&mut session).boxed().await.map_err(|error| {
            errors::sender_attach(&error, self.chosen_by).with_context(format_args!("cannot send to `{address}`"))
        })?;
        Ok(Link { sender, _session: session })
    }

    /// Sends a message, and returns once the server has accepted it.
    pub(crate) async fn send(&self, address: &str, message: &Sendable<Body<Value>>) -> Result<(), Failure> {
        let deadline = Instant::now() + self.timeout;
        let links = timeout_at(deadline, self.links().boxed()).await.map_err(timed_out)??;
        let sending = while_open(&links.connection.closed, self.transfer(&links, address, message).boxed());

        match timeout_at(deadline, sending).await {
            Ok(result) => result,
            Err(elapsed) => links.connection.ping(PING_TIMEOUT.min(self.timeout)).await.and(Err(timed_out(elapsed))),
        }
    }

    async fn transfer(&self, links: &Links, address: &str, message: &Sendable<Body<Value>>) -> Result<(), Failure> {
        let slot = links.slot(address);
        let mut guard = slot.lock().await;
        let confirmation = loop {
            let (mut link, is_new) = match guard.take() {
                Some(link) => (link, false),
                None => (self.attach(&links.connection, address).await?, true),
            };
            match link.sender.send_batchable_ref(message).await {
                // Nothing was sent. Azure closes a link that has been idle for ten minutes.
                Err(SendError::LinkStateError(_)) if !is_new => {}
                Err(error @ SendError::LinkStateError(_)) => break Err(error),
                sent => {
                    *guard = Some(link);
                    break sent;
                }
            }
        };
        drop(guard);
        let failure = |error: SendError| errors::send(&error, self.chosen_by);
        errors::outcome(confirmation.map_err(failure)?.await.map_err(failure)?, self.chosen_by)
    }

    /// Checks the connection, and that the binding's only address, if it has one, takes messages.
    pub(crate) async fn probe(&self, address: Option<&str>) -> Result<(), Failure> {
        let deadline = Instant::now() + self.timeout;
        let links = timeout_at(deadline, self.links().boxed()).await.map_err(timed_out)??;
        links.connection.ping(self.timeout).await?;
        let Some(address) = address else { return Ok(()) };
        let attaching = async {
            let slot = links.slot(address);
            let mut guard = slot.lock().await;
            if guard.is_none() {
                *guard = Some(self.attach(&links.connection, address).await?);
            }
            Ok(())
        };
        timeout_at(deadline, attaching.boxed()).await.map_err(timed_out)?
    }

    pub(crate) async fn close(&self) {
        let links = self.links.lock().await.take();
        if let Some(links) = links {
            links.connection.close().await;
        }
    }
}
