//! Renews the locks of Service Bus messages. A lock runs from the delivery on, so those of prefetched messages are
//! renewed too. Otherwise they would expire during an outage of the target, which ends in dead letters.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use fe2o3_amqp::link::delivery::DeliveryInfo;
use fe2o3_amqp::types::primitives::{Array, OrderedMap, Uuid, Value};
use kubemq_connectors::Failure;
use parking_lot::Mutex;
use reqsign::time::Timestamp;
use tokio::time::Instant;

use super::connection::Connection;
use super::management::Management;
use super::message::{self, AmqpMessage};

/// The bounds for the time between two renewals, which is otherwise a third of the lock's duration. They also limit the
/// effect of a wrong clock.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// How often to check for locks that are due.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The status for a lock that has already expired.
const LOCK_LOST: i64 = 410;

/// The locks of one link's messages, by token.
#[derive(Default)]
pub(super) struct Locks(Mutex<BTreeMap<Uuid, Lock>>);

struct Lock {
    interval: Duration,
    due_at: Instant,
}

/// Returns a delivery's lock token. Its tag holds it in the byte order of a .NET GUID.
pub(super) fn token(delivery: &DeliveryInfo) -> Option<Uuid> {
    let mut bytes = <[u8; 16]>::try_from(&delivery.delivery_tag()[..]).ok()?;
    for field in [0..4, 4..6, 6..8] {
        bytes[field].reverse();
    }
    Some(bytes.into())
}

impl Locks {
    /// Begins to renew a message's lock, if it has one.
    pub(super) fn insert(&self, delivery: &DeliveryInfo, message: &AmqpMessage) {
        let Some(Value::Timestamp(end)) = message::annotation(message, "x-opt-locked-until") else { return };
        let seconds = u64::try_from(end.milliseconds() / 1000 - Timestamp::now().as_second()).unwrap_or(0);
        let interval = (Duration::from_secs(seconds) / 3).clamp(MIN_RENEWAL_INTERVAL, MAX_RENEWAL_INTERVAL);
        let lock = Lock { interval, due_at: Instant::now() + interval };
        self.0.lock().extend(token(delivery).map(|token| (token, lock)));
    }

    pub(super) fn remove(&self, delivery: &DeliveryInfo) {
        if let Some(token) = token(delivery) {
            self.0.lock().remove(&token);
        }
    }

    /// Returns the locks that are due, and schedules their next renewal.
    fn take_due(&self) -> Vec<Uuid> {
        let now = Instant::now();
        let mut due = Vec::new();
        for (token, lock) in self.0.lock().iter_mut().filter(|(_, lock)| lock.due_at <= now) {
            lock.due_at = now + lock.interval;
            due.push(token.clone());
        }
        due
    }

    /// Renews the locks of the link with this name and address.
    pub(super) async fn keep(&self, connection: &Connection, address: &str, link: &str) -> Infallible {
        let mut management = None;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let due = self.take_due();
            if due.is_empty() {
                // The server closes idle links.
                management = management.filter(|_| !self.0.lock().is_empty());
                continue;
            }
            let renewing = async {
                let mut node = match management.take() {
                    Some(node) => node,
                    None => Management::attach(connection, &format!("{address}/$management")).await?,
                };
                self.renew(&mut node, link, &due).await.map(|()| node)
            };
            match renewing.await {
                Ok(node) => management = Some(node),
                Err(error) => tracing::warn!(
                    address,
                    %error,
                    "cannot renew the locks of messages in flight; they may be delivered twice"
                ),
            }
        }
    }

    /// One expired lock fails the whole request, which is then halved.
    async fn renew(&self, node: &mut Management, link: &str, due: &[Uuid]) -> Result<(), Failure> {
        let mut groups = vec![due];
        while let Some(tokens) = groups.pop() {
            let list = Value::Array(tokens.iter().cloned().map(Value::Uuid).collect::<Array<_>>());
            let body = Value::Map(OrderedMap::from_iter([(Value::from("lock-tokens"), list)]));
            let properties = [("operation", "com.microsoft:renew-lock"), ("associated-link-name", link)];
            let reply = node.request(&properties, body).await?;
            match (reply.status, tokens) {
                (LOCK_LOST, [token]) => {
                    // A message that was settled meanwhile has no lock either.
                    if self.0.lock().remove(token).is_some() {
                        tracing::warn!("the lock of a Service Bus message has expired; it will be delivered again");
                    }
                }
                (LOCK_LOST, _) => groups.extend(tokens.chunks(tokens.len().div_ceil(2))),
                _ => drop(reply.into_body()?),
            }
        }
        Ok(())
    }
}
