//! Encodes a routed message. The queues that store it at once share one route. Each queue that delays it needs a route of
//! its own, because a timer is identified by its body, and then all routes are applied together.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kubemq_broker::limits::{MAX_ATOMIC_PUBLISHES, MAX_ROUTE_TARGETS};
use kubemq_broker::{ChannelId, Operation, PublishOptions, RouteHeader, Target, put_route_header};
use kubemq_formats::codec::QueueRecord;
use kubemq_formats::{Enqueue, Message};
use kubemq_proto::validate::QueueLimits;
use prost::Message as _;

use crate::send::arrival::{PublishPlan, millis};
use crate::send::producer::fan_out::MAX_STAGED_COPY_BYTES;
use crate::{Error, validate};

/// An upper bound of the header of a route, excluding its targets and the name of a queue.
const MAX_HEADER_BYTES: usize = 32;
/// An upper bound of a target, excluding its options.
const MAX_TARGET_BYTES: usize = 21;

/// Returns the stored form of a routed message. Native clients expect a policy, so it gets one without a receive limit.
pub(super) fn record(message: Message) -> QueueRecord {
    let mut record = QueueRecord::from(Enqueue::from(Message { channel: String::new(), ..message }));

    record.policy.get_or_insert_default();
    record
}

/// The operations of a routed message.
pub(super) struct EncodedRoute {
    /// Its routes, after an [`Operation::AllOrNone`] if there are several.
    pub(super) operations: Vec<Bytes>,
    /// The names of the targets of all routes, in order.
    pub(super) queues: Vec<Arc<str>>,
    /// How many of them share the first route. Each of the others has its own.
    pub(super) sharing: usize,
    /// The size of the message.
    pub(super) message_bytes: usize,
    /// Whether it needs memory for keys.
    pub(super) adds_keys: bool,
}

/// How a message arrives in each of its queues: first those that store it at once, by id, and then those that delay it.
pub(super) struct Plans<'a>(Vec<QueuePlan<'a>>);

struct QueuePlan<'a> {
    id: ChannelId,
    name: &'a Arc<str>,
    plan: PublishPlan,
}

impl QueuePlan<'_> {
    fn is_delayed(&self) -> bool {
        !self.plan.delay.is_zero() || self.plan.options.is_some_and(|options| options.due_at.is_some())
    }

    fn target(&self, message_bytes: usize) -> Target {
        let mut options = self.plan.options;

        // A message that never fits must not push out all others, so the queue counts as full for it.
        if let Some(max_bytes) = self.plan.max_bytes.filter(|max| message_bytes as u64 > *max) {
            options.get_or_insert_default().max_bytes = Some(max_bytes);
        }
        Target { queue: self.id, expiration_ms: millis(self.plan.expiration), options: options.map(Box::new) }
    }
}

impl<'a> Plans<'a> {
    pub(super) fn new(
        queues: &'a [(ChannelId, Arc<str>)],
        plan: impl Fn(&str) -> Result<PublishPlan, Error>,
    ) -> Result<Self, Error> {
        let mut plans = Vec::with_capacity(queues.len());
        for (id, name) in queues {
            plans.push(QueuePlan { id: *id, name, plan: plan(name)? });
        }

        plans.sort_unstable_by_key(|queue| queue.id);
        plans.dedup_by_key(|queue| queue.id);
        plans.sort_by_key(QueuePlan::is_delayed);

        if plans.len() > MAX_ROUTE_TARGETS { Err(Error::TooManyQueues(MAX_ROUTE_TARGETS)) } else { Ok(Self(plans)) }
    }

    /// Encodes the routes. `header` says where the message comes from.
    pub(super) fn encode(
        self,
        header: &RouteHeader,
        record: &QueueRecord,
        limits: &QueueLimits,
    ) -> Result<EncodedRoute, Error> {
        let Self(plans) = self;
        let message_bytes = record.encoded_len();
        validate::message_size(message_bytes, limits)?;

        let sharing = plans.partition_point(|queue| !queue.is_delayed());
        let (shared, delayed) = plans.split_at(sharing);
        let count = delayed.len() + usize::from(sharing > 0);
        let max_routes = (MAX_STAGED_COPY_BYTES / message_bytes.max(1)).clamp(1, MAX_ATOMIC_PUBLISHES.into());
        let count =
            u16::try_from(count).ok().filter(|_| count <= max_routes).ok_or(Error::TooManyQueues(max_routes))?;

        let head = (count > 1).then(|| Operation::AllOrNone { count }.to_bytes());
        let routes = std::iter::once(shared).chain(delayed.chunks(1));
        let routes = routes.filter_map(|queues| encode_route(header, queues, record, message_bytes));

        Ok(EncodedRoute {
            operations: head.into_iter().chain(routes).collect(),
            queues: plans.iter().map(|queue| Arc::clone(queue.name)).collect(),
            sharing,
            message_bytes,
            adds_keys: plans.iter().any(|queue| queue.plan.options.is_some_and(|options| options.adds_keys())),
        })
    }
}

/// Returns the route to `queues`, unless there are none.
fn encode_route(
    header: &RouteHeader,
    queues: &[QueuePlan<'_>],
    record: &QueueRecord,
    message_bytes: usize,
) -> Option<Bytes> {
    let first = &queues.first()?.plan;
    let header =
        RouteHeader { delay_ms: millis(first.delay), expiration_ms: millis(first.expiration), ..header.clone() };
    let targets: Vec<Target> = queues.iter().map(|queue| queue.target(message_bytes)).collect();

    let target_bytes =
        |target: &Target| MAX_TARGET_BYTES + target.options.as_ref().map_or(0, |_| PublishOptions::MAX_ENCODED_BYTES);
    let header_bytes = MAX_HEADER_BYTES + header.died_in.as_ref().map_or(0, |queue| queue.len());
    let mut out =
        BytesMut::with_capacity(header_bytes + targets.iter().map(target_bytes).sum::<usize>() + message_bytes);

    put_route_header(&mut out, &header, &targets);
    record.encode_raw(&mut out);
    Some(out.freeze())
}
