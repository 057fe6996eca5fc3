//! Runs the engine in each node, with the real leases, list of live members and handover.
//!
//! The server's control calls and its reconciliation loop are modeled, for bindings that every node has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;
use kubemq_bindings::NodeBroker;
use kubemq_bindings::ownership::{
    Grant, HANDOVER_DELAY, HANDOVER_POLL_INTERVAL, Handover, LiveMembers, MEMBER_TIMEOUT, Transport, poll_live_members,
};
use kubemq_connectors::{Binding, Engine};
use kubemq_policy::access::Access;
use kubemq_runtime::OnFailure;
use kubemq_runtime::sync::watch;
use parking_lot::Mutex;

use super::super::{NODES, Running, Scenario};
use super::TIME_LIMIT;
use crate::run::PlantedBug;

/// What a process shows to its peers.
struct Process {
    live_members: LiveMembers,
    claims: Mutex<BTreeSet<String>>,
}

type Processes = Arc<Mutex<BTreeMap<usize, Arc<Process>>>>;

#[derive(Clone)]
struct Member {
    scenario: Scenario,
    node: usize,
    running: Running,
    own: Arc<Process>,
    processes: Processes,
}

/// Runs the bindings in every process that a node starts. Never returns.
pub(super) async fn run_all(scenario: Scenario, bindings: Vec<Binding>) {
    let processes = Processes::default();
    join_all((1..=NODES).map(|node| supervise(&scenario, node, &bindings, &processes))).await;
}

async fn supervise(scenario: &Scenario, node: usize, bindings: &[Binding], processes: &Processes) {
    loop {
        let start = |running: Running| {
            let own = Arc::new(Process { live_members: LiveMembers::new(MEMBER_TIMEOUT), claims: Mutex::default() });
            processes.lock().insert(node, Arc::clone(&own));

            let runtime = running.runtime.clone();
            let member = Member { scenario: scenario.clone(), node, running, own, processes: Arc::clone(processes) };
            kubemq_connectors::runtime::on(runtime, Box::pin(member.run(bindings.to_vec())))
        };
        scenario.cluster.call(node, Duration::from_secs(u32::MAX.into()), start).await;

        processes.lock().remove(&node);
        scenario.cluster.world().sleep(Duration::from_millis(50)).await;
    }
}

impl Member {
    async fn run(self, bindings: Vec<Binding>) {
        let node = &self.running.node;
        let address = ([127, 0, 0, 1], 0).into();
        let broker = NodeBroker::new(
            node.replica(),
            node.gateway().clone(),
            self.running.kafka.clone(),
            Access::default(),
            address,
        );
        let engine = Engine::new(Arc::new(broker));
        node.gateway().leadership().wait_until_serving().await;

        let (sender, grants) = watch::channel(Grant::default());
        let polling = poll_live_members(self.clone(), node.raft().clone(), self.running.runtime.clock.clone(), sender);
        drop(self.running.runtime.tasks.spawn("binding-heartbeats", OnFailure::StopNode, polling));

        self.reconcile(&engine, &bindings, grants).await;
    }

