//! Saves the request that only tells a follower of a commit, when the next entry can do that.
//!
//! For a client that sends one message after another, each entry would be followed by such a notice, which doubles the
//! messages between the nodes and delays the client's response. So while entries follow each other closely, a notice
//! waits a moment for the next entry, which carries the commit index too. A follower whose own clients write gets its
//! notices at once, because they wait for them. openraft matches responses by log id, and misses none.

use std::time::Duration;

use futures_util::{Stream, StreamExt as _, stream};
use kubemq_runtime::{Clock, Instant};
use openraft::raft::AppendEntriesRequest;
use openraft::{AsyncRuntime, EntryPayload};

use crate::entry_format::Envelope;
use crate::types::{Entry, Types};

/// How long a notice waits for the next entry.
const NOTICE_DELAY: Duration = Duration::from_millis(1);
/// How long a follower counts as having clients after an entry with one of its batches.
const CLIENT_TTL: Duration = Duration::from_secs(1);

type Request<R> = AppendEntriesRequest<Types<R>>;

/// Returns the requests to `follower` without the notices that a later request makes needless.
pub(super) fn merge<R: AsyncRuntime>(
    requests: impl Stream<Item = Request<R>> + Send + Unpin + 'static,
    follower: u64,
    clock: Clock,
) -> impl Stream<Item = Request<R>> + Send + 'static {
    let merger = Merger { requests: requests.fuse(), follower, clock, pace: Pace::default() };
    stream::unfold(merger, async |mut merger| Some((merger.next().await?, merger)))
}

struct Merger<S> {
    requests: S,
    follower: u64,
    clock: Clock,
    pace: Pace,
}

impl<R: AsyncRuntime, S: Stream<Item = Request<R>> + Unpin> Merger<S> {
    async fn next(&mut self) -> Option<Request<R>> {
        let mut request = self.requests.next().await?;
        let mut deadline = None;
        while request.entries.is_empty() {
            let now = self.clock.now();
            if !self.pace.on_notice(now) {
                return Some(request);
            }
            let deadline = *deadline.get_or_insert(now + NOTICE_DELAY);
            match self.clock.timeout_at(deadline, self.requests.next()).await {
                Ok(Some(later)) => request = later,
                Ok(None) | Err(_) => return Some(request),
            }
        }
        let is_awaited = request.entries.iter().any(|entry| is_awaited_by(self.follower, entry));
        self.pace.on_entries(self.clock.now(), is_awaited);
        Some(request)
    }
}

/// Returns whether `node` waits for the commit of an entry: it has a batch of that node, or concerns the leadership.
fn is_awaited_by(node: u64, entry: &Entry) -> bool {
    let EntryPayload::Normal(proposal) = &entry.payload else { return true };
    let envelope = proposal.parts.iter().next().and_then(|part| Envelope::decode(part).ok());
    envelope.is_none_or(|envelope| envelope.batches.iter().any(|batch| batch.origin.node == node))
}

/// Predicts whether an entry will follow a notice in time.
#[derive(Default)]
struct Pace {
    last_notice: Option<Instant>,
    /// Whether the last entry did.
    is_busy: bool,
    /// Until when the follower gets its notices at once.
    awaited_until: Instant,
}

impl Pace {
    /// Returns whether the notice should wait.
    fn on_notice(&mut self, now: Instant) -> bool {
        self.last_notice = Some(now);
        self.is_busy && now >= self.awaited_until
    }

