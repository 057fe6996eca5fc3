//! Stores the first routed messages of a list with one commit.
//!
//! A full queue is skipped and holds up no other. Only a quota or a full disk rejects a route, and an
//! [`Operation::InOrder`] then rejects the later ones too, so that none overtakes it.

use bytes::Bytes;
use kubemq_broker::{Feature, Kind, Operation, Outcome};
use kubemq_raft::batch::exceeds_limits;
use kubemq_status::traffic::{PendingSends, Side};

use super::{PreparedRoute, named_channel};
use crate::Error;
use crate::client_limits::{Sent, UncountedSends};
use crate::notices::Rejected;
use crate::send::Sender;
use crate::send::producer::without_outcome;

/// What became of a routed message. Queues that no longer exist are in neither count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RouteReceipt {
    /// The number of queues that have the message, or a duplicate of it.
    pub stored: u32,
    /// The number of queues that were at a bound.
    pub full: u32,
}

/// The stored messages of one commit, for the traffic counters.
#[derive(Default)]
struct StoredSends {
    exchanges: PendingSends,
    queues: PendingSends,
}

impl Sender<'_> {
    /// Waits for the client's rates and for a leader, and stores the first of these messages, in order and once. Returns
    /// their results, of which only the last can be an error. The first message always gets one.
    ///
    /// The messages without a result are not stored, unless that error is [`Error::Unconfirmed`]: then any prefix may be.
    /// After [`Error::NoSpace`], [`Error::IndexFull`], [`Error::TooManyKeys`] or [`Error::Quota`], the caller may pass the
    /// rejected message again.
    pub async fn store_routes(self, routes: &[PreparedRoute]) -> Vec<Result<RouteReceipt, Error>> {
        let Some(first) = routes.first() else { return Vec::new() };
        if let Some(error) = self.obstacle(first) {
            return vec![self.finish(first, Err(error))];
        }

        let routes = &routes[..self.batch_length(routes, &first.client)];
        let outcomes = match self.commit_routes(routes).await {
            Ok(outcomes) => outcomes,
            Err(error) => return vec![self.finish(first, Err(error))],
        };

        let mut results = Vec::with_capacity(routes.len());
        let mut sends = StoredSends::default();
        let mut rest = &outcomes[..];
        for route in routes {
            let own = rest.split_off(..route.encoded.operations.len()).ok_or(Error::Unconfirmed);
            let result = own.and_then(|own| self.receipt(route, own, &mut sends));

            results.push(self.finish(route, result));
            if results.last().is_some_and(Result::is_err) {
                break;
            }
        }

        let now = self.sending.runtime.clock.wall();
        sends.exchanges.count_all(now);
        sends.queues.count_all(now);
        results
    }

    /// Returns why this node cannot store a message now.
    fn obstacle(self, route: &PreparedRoute) -> Option<Error> {
        let arrivals = &self.sending.arrivals;
        if route.encoded.operations.is_empty() {
            return None;
        }

        arrivals
            .no_space_error()
            .or_else(|| route.encoded.adds_keys.then(|| arrivals.check_key_memory().err()).flatten())
    }

    /// Returns how many of the messages go into the next commit: at least one.
    fn batch_length(self, routes: &[PreparedRoute], client: &str) -> usize {
        let limits = self.session.client_limits(client);
        let has_space = self.sending.arrivals.no_space_error().is_none();
        let has_key_memory = self.sending.arrivals.check_key_memory().is_ok();
        // The first operation keeps the others in order.
        let mut operations = 1;
        let mut sent = Sent::default();

        let fitting = routes.iter().take_while(|route| {
            operations += route.encoded.operations.len();
            sent.messages += 1;
            sent.bytes += route.bytes();

            let is_storable =
                route.encoded.operations.is_empty() || has_space && (has_key_memory || !route.encoded.adds_keys);
            is_storable && !exceeds_limits(operations, sent.bytes) && sent.fits_batch(&limits)
        });
        fitting.count().max(1)
    }

    /// Submits the operations of the messages as one batch, and returns their outcomes.
    async fn commit_routes(self, routes: &[PreparedRoute]) -> Result<Vec<Outcome>, Error> {
        let sending = self.sending;
        let mut uncounted = UncountedSends::default();
        for route in routes {
            uncounted.add(self.session, &route.client, route.encoded.message_bytes);
        }
        uncounted.pace(self.session).await?;

        let count: usize = routes.iter().map(|route| route.encoded.operations.len()).sum();
        if count == 0 {
            return Ok(Vec::new());
        }

        sending.outbox.wait_for_capacity().await;
        // Wait for a leader before submitting, so that a caller that cancels meanwhile has sent nothing.
        sending.leadership.available_for_sends().await.map_err(|error| without_outcome(sending, Some(&error)))?;
        if !self.session.gateway.state().supports(Feature::Topology) {
            return Err(Error::NeedsUpgrade);
        }

        let head = (routes.len() > 1)
            .then(|| Operation::InOrder { count: u16::try_from(count).unwrap_or(u16::MAX) }.to_bytes());
        let heads = usize::from(head.is_some());
        let mut operations: Vec<Bytes> = Vec::with_capacity(heads + count);
        operations.extend(head);
        operations.extend(routes.iter().flat_map(|route| &route.encoded.operations).cloned());

        let submitted = sending.proposer.submit_together(operations);
        let mut outcomes = submitted.await.map_err(|error| without_outcome(sending, Some(&error)))?;
        outcomes.drain(..heads.min(outcomes.len()));
        Ok(outcomes)
    }

    /// Returns the result of a message, given the outcomes of its operations, and adds it to `sends` where it was stored.
    fn receipt(
        self,
        route: &PreparedRoute,
        outcomes: &[Outcome],
        sends: &mut StoredSends,
    ) -> Result<RouteReceipt, Error> {
        if let Some(error) = Error::first_of(outcomes) {
            return Err(error);
        }

        let traffic = &self.sending.traffic;
        let bytes = route.encoded.message_bytes;
        if let Some(exchange) = &route.via {
            sends.exchanges.add(traffic, Kind::Exchange, exchange, &route.client, bytes);
        }

        let (shared, delayed) = route.encoded.queues.split_at(route.encoded.sharing);
        let mut targets = std::iter::once(shared).filter(|queues| !queues.is_empty()).chain(delayed.chunks(1));
        let mut receipt = RouteReceipt::default();
        for outcome in outcomes {
            let Outcome::Routed { stored, duplicates, full, unchanged } = *outcome else { continue };
            receipt.stored += u32::from(stored);
            receipt.full += u32::from(full);
            (0..duplicates).for_each(|_| self.sending.counters.count_duplicate(Kind::Queue));
            self.sending.counters.count_rejected(Kind::Queue, Side::Send, full.into());

            for (index, queue) in (0..).zip(targets.next().unwrap_or_default()) {
                if stored > duplicates && unchanged & 1_u64.unbounded_shl(index) == 0 {
                    sends.queues.add(traffic, Kind::Queue, queue, &route.client, bytes);
                }
            }
        }

        if receipt.full > 0 {
            self.report_full(route);
        }
        Ok(receipt)
    }

    /// Tells operators that a queue was full, because a sender without confirms does not learn it. The outcome does not
    /// say which of several queues that was, so their exchange is named.
    fn report_full(self, route: &PreparedRoute) {
        let queues = &route.encoded.queues;
        let (kind, channel) = named_channel(route.via.as_deref().filter(|_| queues.len() > 1), queues.first());

        let rejected = Rejected { channel, client: &route.client, id: &route.id };
        self.sending.notices.rejected_send(kind, &rejected, &Error::QueueFull);
    }

    /// Counts a rejection, and ends the message's span unless the caller may pass it again.
    fn finish(self, route: &PreparedRoute, result: Result<RouteReceipt, Error>) -> Result<RouteReceipt, Error> {
        if let Err(error) = &result {
            let (kind, channel) = named_channel(route.via.as_deref(), route.encoded.queues.first());
            self.count_rejected_route(kind, &Rejected { channel, client: &route.client, id: &route.id }, error);
        }

        let is_final = !matches!(result, Err(Error::NoSpace | Error::IndexFull | Error::TooManyKeys | Error::Quota(_)));
        if let Some(span) = route.span.as_ref().filter(|_| is_final).and_then(|span| span.lock().take()) {
            span.published(&route.id, result.as_ref().err());
        }
        result
    }
}
