//! From an exchange and a routing key to queues. Routing reads only this node's copy of the state, and keeps nothing.

mod matching;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{Channel, ChannelId, Kind, State};
use kubemq_proto::amqp::{Table, Value};

use crate::documents::{ExchangeSummary, PREDECLARED, Unreadable};
use crate::exception::{Code, Exception};
use crate::names::VirtualHost;

/// The header with further routing keys.
const CC: &str = "CC";
/// The same, but consumers do not see it.
pub(crate) const BCC: &str = "BCC";
/// The max number of keys in each of those headers.
const MAX_FURTHER_KEYS: usize = 1_000;
/// The longest delay in a delayed-message exchange, in milliseconds.
const MAX_DELAY_MILLIS: i64 = u32::MAX as i64;

/// What a message is routed by.
#[derive(Clone, Copy)]
pub(crate) struct Selector<'a> {
    pub host: &'a VirtualHost,
    pub exchange: &'a [u8],
    pub keys: &'a [Bytes],
    pub headers: Option<&'a Table>,
}

/// Where a message goes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Route {
    /// In the order of their ids, each once.
    pub queues: Vec<(ChannelId, Arc<str>)>,
    pub delay: Duration,
    /// Whether clients may not publish to the exchange.
    pub is_internal: bool,
}

/// Returns a routing key, and those in the headers `CC` and `BCC`.
pub(crate) fn keys(routing_key: &Bytes, headers: Option<&Table>) -> Result<Vec<Bytes>, Exception> {
    let mut keys = vec![routing_key.clone()];

    for name in [CC, BCC] {
        let further = match headers.and_then(|headers| headers.get(name)) {
            None => continue,
            Some(Value::Array(further)) if further.len() <= MAX_FURTHER_KEYS => further,
            Some(_) => {
                let remedy = format!("the header {name} must be an array of at most {MAX_FURTHER_KEYS} routing keys");
                return Err(Code::PreconditionFailed.because(format_args!("invalid message: {remedy}")));
            }
        };

        keys.extend(further.iter().filter_map(|key| match key {
            Value::Text(key) if key.len() <= u8::MAX.into() => Some(key.clone()),
            _ => None,
        }));
    }
    Ok(keys)
}

/// Routes a message. Returns `None` if its exchange does not exist.
pub(crate) fn route(state: &State, selector: Selector<'_>) -> Result<Option<Route>, Unreadable> {
    let mut walk = Walk { state, selector, route: Route::default(), exchanges: Vec::new() };
    if !walk.add_named(selector.exchange)? {
        return Ok(None);
    }
    walk.route.is_internal = walk.exchanges.first().is_some_and(|(_, summary)| summary.internal);

    let mut next = 0;
    while let Some((exchange, summary)) = walk.exchanges.get(next).cloned() {
        walk.visit(exchange, &summary)?;
        next += 1;
    }

    let mut route = walk.route;
    route.queues.sort_unstable_by_key(|(id, _)| *id);
    route.queues.dedup_by_key(|(id, _)| *id);
    Ok(Some(route))
}

/// One message's way through the exchanges.
struct Walk<'a> {
    state: &'a State,
    selector: Selector<'a>,
    route: Route,
    /// The exchanges that it has reached, each once.
    exchanges: Vec<(&'a Channel, ExchangeSummary)>,
}

impl<'a> Walk<'a> {
    /// Adds the exchange with this name. Returns whether it exists.
    fn add_named(&mut self, name: &[u8]) -> Result<bool, Unreadable> {
        let Selector { host, keys, .. } = self.selector;
        let state = self.state;

        if name.is_empty() {
            for queue in keys.iter().filter_map(|key| state.channel(Kind::Queue, &host.channel(key))) {
                self.add(queue)?;
            }
            return Ok(true);
        }

        match state.channel(Kind::Exchange, &host.channel(name)) {
            Some(exchange) => self.add(exchange),
            None => Ok(PREDECLARED.iter().any(|(known, _)| *known == name)),
        }
    }

    /// Adds a queue or an exchange. Returns whether it can take messages.
    fn add(&mut self, channel: &'a Channel) -> Result<bool, Unreadable> {
        if channel.kind() == Kind::Queue {
            self.route.queues.push((channel.id(), Arc::clone(channel.name())));
        } else if self.exchanges.iter().all(|(known, _)| known.id() != channel.id()) {
            let Some(summary) = ExchangeSummary::of(channel)? else { return Ok(false) };
            self.exchanges.push((channel, summary));
        }
        Ok(true)
    }

    fn visit(&mut self, exchange: &Channel, summary: &ExchangeSummary) -> Result<(), Unreadable> {
        let Selector { keys, headers, .. } = self.selector;
        if summary.is_delayed {
            self.route.delay = delay(headers);
        }

        let mut has_match = false;
        for id in matching::destinations(exchange, summary.kind, keys, headers)? {
            if let Some(destination) = self.state.channel_by_id(id) {
                has_match |= self.add(destination)?;
            }
        }

        if let Some(alternate) = summary.alternate.as_ref().filter(|_| !has_match) {
            self.add_named(alternate)?;
        }
        Ok(())
    }
}

/// Reads the header `x-delay`. As in RabbitMQ's plugin, a message without a valid one is not delayed.
fn delay(headers: Option<&Table>) -> Duration {
    let value = headers.and_then(|headers| headers.get("x-delay"));
    let millis = value.and_then(|value| value.as_integer().or_else(|| value.as_str()?.parse().ok()));

    Duration::from_millis(millis.unwrap_or(0).clamp(0, MAX_DELAY_MILLIS).unsigned_abs())
}

#[cfg(test)]
mod tests;