    fn on_entries(&mut self, now: Instant, is_awaited: bool) {
        self.is_busy = self.last_notice.take().is_some_and(|notice| now.since(notice) <= NOTICE_DELAY);
        if is_awaited {
            self.awaited_until = now + CLIENT_TTL;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::task::Poll;

    use bytes::Bytes;
    use futures_util::FutureExt as _;
    use futures_util::future::BoxFuture;
    use kubemq_runtime::UnixNanos;
    use kubemq_runtime::clock::TimeSource;
    use kubemq_runtime::sync::mpsc;
    use kubemq_storage::LogId;
    use openraft::impls::TokioRuntime;

    use super::*;
    use crate::batch::{Batch, Origin};
    use crate::entry_format;
    use crate::time::ClockOffset;
    use crate::types::{Proposal, Vote, raft_id};

    const LEADER: u64 = 1;
    const FOLLOWER: u64 = 2;

    /// Microseconds that only the test advances.
    #[derive(Clone, Default)]
    struct ManualTime(Arc<AtomicU64>);

    impl TimeSource for ManualTime {
        fn now(&self) -> Instant {
            Instant::from_nanos(self.0.load(Ordering::Relaxed) * 1000)
        }

        fn wall(&self) -> UnixNanos {
            UnixNanos(0)
        }

        fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()> {
            let time = self.clone();
            Box::pin(std::future::poll_fn(
                move |_| if time.now() >= deadline { Poll::Ready(()) } else { Poll::Pending },
            ))
        }
    }

    enum Step {
        /// An entry with a batch of this node.
        Entry(u64),
        Notice,
        WaitMicros(u64),
        End,
    }

    /// Returns the indexes of the steps whose requests are sent. Each request has its index as the commit index.
    fn sent(steps: &[Step]) -> Vec<u64> {
        let time = ManualTime::default();
        let (sender, mut receiver) = mpsc::channel::<Request<TokioRuntime>>(1);
        let mut sender = Some(sender);
        let requests = stream::poll_fn(move |cx| receiver.poll_recv(cx));
        let mut merged = merge(requests, FOLLOWER, Clock::new(time.clone())).fuse().boxed();
        let mut sent = Vec::new();
        for (index, step) in (0..).zip(steps) {
            let id = raft_id(LogId { term: 1, node: LEADER, index });
            let send = |entries| {
                let vote = Vote::new_committed(1, LEADER);
                let request = AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: Some(id) };
                assert!(sender.as_ref().unwrap().try_send(request).is_ok());
            };
            match *step {
                Step::Entry(node) => {
                    let batch =
                        Batch { origin: Origin { node, epoch: 1 }, number: 1, operations: vec![Bytes::new()].into() };
                    let parts = entry_format::encode(ClockOffset(0), [batch].iter());
                    send(vec![Entry { log_id: id, payload: EntryPayload::Normal(Proposal { time: 1, parts }) }]);
                }
                Step::Notice => send(Vec::new()),
                Step::WaitMicros(micros) => drop(time.0.fetch_add(micros, Ordering::Relaxed)),
                Step::End => sender = None,
            }
            while let Some(Some(request)) = merged.next().now_or_never() {
                sent.push(request.leader_commit.unwrap().index);
            }
        }
        sent
    }

    #[test]
    fn a_notice_waits_only_between_close_entries_of_other_nodes() {
        use Step::{End, Entry, Notice, WaitMicros};
        assert_eq!(sent(&[Notice, Entry(LEADER), Notice, Entry(LEADER), Notice, WaitMicros(999)]), [0, 1, 3]);
        assert_eq!(sent(&[Notice, Entry(LEADER), Notice, WaitMicros(1000)]), [0, 1, 2]);
        assert_eq!(sent(&[Notice, Entry(LEADER), Notice, WaitMicros(600), Notice, WaitMicros(400)]), [0, 1, 4]);
        assert_eq!(sent(&[Notice, Entry(LEADER), Notice, End]), [0, 1, 2]);
        assert_eq!(sent(&[Notice, WaitMicros(1001), Entry(LEADER), Notice]), [0, 2, 3], "the entries are far apart");
        assert_eq!(sent(&[Notice, Entry(FOLLOWER), Notice, Entry(LEADER), Notice]), [0, 1, 2, 3, 4]);
        assert_eq!(sent(&[Entry(FOLLOWER), WaitMicros(1_000_000), Notice, Entry(LEADER), Notice]), [0, 2, 3]);
    }
}
