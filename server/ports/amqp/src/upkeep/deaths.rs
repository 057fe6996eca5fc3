//! The headers that record where and why a message has died, as RabbitMQ 4 writes them.

use bytes::Bytes;
use kubemq_broker::Cause;
use kubemq_proto::amqp::{Table, Value};

const HISTORY: &str = "x-death";
const REJECTED: &str = "rejected";
const DELIVERY_LIMIT: &str = "delivery_limit";

/// One death of a message.
pub(super) struct Death<'a> {
    pub queue: &'a Bytes,
    pub cause: Cause,
    /// The exchange and the keys with which the message had reached the queue.
    pub exchange: &'a Bytes,
    pub keys: &'a [Bytes],
    pub expiration: Option<Bytes>,
    /// In seconds since the Unix epoch.
    pub time: u64,
}

impl Death<'_> {
    fn reason(&self) -> &'static str {
        match self.cause {
            Cause::Expired => "expired",
            Cause::Overflow => "maxlen",
            Cause::ReceiveLimit | Cause::OverLimit => DELIVERY_LIMIT,
            Cause::Rejected | Cause::Binding => REJECTED,
        }
    }

    /// Adds it to the headers. Unless it `continues` the broker's own history, what a client has copied there is replaced.
    pub(super) fn record(self, headers: &mut Table, continues: bool) {
        let mut history = match headers.remove(HISTORY) {
            Some(Value::Array(history)) if continues => history,
            _ => Vec::new(),
        };

        let queue = Value::Text(self.queue.clone());
        let reason = Value::from(self.reason());
        let first = history.is_empty().then_some("x-first-death");
        for prefix in first.into_iter().chain(["x-last-death"]) {
            headers.insert(&format!("{prefix}-reason"), reason.clone());
            headers.insert(&format!("{prefix}-queue"), queue.clone());
            headers.insert(&format!("{prefix}-exchange"), Value::Text(self.exchange.clone()));
        }

        // A repeated death only counts up, so a message can die any number of times.
        let is_same = |entry: &Value| field(entry, "queue") == Some(&queue) && field(entry, "reason") == Some(&reason);
        let mut entry = match history.iter().position(is_same).map(|index| history.remove(index)) {
            Some(Value::Table(entry)) => entry,
            _ => self.new_entry(),
        };
        entry.insert("count", entry.get("count").and_then(Value::as_integer).unwrap_or(0).saturating_add(1));

        history.insert(0, entry.into());
        headers.insert(HISTORY, Value::Array(history));
    }

    fn new_entry(self) -> Table {
        let mut entry = Table::default();
        entry.insert("reason", self.reason());
        entry.insert("queue", Value::Text(self.queue.clone()));
        entry.insert("time", Value::Timestamp(self.time));
        entry.insert("exchange", Value::Text(self.exchange.clone()));
        entry.insert("routing-keys", Value::Array(self.keys.iter().cloned().map(Value::Text).collect()));

        if let Some(expiration) = self.expiration {
            entry.insert("original-expiration", Value::Text(expiration));
        }
        entry
    }
}

/// Returns whether a message would come back to a queue without a client having rejected it since. It would then circle
/// forever.
pub(super) fn is_cycle(headers: &Table, queue: &Bytes) -> bool {
    let Some(Value::Array(history)) = headers.get(HISTORY) else { return false };
    let is_rejection = |entry: &Value| field(entry, "reason").and_then(Value::as_str) == Some(REJECTED);

    let mut since_rejection = history.iter().take_while(|entry| !is_rejection(entry));
    since_rejection.any(|entry| matches!(field(entry, "queue"), Some(Value::Text(name)) if name == queue))
}

/// Returns whether a message has died of too many deliveries in any queue.
pub(super) fn has_reached_limit(headers: &Table) -> bool {
    let Some(Value::Array(history)) = headers.get(HISTORY) else { return false };

    history.iter().any(|entry| field(entry, "reason").and_then(Value::as_str) == Some(DELIVERY_LIMIT))
}

fn field<'a>(entry: &'a Value, name: &str) -> Option<&'a Value> {
    if let Value::Table(entry) = entry { entry.get(name) } else { None }
}
