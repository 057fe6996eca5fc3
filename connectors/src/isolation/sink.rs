//! Carries a source's items from its process to the broker's sink.
//!
//! An item is not a call with a reply of its own. It is pushed to a pipeline in the broker, and one call at a time takes
//! all the outcomes that are known in order. So a blocked item does not delay the outcomes of those before it.

use std::collections::VecDeque;
use std::future::{poll_fn, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_runtime::FixedHashMap;
use parking_lot::Mutex;

use super::link::{Handling, Link};
use super::wire::{self, Body, Reply, unexpected_call};
use crate::source::Pipeline;
use crate::{Failure, Item, Response, Sink};

/// Returns the sink for a source in a driver's process.
pub(super) fn linked_sink(link: &Arc<Link>) -> Sink {
    let next_id = AtomicU64::new(0);
    let delivering = Arc::clone(link);
    let reporting = Arc::clone(link);
    let open = move || {
        let id = next_id.fetch_add(1, Ordering::Relaxed);
        Box::new(LinkedPipeline::open(Arc::clone(&delivering), id)) as Box<dyn Pipeline>
    };
    Sink::from_pipelines(open)
        .with_reports(move |failure| reporting.notify(Body::Report(failure.cloned().map_or(Ok(()), Err).into())))
}

/// A pipeline's end in the driver's process.
struct LinkedPipeline {
    link: Arc<Link>,
    id: u64,
    /// The outcomes that have arrived, and that the source has not taken yet.
    outcomes: VecDeque<Result<(), Failure>>,
    /// The call for the next outcomes.
    call: Option<BoxFuture<'static, Result<Reply, Failure>>>,
}

impl LinkedPipeline {
    fn open(link: Arc<Link>, id: u64) -> Self {
        link.notify(Body::OpenPipeline(id));
        Self { link, id, outcomes: VecDeque::new(), call: None }
    }
}

impl Pipeline for LinkedPipeline {
    fn push(&mut self, item: Item) {
        self.link.notify(Body::Push(wire::Item::new(self.id, item)));
    }

    fn poll_outcome(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        loop {
            if let Some(outcome) = self.outcomes.pop_front() {
                return Poll::Ready(outcome);
            }
            let call = self.call.get_or_insert_with(|| {
                let link = Arc::clone(&self.link);
                let id = self.id;
                async move { link.call(Body::TakeOutcomes(id)).await }.boxed()
            });
            let reply = std::task::ready!(call.poll_unpin(cx));
            self.call = None;
            match reply {
                Ok(reply) => self.outcomes.extend(reply.into_results().map(|result| result.map(drop))),
                // A link never reopens, so no later item can get the outcome of this one.
                Err(failure) => return Poll::Ready(Err(failure)),
            }
        }
    }
}

impl Drop for LinkedPipeline {
    fn drop(&mut self) {
        self.link.notify(Body::ClosePipeline(self.id));
    }
}

/// Serves the calls of a [`linked_sink`] in the broker. Clones share their state.
#[derive(Clone, Default)]
pub(super) struct SinkServer(Arc<Mutex<Option<Running>>>);

struct Running {
    sink: Sink,
    pipelines: FixedHashMap<u64, ServedPipeline>,
}

/// A pipeline's end in the broker.
struct ServedPipeline {
    pipeline: Box<dyn Pipeline>,
    /// Wakes the call that waits for outcomes.
    waker: Option<Waker>,
}

impl SinkServer {
    /// Delivers the items to `sink` from now on.
    pub(super) fn start(&self, sink: Sink) {
        *self.0.lock() = Some(Running { sink, pipelines: FixedHashMap::default() });
    }

    /// Withdraws the items in flight, and fails later ones.
    pub(super) fn stop(&self) {
        *self.0.lock() = None;
    }

    pub(super) fn handle(&self, call: Body) -> Handling {
        match (call, self.0.lock().as_mut()) {
            (Body::Push(item), Some(running)) => running.pipelines.get_mut(&item.pipeline)?.push(item.into()),
            (Body::TakeOutcomes(id), _) => {
                let server = self.clone();
                return Some(poll_fn(move |cx| server.poll_outcomes(id, cx)).boxed());
            }
            (Body::OpenPipeline(id), Some(running)) => {
                running.pipelines.insert(id, ServedPipeline { pipeline: running.sink.pipeline(), waker: None });
            }
            (Body::ClosePipeline(id), Some(running)) => drop(running.pipelines.remove(&id)),
            (Body::Report(health), Some(running)) => match health.into_single() {
                Ok(_) => running.sink.report_healthy(),
                Err(failure) => running.sink.report_failure(&failure),
            },
            _ => return Some(ready(unexpected_call()).boxed()),
        }
        None
    }

    fn poll_outcomes(&self, id: u64, cx: &mut Context<'_>) -> Poll<Reply> {
        match self.0.lock().as_mut().and_then(|running| running.pipelines.get_mut(&id)) {
            Some(served) => served.poll_outcomes(cx),
            None => Poll::Ready(unexpected_call()),
        }
    }
}

impl ServedPipeline {
    fn push(&mut self, item: Item) {
        self.pipeline.push(item);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn poll_outcomes(&mut self, cx: &mut Context<'_>) -> Poll<Reply> {
        let mut outcomes = Vec::new();
        while let Poll::Ready(outcome) = self.pipeline.poll_outcome(cx) {
            outcomes.push(outcome);
        }
        if outcomes.is_empty() {
            self.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(outcomes.into_iter().map(|outcome| outcome.map(|()| Response::done())).collect())
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::UnixStream;
    use tokio::sync::{mpsc, oneshot};

    use super::*;

    /// An item that has reached the broker's sink, and the sender of its outcome.
    type Arrival = (Item, oneshot::Sender<Result<Response, Failure>>);

    /// Both ends of a link.
    struct Linked {
        link: Arc<Link>,
        sink: Sink,
        server: SinkServer,
        arrivals: mpsc::UnboundedReceiver<Arrival>,
        /// How many replies the broker has started to work on.
        replies: Arc<AtomicU64>,
    }

    impl Linked {
        fn start() -> Self {
            let (sender, arrivals) = mpsc::unbounded_channel::<Arrival>();
            let server = SinkServer::default();
            server.start(Sink::new(move |item| {
                let (outcome, decided) = oneshot::channel();
                sender.send((item, outcome)).unwrap();
                async move { decided.await.unwrap() }.boxed()
            }));
            let replies = Arc::new(AtomicU64::new(0));
            let counted = Arc::clone(&replies);
            let serving = server.clone();
            let handle = move |call| {
                let handling = serving.handle(call);
                counted.fetch_add(u64::from(handling.is_some()), Ordering::Relaxed);
                handling
            };
            let (near, far) = UnixStream::pair().unwrap();
            tokio::spawn(async move { Link::default().run(far, handle).await });
            let link = Arc::new(Link::default());
            let running = Arc::clone(&link);
            tokio::spawn(async move { running.run(near, |_| None).await });
            Self { sink: linked_sink(&link), link, server, arrivals, replies }
        }

        /// Opens a pipeline with `count` items, and returns the senders of their outcomes once they have arrived.
        async fn fill(&mut self, count: usize) -> (Box<dyn Pipeline>, Vec<oneshot::Sender<Result<Response, Failure>>>) {
            let mut pipeline = self.sink.pipeline();
            (0..count).for_each(|number| pipeline.push(item(number)));
            let mut senders = Vec::new();
            for number in 0..count {
                let (arrived, sender) = self.arrivals.recv().await.unwrap();
                assert_eq!(arrived, item(number));
                senders.push(sender);
            }
            (pipeline, senders)
        }
    }

    fn item(number: usize) -> Item {
        Item { data: number.to_string().into(), ..Item::default() }
    }

    async fn outcome(pipeline: &mut Box<dyn Pipeline>) -> Result<(), Failure> {
        poll_fn(|cx| pipeline.poll_outcome(cx)).await
    }

    #[tokio::test]
    async fn one_reply_has_the_outcomes_of_many_items_in_order() {
        let mut linked = Linked::start();
        let (mut pipeline, senders) = linked.fill(50).await;
        let expected = |number: usize| if number % 7 == 3 { Err(Failure::retryable(number)) } else { Ok(()) };
        for (number, sender) in senders.into_iter().enumerate().rev() {
            sender.send(expected(number).map(|()| Response::done())).unwrap();
        }
        for number in 0..50 {
            assert_eq!(outcome(&mut pipeline).await, expected(number));
        }
        assert_eq!(linked.replies.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn blocked_item_holds_up_only_the_later_outcomes_of_its_pipeline() {
        let mut linked = Linked::start();
        let (mut pipeline, mut senders) = linked.fill(3).await;
        let (mut other, others) = linked.fill(1).await;
        let blocked = senders.remove(1);
        for sender in senders.into_iter().chain(others) {
            sender.send(Ok(Response::done())).unwrap();
        }
        assert_eq!(outcome(&mut pipeline).await, Ok(()));
        assert_eq!(outcome(&mut pipeline).now_or_never(), None);
        assert_eq!(outcome(&mut other).await, Ok(()));
        blocked.send(Err(Failure::permanent("no"))).unwrap();
        assert_eq!(outcome(&mut pipeline).await, Err(Failure::permanent("no")));
        assert_eq!(outcome(&mut pipeline).await, Ok(()));
    }

    #[tokio::test]
    async fn waiting_call_gets_the_outcome_of_a_later_push() {
        let mut linked = Linked::start();
        let mut pipeline = linked.sink.pipeline();
        assert_eq!(outcome(&mut pipeline).now_or_never(), None);
        // Calls start in order, so after this reply the first call is waiting.
        linked.link.call(Body::Ping(())).await.unwrap();
        pipeline.push(item(0));
        linked.arrivals.recv().await.unwrap().1.send(Ok(Response::done())).unwrap();
        assert_eq!(outcome(&mut pipeline).await, Ok(()));
    }

    #[tokio::test]
    async fn single_item_gets_its_outcome() {
        let mut linked = Linked::start();
        let reject = async { linked.arrivals.recv().await.unwrap().1.send(Err(Failure::permanent("no"))).unwrap() };
        let (delivered, ()) = tokio::join!(linked.sink.deliver(item(0)), reject);
        assert_eq!(delivered, Err(Failure::permanent("no")));
    }

    #[tokio::test]
    async fn dropped_pipeline_withdraws_its_items() {
        let mut linked = Linked::start();
        let (pipeline, senders) = linked.fill(2).await;
        drop(pipeline);
        for mut sender in senders {
            sender.closed().await;
        }
    }

    #[tokio::test]
    async fn no_item_is_confirmed_once_the_server_has_stopped_or_the_link_has_closed() {
        let mut linked = Linked::start();
        let (mut pipeline, senders) = linked.fill(4).await;
        linked.server.stop();
        assert!(senders.iter().all(oneshot::Sender::is_closed));
        for _ in 0..2 {
            assert!(outcome(&mut pipeline).await.is_err());
        }
        linked.link.close(&Failure::unavailable("crashed"));
        for _ in 0..2 {
            assert_eq!(outcome(&mut pipeline).await, Err(Failure::unavailable("crashed")));
        }
    }
}
