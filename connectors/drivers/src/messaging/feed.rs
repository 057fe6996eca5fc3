//! Moves messages from another broker into a channel: in order, several at a time, and acknowledged to that broker only
//! after they are durable here.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::pin;

use kubemq_connectors::{Failure, Item, Sink};
use tokio_util::sync::CancellationToken;

/// Maximum bytes in flight. A single message is always allowed.
const MAX_IN_FLIGHT_BYTES: usize = 64 << 20;

/// One queue or subscription of another broker.
pub(crate) trait Feed: Send {
    /// The handle with which a message is settled.
    type Receipt: Send;

    /// Waits for the next message. Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Failure`] if no more messages will arrive.
    fn next(&mut self) -> impl Future<Output = Result<(Item, Self::Receipt), Failure>> + Send;

    /// Acknowledges a message that was delivered, or nacks one that failed.
    ///
    /// # Errors
    ///
    /// [`Failure`] if the feed must stop: this message will be redelivered, and later ones would overtake it.
    fn settle(
        &mut self,
        receipt: Self::Receipt,
        outcome: Result<(), Failure>,
    ) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// Moves messages until `stop` is cancelled, then waits for those in flight. The window starts at one message and grows
/// with each success, so that after a failure the first message is not overtaken by later ones. A sink that collects
/// batches gets the whole window at once.
///
/// # Errors
///
/// The first [`Failure`] of [`Feed::next`] or [`Feed::settle`]. No further message is fetched after it.
pub(crate) async fn run<F: Feed>(
    feed: &mut F,
    max_in_flight: usize,
    sink: &Sink,
    stop: &CancellationToken,
) -> Result<(), Failure> {
    let mut pipeline = sink.pipeline();
    // The receipt and the size of each message in the pipeline.
    let mut in_flight = VecDeque::<(F::Receipt, usize)>::new();
    let mut bytes = 0_usize;
    let mut window = if sink.is_collecting() { max_in_flight } else { 1 };
    let mut end = None;
    let mut stopped = pin!(stop.cancelled());
    loop {
        if in_flight.is_empty()
            && let Some(end) = end
        {
            return end;
        }
        let has_capacity = in_flight.len() < window && (bytes < MAX_IN_FLIGHT_BYTES || in_flight.is_empty());
        tokio::select! {
            biased;
            () = &mut stopped, if end.is_none() => end = Some(Ok(())),
            delivered = poll_fn(|cx| pipeline.poll_outcome(cx)), if !in_flight.is_empty() => {
                let Some((receipt, size)) = in_flight.pop_front() else { continue };
                bytes -= size;
                match feed.settle(receipt, delivered).await {
                    Ok(()) => window = max_in_flight.min(window * 2),
                    Err(failure) if !matches!(end, Some(Err(_))) => end = Some(Err(failure)),
                    Err(_) => {}
                }
            }
            next = feed.next(), if end.is_none() && has_capacity => match next {
                Ok((item, receipt)) => {
                    bytes += item.data.len();
                    in_flight.push_back((receipt, item.data.len()));
                    pipeline.push(item);
                }
                Err(failure) => end = Some(Err(failure)),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use futures_util::FutureExt as _;

    use super::*;
    use kubemq_connectors::Response;

    /// Yields the numbers from 0 upward, and records how each is settled.
    #[derive(Default)]
    struct CountingFeed {
        next: u32,
        settled: Vec<(u32, bool)>,
    }

    impl Feed for CountingFeed {
        type Receipt = u32;

        async fn next(&mut self) -> Result<(Item, u32), Failure> {
            let number = self.next;
            self.next += 1;
            Ok((Item { data: number.to_string().into(), ..Item::default() }, number))
        }

        async fn settle(&mut self, receipt: u32, outcome: Result<(), Failure>) -> Result<(), Failure> {
            self.settled.push((receipt, outcome.is_ok()));
            outcome
        }
    }

    #[tokio::test]
    async fn rejected_message_ends_the_feed_and_is_nacked() {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let sink = Sink::new({
            let seen = seen.clone();
            move |item: Item| {
                let number: u32 = std::str::from_utf8(&item.data).unwrap().parse().unwrap();
                seen.lock().unwrap().push(number);
                async move {
                    tokio::task::yield_now().await;
                    if number == 5 { Err(Failure::retryable("full")) } else { Ok(Response::done()) }
                }
                .boxed()
            }
        });
        let mut feed = CountingFeed::default();
        let end = run(&mut feed, 3, &sink, &CancellationToken::new()).await;
        assert_eq!(end, Err(Failure::retryable("full")));
        let expected: Vec<(u32, bool)> = (0..feed.next).map(|number| (number, number != 5)).collect();
        assert_eq!(feed.settled, expected, "each message is settled once, in order");
        assert!(feed.next <= 8, "at most 3 messages were in flight");
        assert_eq!(*seen.lock().unwrap(), (0..feed.next).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn stop_waits_for_in_flight_messages() {
        let stop = CancellationToken::new();
        let sink = Sink::new({
            let stop = stop.clone();
            move |_| {
                stop.cancel();
                async {
                    tokio::task::yield_now().await;
                    Ok(Response::done())
                }
                .boxed()
            }
        });
        let mut feed = CountingFeed::default();
        assert_eq!(run(&mut feed, 1, &sink, &stop).await, Ok(()));
        assert_eq!(feed.settled, [(0, true)]);
    }
}
