//! The polls of consumers that are connected to another node.

use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::Kind;
use kubemq_runtime::sync::Notify;
use parking_lot::Mutex;

use super::{LEADERSHIP_TIMEOUT, LeaderService};
use crate::dispatch::{PollRequest, Reserved};
use crate::links::Outgoing;
use crate::links::message::{Oversized, PollResponse, ServerMessage, WireReserved};
use crate::replication::leader::Leader as _;

/// How long a poll waits before it checks again whether this node is the confirmed leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The credit of a remote poll.
#[derive(Default)]
pub(super) struct Credit {
    state: Mutex<Granted>,
    changed: Notify,
}

#[derive(Default)]
struct Granted {
    messages: usize,
    is_closed: bool,
}

impl Credit {
    pub(super) fn set(&self, messages: usize) {
        self.state.lock().messages = messages;
        self.changed.notify_one();
    }

    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_one();
    }

    /// Takes the newly granted credit. Returns `None` if the poll is closed.
    fn take(&self) -> Option<usize> {
        let mut state = self.state.lock();
        (!state.is_closed).then(|| std::mem::take(&mut state.messages))
    }
}

/// Why a response has no messages, unless the queue is empty.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Obstacles {
    has_more: bool,
    is_withheld: bool,
}

/// A poll from a consumer at another node, served by this leader.
pub(super) struct ServedPoll {
    pub(super) service: LeaderService,
    pub(super) sender: Outgoing<ServerMessage>,
    pub(super) number: u64,
    pub(super) request: PollRequest,
    pub(super) credit: Arc<Credit>,
}

impl ServedPoll {
    /// Sends the reserved messages until the poll is closed. The first response to new credit may be empty. While this
    /// node is still becoming the leader, it cannot know that the queue is empty and holds that response back.
    pub(super) async fn serve(self) {
        let leader = &self.service.0.local;
        let mut poll = leader.open_poll(self.request.clone());
        let mut remaining = 0;
        let mut reported = None;
        let clock = &self.service.0.runtime.clock;
        let mut leader_deadline = None;
        loop {
            match self.credit.take() {
                None => return,
                Some(0) => {}
                Some(granted) => {
                    remaining = granted;
                    reported = None;
                }
            }
            if remaining > 0 && leader.is_delivering() {
                leader_deadline = None;
                let reserved = poll.next(remaining);
                remaining = if self.ends_credit(&reserved) { 0 } else { remaining.saturating_sub(reserved.len()) };
                let obstacles = match reserved.is_empty() {
                    true => Obstacles { has_more: poll.has_more(), is_withheld: poll.is_withheld() },
                    false => Obstacles::default(),
                };
                if !reserved.is_empty() || reported != Some(obstacles) {
                    reported = Some(obstacles);
                    self.sender.send(ServerMessage::Polled(self.response(&reserved, obstacles)));
                }
                if !reserved.is_empty() && remaining > 0 {
                    continue;
                }
            } else if remaining > 0 {
                let now = clock.now();
                let timeout = self.service.0.links.stretch(LEADERSHIP_TIMEOUT);
                if *leader_deadline.get_or_insert(now + timeout) <= now && reported.is_none() {
                    let obstacles = Obstacles { has_more: false, is_withheld: true };
                    reported = Some(obstacles);
                    self.sender.send(ServerMessage::Polled(self.response(&[], obstacles)));
                }
                // Either this node is confirmed as the leader again, or the peer learns of the next leader.
                clock.timeout(LEADER_CHECK_INTERVAL, self.credit.changed.notified()).await.ok();
                continue;
            }
            tokio::select! {
                biased;
                () = self.credit.changed.notified() => {}
                () = poll.changed(), if remaining > 0 => {}
            }
        }
    }

    /// Returns whether the poll gets no more after these messages. That saves a streaming poll the round trip of closing.
    fn ends_credit(&self, reserved: &[Reserved]) -> bool {
        self.request.is_streaming && !reserved.is_empty()
    }

    fn response(&self, reserved: &[Reserved], Obstacles { has_more, is_withheld }: Obstacles) -> PollResponse {
        let PollRequest { channel: queue, max_bytes, .. } = &self.request;
        self.service.0.shared_state.view(|view| {
            let oversized = if reserved.is_empty() { view.first_oversized(queue, *max_bytes) } else { None };
            let channel = view.state().channel(Kind::Queue, queue).map_or(0, |channel| channel.id().0);
            PollResponse {
                poll_id: self.number,
                messages: reserved.iter().map(WireReserved::from).collect(),
                has_more,
                is_withheld,
                ends_credit: self.ends_credit(reserved),
                applied: view.state().entry(),
                oversized: oversized.map(|(sequence, bytes)| Oversized { channel, sequence, bytes }),
            }
        })
    }
}