    async fn reconcile(&self, engine: &Engine, bindings: &[Binding], mut grants: watch::Receiver<Grant>) {
        let clock = &self.running.runtime.clock;
        let mut grant = Grant::default();
        let mut handover = Handover::default();
        let mut handover_at = clock.now();

        loop {
            let previous = std::mem::replace(&mut grant, Grant::clone(&grants.borrow_and_update()));
            let is_new_lease = grant.lease != previous.lease;
            if is_new_lease {
                handover = Handover::default();
            }
            if is_new_lease || !grant.live.is_subset(&previous.live) {
                handover_at = clock.now() + self.running.node.raft().stretch(HANDOVER_DELAY);
            }
            if let Some(lease) = grant.lease.clone().filter(|_| self.scenario.planted_bug != PlantedBug::NoFence) {
                engine.set_lease(lease);
            }

            let claims = self.assigned(bindings, &grant.live);
            handover.assign(&claims, clock.now());
            self.own.claims.lock().extend(claims.iter().cloned());
            self.scenario
                .cluster
                .world()
                .trace(self.node, format_args!("owns {:?} among {:?}", handover.owned, grant.live));
            engine.apply(bindings.iter().filter(|it| handover.owned.contains(&*it.name)).cloned().collect()).await;

            let is_unchanged = *self.own.claims.lock() == claims;
            let has_released =
                is_unchanged || grant.lease.is_none() || self.running.node.replica().releases().flush().await;
            if has_released {
                *self.own.claims.lock() = claims;
            }

            let is_waiting = !handover.waiting.is_empty();
            if is_waiting && clock.now() >= handover_at && handover.take_unclaimed(self, &grant.live, clock.now()).await
            {
                continue;
            }

            let wait = if is_waiting || !has_released { HANDOVER_POLL_INTERVAL } else { TIME_LIMIT };
            clock.timeout(wait, grants.changed()).await.ok();
        }
    }

    /// Each binding prefers another node, so that every fault hits an owner.
    fn assigned(&self, bindings: &[Binding], live: &BTreeSet<u64>) -> BTreeSet<String> {
        let owner = |index: u64| live.iter().copied().max_by_key(|node| (node + index) % NODES as u64);

        let own = (0..).zip(bindings).filter(|(index, _)| owner(*index) == Some(self.own_id()));
        own.map(|(_, binding)| binding.name.to_string()).collect()
    }

    /// Runs `handle` in the process of `to`, if the network lets the request and its response through.
    async fn call<T: Send + 'static>(
        &self,
        to: usize,
        handle: impl FnOnce(&Running, &Process) -> T + Send + 'static,
    ) -> Option<T> {
        self.travel(self.node, to).await?;

        let process = self.processes.lock().get(&to).cloned()?;
        let handling = self.scenario.cluster.call(to, TIME_LIMIT, |running| async move { handle(&running, &process) });
        let response = handling.await?;

        self.travel(to, self.node).await?;
        Some(response)
    }

    async fn travel(&self, from: usize, to: usize) -> Option<()> {
        let network = self.scenario.cluster.network();
        if from != to {
            network.dial(from, to).await.ok()?;
            network.world().sleep(network.delay()).await;
        }
        Some(())
    }
}

#[async_trait]
impl Transport for Member {
    fn own_id(&self) -> u64 {
        self.node as u64
    }

    fn scale(&self, timeout: Duration) -> Duration {
        timeout
    }

    async fn live_members(&self) -> Option<BTreeSet<u64>> {
        let replica = self.running.node.replica();
        if replica.status().is_disk_stalled() || replica.status().outage().is_some() {
            return None;
        }

        let member = self.own_id();
        let leader = self.running.leadership(self.node).node;
        let live = self.call(leader, move |running, process| handle_heartbeat(running, process, member)).await??;

        self.own.live_members.update(live.clone());
        Some(live)
    }

    async fn claims(&self, timeout: Duration) -> BTreeMap<u64, BTreeSet<String>> {
        let mut calls = Vec::new();
        for node in (1..=NODES).filter(|node| *node != self.node) {
            let call = self.call(node, move |_, process| (node as u64, process.claims.lock().clone()));
            calls.push(self.running.runtime.clock.timeout(timeout, call));
        }

        join_all(calls).await.into_iter().flatten().flatten().collect()
    }
}

fn handle_heartbeat(running: &Running, process: &Process, member: u64) -> Option<BTreeSet<u64>> {
    let status = running.node.raft().status();
    if !status.is_leader() || !status.quorum_contact {
        return None;
    }

    let now = running.runtime.clock.now();
    let releases = running.node.replica().releases();
    process.live_members.keep_holders(now, |member| releases.is_silent_holder(member));
    process.live_members.on_heartbeat(member, status.term, now)
}
