//! The leader's registry of followers: which are connected, and which have claimed the messages that their clients
//! hold.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kubemq_runtime::Clock;
use kubemq_runtime::sync::Notify;
use parking_lot::Mutex;

/// The maximum time for which a new leader holds back deliveries while too few followers have claimed, or a connected
/// one has not.
pub const CLAIM_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a new leader waits for members that have no link to it, unless it saw them exit. It is short because the
/// previous leader is usually dead.
const UNCONNECTED_TIMEOUT: Duration = Duration::from_millis(50);
/// How long a new leader waits for connected members that seem to be cut off. It may have been cut off itself.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_millis(200);
/// How often a new leader checks whether a member that it is waiting for has become unresponsive.
const RECHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The term in the claims of a leader that shuts down: its clients hold nothing in any later term.
pub(super) const ALL_TERMS: u64 = u64::MAX;

/// The followers that are connected to this leader, and whether each has made its claims. Clones share the registry.
#[derive(Clone, Default)]
pub struct FollowerRegistry(Arc<FollowerRegistryInner>);

#[derive(Default)]
struct FollowerRegistryInner {
    state: Mutex<RegistryState>,
    changed: Notify,
}

#[derive(Default)]
struct RegistryState {
    /// The term in which this node leads.
    term: Option<u64>,
    /// The last term in which this node led.
    last: Option<u64>,
    /// For each node with a link to this one: the number of links, and the term in which it claimed.
    linked: BTreeMap<u64, (usize, Option<u64>)>,
    /// The last node that claimed for [`ALL_TERMS`], unless it has connected again.
    left: Option<u64>,
}

impl FollowerRegistry {
    /// Returns whether this node has not led in `term` yet.
    pub fn is_new(&self, term: u64) -> bool {
        self.0.state.lock().last != Some(term)
    }

    /// Records that this node is now the leader, so followers may claim.
    pub fn begin(&self, term: u64) {
        {
            let mut state = self.0.state.lock();
            state.term = Some(term);
            state.last = Some(term);
        }
        self.0.changed.notify_waiters();
    }

    /// Records that this node is no longer the leader.
    pub fn end(&self) {
        self.0.state.lock().term = None;
    }

    /// Waits for at most `timeout` until this node leads in `term`. Returns whether it does. Cancel safe.
    pub async fn wait_until_leader(&self, term: u64, timeout: Duration, clock: &Clock) -> bool {
        let leads = async {
            loop {
                let mut changed = std::pin::pin!(self.0.changed.notified());
                changed.as_mut().enable();
                match self.0.state.lock().term {
                    Some(now) if now >= term => return now == term,
                    _ => {}
                }
                changed.await;
            }
        };
        clock.timeout(timeout, leads).await.unwrap_or(false)
    }

    pub fn connected(&self, node: u64) {
        let mut state = self.0.state.lock();
        state.left.take_if(|left| *left == node);
        state.linked.entry(node).or_default().0 += 1;
    }

    /// Records that a link from `node` has closed. Returns whether it was the last one.
    pub fn disconnected(&self, node: u64) -> bool {
        let mut state = self.0.state.lock();
        let Some((links, _)) = state.linked.get_mut(&node) else { return true };
        *links -= 1;
        let is_last = *links == 0;
        if is_last {
            state.linked.remove(&node);
        }
        drop(state);
        self.0.changed.notify_waiters();
        is_last
    }

    /// Returns whether `node` has a link to this one.
    pub(crate) fn is_linked(&self, node: u64) -> bool {
        self.0.state.lock().linked.contains_key(&node)
    }

    /// Returns whether `node` is linked and has claimed in the term in which this node leads, so that it can have polls.
    pub(super) fn is_served(&self, node: u64) -> bool {
        let state = self.0.state.lock();
        state.linked.get(&node).is_some_and(|(_, claimed)| claimed.is_some() && *claimed == state.term)
    }

    /// Waits until `node` has no link to this one. Cancel safe.
    pub(super) async fn wait_until_unlinked(&self, node: u64) {
        loop {
            let changed = self.0.changed.notified();
            if !self.is_linked(node) {
                return;
            }
            changed.await;
        }
    }

    /// Returns whether `node` has announced that it is shutting down.
    pub(crate) fn has_left(&self, node: u64) -> bool {
        self.0.state.lock().left == Some(node)
    }

    pub fn claimed(&self, node: u64, term: u64) {
        if term == ALL_TERMS {
            self.0.state.lock().left = Some(node);
        }

        if let Some((_, claimed)) = self.0.state.lock().linked.get_mut(&node) {
            *claimed = Some(term);
        }
        self.0.changed.notify_waiters();
    }

