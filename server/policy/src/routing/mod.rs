//! KubeMQ's smart routing: a channel name such as `a;events:b;route:c` stands for several destinations.
//!
//! Segments are separated by `;`. The prefix `events:`, `events_store:` or `queues:` gives a segment's kind, and without
//! one it has the sender's. `route:NAME` adds the destinations that the [`RouteTable`] has for that name.

mod table;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use kubemq_broker::Kind;
use kubemq_broker::limits::MAX_ATOMIC_PUBLISHES;
use kubemq_proto::validate::MAX_SUBJECT_BYTES;
use parking_lot::RwLock;

pub use self::table::{RouteTable, TableError};

/// The max number of destinations of one message, and of segments in its route.
pub const MAX_DESTINATIONS: usize = MAX_ATOMIC_PUBLISHES as usize;
/// The max size of the copies that a route adds to one message.
pub const MAX_COPY_BYTES: usize = 64 << 20;

/// The tag that every copy of a routed message has, with the value `true`.
pub const ROUTED_TAG: &str = "X-KUBEMQ-ROUTED";

/// A channel that gets a copy of a routed message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The kind of the channel.
    pub kind: Kind,
    /// Its name, which has not been validated.
    pub channel: String,
}

/// Why a routed message was rejected as a whole.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RouteError {
    /// No destination is of the sender's own kind. The text is KubeMQ's.
    #[error("no valid {} channel destination was found in routes", pattern_name(*.0))]
    NoOwnDestination(Kind),
    /// The route is too long, or has too many segments or destinations.
    #[error("a route may have at most {MAX_DESTINATIONS} destinations and {MAX_SUBJECT_BYTES} bytes")]
    TooLong,
    /// An entry of the table uses a segment that the looked-up name does not have.
    #[error("the routing table uses {{{0}}} for this route, but its name has fewer segments")]
    MissingSegment(usize),
    /// The table could not be loaded yet.
    #[error("the routing table has not been loaded yet; retry later")]
    NoTable,
    /// The copies of the message are too large together.
    #[error("the additional copies of a routed message may have at most {} MiB together", MAX_COPY_BYTES >> 20)]
    TooLarge,
    /// The node has no memory left for the copies that wait to be submitted.
    #[error("too many routed messages are waiting to be stored; send smaller batches, or retry later")]
    Overloaded,
}

fn pattern_name(kind: Kind) -> &'static str {
    if kind == Kind::Queue { "queue message" } else { kind.name() }
}

/// Whether a node routes, and its table. The default is off. Clones share the table.
#[derive(Clone, Debug, Default)]
pub struct Routing(Option<Arc<RwLock<Option<Arc<RouteTable>>>>>);

/// One segment of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Segment<'a> {
    /// A channel, with the kind that its prefix names.
    Channel(Option<Kind>, &'a str),
    /// A name to look up in the table.
    Lookup(&'a str),
}

impl Routing {
    /// Returns routing that is on. While it has no table, routes that need one are rejected.
    #[must_use]
    pub fn enabled(table: Option<RouteTable>) -> Self {
        Self(Some(Arc::new(RwLock::new(table.map(Arc::new)))))
    }

    /// Replaces the table. Does nothing if routing is off.
    pub fn replace(&self, table: RouteTable) {
        if let Some(shared) = &self.0 {
            *shared.write() = Some(Arc::new(table));
        }
    }

    /// Returns whether routing is on.
    #[inline]
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Returns whether `channel` is to be expanded.
    #[inline]
    #[must_use]
    pub fn is_route(&self, channel: &str) -> bool {
        self.is_enabled() && channel.contains([';', ':'])
    }

    /// Returns the distinct destinations of a message of the kind `own`. The first is the primary one, whose result the
    /// sender gets: the first without a prefix, or else the first of that kind.
    ///
    /// # Errors
    ///
    /// If there is no primary destination, the route exceeds a limit, or a lookup fails.
    pub fn expand(&self, own: Kind, route: &str) -> Result<Vec<Target>, RouteError> {
        if route.len() > MAX_SUBJECT_BYTES || segments(route).count() > MAX_DESTINATIONS {
            return Err(RouteError::TooLong);
        }
        let mut targets = Vec::<Target>::new();
        let mut unprefixed = None::<usize>;
        let mut add = |kind: Option<Kind>, channel: String| {
            let target = Target { kind: kind.unwrap_or(own), channel };
            let index = targets.iter().position(|known| *known == target).unwrap_or(targets.len());
            if index == targets.len() {
                targets.push(target);
            }
            unprefixed = unprefixed.or(kind.is_none().then_some(index));
            if targets.len() > MAX_DESTINATIONS { Err(RouteError::TooLong) } else { Ok(()) }
        };
        for segment in segments(route) {
            match segment {
                Segment::Channel(kind, channel) => add(kind, channel.to_owned())?,
                Segment::Lookup(name) => {
                    let table = self.0.as_ref().and_then(|shared| shared.read().clone());
                    table.ok_or(RouteError::NoTable)?.look_up(name, &mut add)?;
                }
            }
        }
        let primary = unprefixed.or_else(|| targets.iter().position(|target| target.kind == own));
        let primary = targets.remove(primary.ok_or(RouteError::NoOwnDestination(own))?);
        targets.insert(0, primary);
        Ok(targets)
    }
}

/// Returns the segments of a route that are not empty.
fn segments(route: &str) -> impl Iterator<Item = Segment<'_>> {
    let segments = route.split(';').map(|text| {
        let (prefix, name) = text.split_once(':').unwrap_or_default();
        match prefix.trim() {
            "events" => Segment::Channel(Some(Kind::Events), name.trim()),
            "events_store" => Segment::Channel(Some(Kind::EventsStore), name.trim()),
            "queues" => Segment::Channel(Some(Kind::Queue), name.trim()),
            // KubeMQ's server reads the first spelling, and its documentation and tools write the second.
            "route" | "routes" => Segment::Lookup(name.trim()),
            _ => Segment::Channel(None, text.trim()),
        }
    });
    segments.filter(|segment| !matches!(segment, Segment::Channel(_, "") | Segment::Lookup("")))
}
