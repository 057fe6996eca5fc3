//! The checks after the faults: the cluster must converge, serve requests, have every message body on every node, and
//! drain.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::Kind;
use kubemq_gateway::Delivery;
use kubemq_gateway::receive::Take;
use kubemq_port_kubemq::api::KubemqApi as _;
use kubemq_proto::kubemq::QueueMessage;
use prost::Message as _;

use super::clients::{ClientContext, identify, to_wire};
use super::{CHANNELS, SCRATCH, Scenario};
use crate::oracle::{ChannelNumber, Expiry, Observation, Outcome, Sent};

impl Scenario {
    /// Checks that clients made enough progress for the time during which the cluster had a leader. Otherwise the run
    /// proves nothing.
    pub(super) fn check_progress(&self, available_time: Duration) -> Result<(), String> {
        let stats = self.oracle.lock().stats;
        let done = stats.stored.min(stats.confirmed);
        if done < available_time.as_secs() {
            return Err(format!(
                "only {done} messages were stored or settled in {} s with a leader",
                available_time.as_secs()
            ));
        }
        let events = self.event_oracle.lock().stats;
        let done = events.stored.min(events.read);
        if done < available_time.as_secs() {
            return Err(format!(
                "only {done} events were stored and read in {} s with a leader",
                available_time.as_secs()
            ));
        }
        Ok(())
    }

    /// Runs the checks that must pass once the faults have ended.
    pub(super) async fn check_final_state(&self) -> Result<(), String> {
        let world = self.cluster.world().clone();
        self.cluster.wait_until_converged().await?;
        // By now the cleaner's last request has either been applied or never will be.
        self.oracle.lock().may_be_purged(SCRATCH);
        self.send_fresh().await?;
        let latest = self.finish_events().await?;
        // A message that was sent long ago may have been stored only now, by a leader that was waiting for a quorum.
        let max_delay = Duration::from_millis(self.oracle.lock().longest_delay() * 1020 + 2000);
        world.sleep(max_delay).await;
        for node in self.cluster.nodes() {
            self.peek_all_channels(node).await?;
            self.read_all_events(node, &latest).await?;
        }
        self.event_oracle.lock().check_read()?;
        self.drain().await?;
        let remaining = self.remaining().await?;
        if !remaining.is_empty() {
            return Err(format!("drained channels still contain messages: {remaining:?}"));
        }
        self.cluster.wait_until_converged().await?;
        self.check_equal()?;
        self.oracle.lock().check_drained(world.now())
    }

    pub(super) async fn leader(&self) -> Result<usize, String> {
        self.cluster.wait_until_converged().await?;
        self.cluster.leader().ok_or_else(|| "there is no leader although the cluster has converged".to_owned())
    }

    /// Sends a message that the oracle does not know of. Returns whether it was stored.
    pub(super) async fn try_store(&self, node: usize, channel: &str, bytes: usize, timeout: Duration) -> bool {
        let message =
            QueueMessage { channel: channel.to_owned(), body: vec![7; bytes].into(), ..to_wire(7, &Sent::default()) };
        let sent = self
            .cluster
            .call(node, timeout, move |running| async move { running.node.session().kubemq().send(message).await });
        matches!(sent.await, Some(Ok(result)) if !result.is_error)
    }

    /// Sends a message to every channel. Each one must be stored.
    async fn send_fresh(&self) -> Result<(), String> {
        let node = self.leader().await?;
        for channel in 0..CHANNELS.len() {
            let id = 99 << 32 | channel as u64;
            let sent = Sent { channel, at: self.cluster.world().now(), size: 10, ..Sent::default() };
            self.oracle.lock().sending(id, sent);
            let message = to_wire(id, &sent);
            let response = self.cluster.call(node, Duration::from_secs(12), move |running| async move {
                running.node.session().kubemq().send(message).await
            });
            match response.await {
                Some(Ok(result)) if !result.is_error => self.oracle.lock().sent(id, Outcome::Done)?,
                other => return Err(format!("a new message was not stored after the faults ended: {other:?}")),
            }
        }
        Ok(())
    }

