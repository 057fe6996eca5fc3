//! Many items in flight, whose outcomes a source needs in order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesOrdered;

use super::{Deliver, Item};
use crate::{Failure, Response};

/// Delivers items like [`Sink::deliver`](super::Sink::deliver), and returns their outcomes in the same order. The caller
/// bounds the items in flight. Dropping the pipeline withdraws them.
pub trait Pipeline: Send {
    /// Starts to deliver an item. It may need calls of [`poll_outcome`](Self::poll_outcome) to proceed.
    fn push(&mut self, item: Item);

    /// Takes the outcome of the oldest item. It is pending if there is no item, and must be called again after a push.
    fn poll_outcome(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Failure>>;
}

/// Runs one delivery for each item.
pub(super) struct Concurrent {
    deliver: Arc<Deliver>,
    in_flight: FuturesOrdered<BoxFuture<'static, Result<Response, Failure>>>,
}

impl Concurrent {
    pub(super) fn new(deliver: Arc<Deliver>) -> Self {
        Self { deliver, in_flight: FuturesOrdered::new() }
    }
}

impl Pipeline for Concurrent {
    fn push(&mut self, item: Item) {
        self.in_flight.push_back((self.deliver)(item));
    }

    fn poll_outcome(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        match ready!(self.in_flight.poll_next_unpin(cx)) {
            Some(outcome) => Poll::Ready(outcome.map(drop)),
            None => Poll::Pending,
        }
    }
}

/// Confirms some items in their turn, without delivering them.
pub(super) struct Skipping {
    inner: Box<dyn Pipeline>,
    is_skipped: fn(&Item) -> bool,
    /// Whether each item in flight is skipped.
    in_flight: VecDeque<bool>,
}

impl Skipping {
    pub(super) fn new(inner: Box<dyn Pipeline>, is_skipped: fn(&Item) -> bool) -> Self {
        Self { inner, is_skipped, in_flight: VecDeque::new() }
    }
}

impl Pipeline for Skipping {
    fn push(&mut self, item: Item) {
        let is_skipped = (self.is_skipped)(&item);
        self.in_flight.push_back(is_skipped);
        if !is_skipped {
            self.inner.push(item);
        }
    }

    fn poll_outcome(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        let Some(&is_skipped) = self.in_flight.front() else { return Poll::Pending };
        let outcome = if is_skipped { Ok(()) } else { ready!(self.inner.poll_outcome(cx)) };
        self.in_flight.pop_front();
        Poll::Ready(outcome)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::Sink;

    #[tokio::test]
    async fn skipped_item_is_confirmed_in_its_turn() {
        let sink = Sink::new(|item| async move { Err(Failure::permanent(item.metadata)) }.boxed());
        let mut pipeline = sink.skipping(|item| item.metadata.is_empty()).pipeline();
        for metadata in ["a", "", "b"] {
            pipeline.push(Item { metadata: metadata.to_owned(), ..Item::default() });
        }
        for expected in [Err(Failure::permanent("a")), Ok(()), Err(Failure::permanent("b"))] {
            assert_eq!(poll_fn(|cx| pipeline.poll_outcome(cx)).await, expected);
        }
        assert_eq!(poll_fn(|cx| pipeline.poll_outcome(cx)).now_or_never(), None);
    }
}