    /// Waits until those of the `others` that may be `running` have claimed in `term` or have timed out. At least half
    /// of the others are alive, because they elected this node. The wait for a connected node ends early once it is not
    /// `is_responsive`. `stretch` adapts each timeout to the network. Cancel safe.
    pub(crate) async fn all_claimed(
        &self,
        term: u64,
        others: usize,
        running: usize,
        is_responsive: impl Fn(u64) -> bool + Sync,
        stretch: impl Fn(Duration) -> Duration + Sync,
        clock: &Clock,
    ) {
        let at_least = async |others: usize, is_required: &(dyn Fn(u64) -> bool + Sync)| loop {
            let mut changed = std::pin::pin!(self.0.changed.notified());
            changed.as_mut().enable();
            {
                let linked = &self.0.state.lock().linked;
                let has_claimed =
                    |(node, (_, claimed)): (&u64, &(usize, Option<u64>))| *claimed == Some(term) || !is_required(*node);
                if linked.len() >= others && linked.iter().all(has_claimed) {
                    return;
                }
            }
            changed.await;
        };
        let all = async {
            let any_node = |_| true;
            if clock.timeout(stretch(UNCONNECTED_TIMEOUT), at_least(running.max(others / 2), &any_node)).await.is_err()
                && clock.timeout(stretch(UNRESPONSIVE_TIMEOUT), at_least(others / 2, &any_node)).await.is_err()
            {
                while clock.timeout(RECHECK_INTERVAL, at_least(others / 2, &is_responsive)).await.is_err() {}
            }
        };
        if clock.timeout(stretch(CLAIM_TIMEOUT), all).await.is_err() {
            tracing::debug!(term, "not every follower claimed its in-flight messages in time");
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_leader_waits_for_the_claims_of_connected_followers() {
        let registry = FollowerRegistry::default();
        let clock = Clock::real();
        registry.connected(2);
        registry.connected(3);
        assert!(registry.is_new(7));
        registry.begin(7);
        {
            let mut claimed = std::pin::pin!(registry.all_claimed(7, 1, 1, |_| true, |timeout| timeout, &clock));
            assert!(claimed.as_mut().now_or_never().is_none());
            registry.claimed(2, 7);
            registry.claimed(3, 6);
            assert!(claimed.as_mut().now_or_never().is_none(), "a claim for an earlier term does not count");
            assert!(registry.disconnected(3) && !registry.is_linked(3));
            assert!(claimed.now_or_never().is_some());
        }
        registry.connected(3);
        // The wait for a node that never claims times out.
        clock
            .timeout(Duration::from_secs(60), registry.all_claimed(7, 1, 1, |_| true, |timeout| timeout, &clock))
            .await
            .unwrap();
        registry.claimed(3, 7);
        assert!(
            registry.all_claimed(7, 3, 3, |_| true, |timeout| timeout, &clock).now_or_never().is_none(),
            "the missing node may still connect"
        );
        assert!(
            registry.all_claimed(7, 3, 2, |_| true, |timeout| timeout, &clock).now_or_never().is_some(),
            "unless it has exited"
        );
        clock
            .timeout(Duration::from_secs(60), registry.all_claimed(7, 3, 3, |_| true, |timeout| timeout, &clock))
            .await
            .unwrap();
        assert!(!registry.is_new(7) && registry.is_new(8));
    }

    #[test]
    fn a_node_has_left_until_it_connects_again() {
        let registry = FollowerRegistry::default();
        registry.connected(2);
        registry.claimed(2, 7);
        assert!(!registry.has_left(2));

        registry.claimed(2, ALL_TERMS);
        assert!(registry.disconnected(2) && registry.has_left(2));

        registry.connected(2);
        assert!(!registry.has_left(2));
    }

    #[tokio::test]
    async fn a_follower_registers_only_for_the_requested_term() {
        let registry = FollowerRegistry::default();
        let clock = Clock::real();
        let long = Duration::from_secs(60);
        let mut registered = Box::pin(registry.wait_until_leader(7, long, &clock));
        assert!((&mut registered).now_or_never().is_none());
        registry.begin(7);
        assert_eq!(registered.now_or_never(), Some(true));
        assert_eq!(registry.wait_until_leader(6, long, &clock).now_or_never(), Some(false), "that term is over");
        registry.end();
        assert!(!registry.wait_until_leader(7, Duration::ZERO, &clock).await);
    }
}