    /// Transfers leadership to `node` and peeks at every message there, which proves that the bodies are on its own
    /// disk.
    pub(super) async fn peek_all_channels(&self, node: usize) -> Result<(), String> {
        let mut tries = 0;
        while self.leader().await? != node {
            tries += 1;
            if tries > 20 {
                return Err(format!("node {node} never became leader, although leadership was transferred to it"));
            }
            let (leader, id) = (self.leader().await?, self.cluster.raft_id(node));
            let transfer = self.cluster.call(leader, Duration::from_secs(5), move |running| async move {
                running.node.raft().transfer_leader(id).await.ok();
            });
            transfer.await;
            self.cluster.world().sleep(Duration::from_millis(700)).await;
        }
        for channel in 0..CHANNELS.len() {
            let peeked = self.run_client(node, Duration::from_secs(30), move |context| async move {
                context.peek_all(channel).await
            });
            peeked.await.ok_or_else(|| format!("node {node} did not respond to a peek"))??;
        }
        Ok(())
    }

    /// Receives all remaining messages.
    async fn drain(&self) -> Result<(), String> {
        let node = self.leader().await?;
        for channel in 0..CHANNELS.len() {
            loop {
                let drained = self.run_client(node, Duration::from_secs(60), move |context| async move {
                    context.receive_auto_ack(channel, 500).await.map_err(|error| format!("a receive failed: {error}"))
                });
                let drained = drained.await.ok_or_else(|| format!("node {node} did not respond to a receive"))??;
                self.oracle.lock().stats.drained += drained;
                if drained == 0 {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Checks that all nodes have the same state, and adds their index counters to the stats.
    pub(super) fn check_equal(&self) -> Result<(), String> {
        let mut digests = BTreeSet::new();
        for node in self.cluster.nodes() {
            let running = self.cluster.running(node).ok_or("a node is down")?;
            digests.insert(running.node.raft().digest());
            let (evicted, reloaded) = running.node.gateway().status().index_memory().evictions_and_reloads();
            let stats = &mut self.oracle.lock().stats;
            stats.blocks_evicted += evicted;
            stats.blocks_reloaded += reloaded;
        }
        if digests.len() != 1 {
            return Err(format!("the nodes' states differ after applying the same entries: {digests:x?}"));
        }
        Ok(())
    }

    /// Returns how many messages remain in each channel of the leader's state.
    async fn remaining(&self) -> Result<BTreeMap<Arc<str>, u64>, String> {
        let node = self.leader().await?;
        let remaining = self.cluster.call(node, Duration::from_secs(10), |running| async move {
            running
                .node
                .gateway()
                .state()
                .read(|state| {
                    let channels = state.channels(Kind::Queue);
                    let remaining = channels
                        .map(|channel| (Arc::clone(channel.name()), channel.waiting() + channel.totals().delayed));
                    remaining.filter(|(_, remaining)| *remaining > 0).collect()
                })
                .await
        });
        remaining.await.and_then(Result::ok).ok_or_else(|| "the state cannot be read".to_owned())
    }
}

impl ClientContext {
    /// Peeks at every message in `channel`, even more than fit in one response.
    async fn peek_all(&self, channel: ChannelNumber) -> Result<(), String> {
        let session = self.running.node.session();
        let take = Take::new(CHANNELS[channel], 1_000_000, session.after(Duration::ZERO));
        let requested_at = self.running.node.gateway().time().now().0;
        let peeked = session.receiver().peek(take).await;
        let peeked =
            peeked.map_err(|error| format!("node {}: a peek of {} failed: {error}", self.node, CHANNELS[channel]))?;
        let now = self.scenario.cluster.world().now();
        for delivery in &peeked.deliveries {
            let observation = observation(channel, delivery, now, requested_at);
            let observation = observation.ok_or_else(|| format!("sequence {} is corrupt", delivery.sequence))?;
            let mut oracle = self.scenario.oracle.lock();
            oracle.stats.peeked += 1;
            oracle.seen(&observation)?;
        }
        Ok(())
    }
}

fn observation(channel: ChannelNumber, delivery: &Delivery, now: u64, taken: u64) -> Option<Observation> {
    let Delivery { sequence, receive_count: count, expires_at, .. } = *delivery;
    let id = identify(&QueueMessage::decode(delivery.message.clone()).ok()?)?;
    let expiry = match expires_at {
        0 => Expiry::Never,
        expires => Expiry::At { expires, taken, received: taken, at_follower: false },
    };
    Some(Observation { id, channel, permanent_channel: channel != SCRATCH, sequence, count, now, expiry })
}
