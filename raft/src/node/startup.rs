//! Starts a node: recovers its state, builds openraft around it, and spawns its tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use kubemq_runtime::sync::{SyncArc, mpsc, watch};
use kubemq_runtime::task::AbortOnDrop;
use kubemq_runtime::{OnFailure, Runtime, chain};
use kubemq_storage::LogId;
use kubemq_storage::log::Log;
use kubemq_storage::snapshot::{Reserve, Snapshots};
use openraft::impls::TokioRuntime;
use openraft::{AsyncRuntime, Config, Raft, StorageHelper};
use parking_lot::Mutex;

use super::disk_space::ParkedEntries;
use super::{Node, NodeInner};
use crate::admission::Admission;
use crate::batcher::{Batcher, DiskLimits};
use crate::client::{ClientContext, ClientFactory};
use crate::core::{Core, CoreParts, Engine, RaftProposer};
use crate::elections::candidacy::Candidacy;
use crate::elections::contact::FollowerContact;
use crate::elections::election_state::ElectionState;
use crate::elections::term_skip::TermSkip;
use crate::entry_format;
use crate::error::Error;
use crate::log_store::LogStore;
use crate::machine::reclaim::ReclaimPlan;
use crate::machine::reclaim::dead_bytes::DeadBytes;
use crate::machine::{MachineAdapter, Shared};
use crate::maintenance::{EarlySnapshotSchedule, Maintenance, RetryState, reserve_space};
use crate::membership::MembershipChanges;
use crate::network::{LogEnd, Peers};
use crate::options::Options;
use crate::restore::{replay, restore};
use crate::state_machine::{RejectSends, StateMachine};
use crate::status::{Member, Status};
use crate::time::{ClusterTime, Stamp, TimeFile, save_time_loop};
use crate::types;

/// Max queued snapshot requests.
const SNAPSHOT_REQUEST_CAPACITY: usize = 16;
/// Entries per read when searching backward for the last timestamp.
const TIMESTAMP_SEARCH_ENTRIES: u64 = 4;

/// A node's persistent state.
pub struct Store {
    /// The log entries and the hard state.
    pub log: Log,
    /// The snapshots of the state machine.
    pub snapshots: Snapshots,
    /// Cluster time, saved for the next process.
    pub time: TimeFile,
}

/// The type of [`start`] and [`start_on`], for callers that leave the choice of the runtime to their own caller.
pub type Start = fn(Options, Store, Box<dyn StateMachine>, Arc<dyn Peers>, Runtime) -> Starting;

/// A node that is starting.
pub type Starting = BoxFuture<'static, Result<Node, Error>>;

/// Starts a node from its persistent state, on tokio. The node participates in its group when this returns; see
/// [`Node::wait_for_recovery`].
///
/// It has no type parameters, so that openraft is compiled once, in this crate.
///
/// # Errors
///
/// Fails if storage fails, its content is unusable, or the log belongs to another node.
pub fn start(
    options: Options,
    store: Store,
    machine: Box<dyn StateMachine>,
    peers: Arc<dyn Peers>,
    runtime: Runtime,
) -> Starting {
    start_on::<TokioRuntime>(options, store, machine, peers, runtime)
}

/// Like [`start`], but on the runtime `R`.
pub fn start_on<R: AsyncRuntime>(
    options: Options,
    store: Store,
    machine: Box<dyn StateMachine>,
    peers: Arc<dyn Peers>,
    runtime: Runtime,
) -> Starting {
    Box::pin(async move {
        let config = options.config()?;
        let recovered = recover::<R>(&options, store, machine, &peers, &runtime).await?;
        join_group(recovered, config, Arc::new(options), peers, runtime).await
    })
}

/// A node whose committed entries are applied, and that does not take part in its group yet.
struct Recovered<R> {
    machine: MachineAdapter<R>,
    store: LogStore<R>,
    time: ClusterTime,
    time_file: TimeFile,
    elections: ElectionState,
    candidacy: Candidacy,
    term_skip: TermSkip,
    reject_sends: RejectSends,
    reclaim_plan: ReclaimPlan,
}

/// Restores the state from the snapshot and the log.
async fn recover<R: AsyncRuntime>(
    options: &Options,
    store: Store,
    machine: Box<dyn StateMachine>,
    peers: &Arc<dyn Peers>,
    runtime: &Runtime,
) -> Result<Recovered<R>, Error> {
    let Store { log, snapshots, time: time_file } = store;
    log.disregard(snapshots.lent_space());
    make_space_for_votes(&log, &snapshots).await?;
    check_node_id(&log, options.node).await?;

    let reject_sends = machine.reject_sends();
    let mut machine = MachineAdapter::<R>::new(machine, log.clone(), snapshots.clone(), runtime.clone(), options);
    let snapshot = restore(&machine).await?;
    // Do this before the first message is stored, or a disk that fills up right away could never be reclaimed.
    reserve_space(&machine.shared, Reserve::Normal).await;

    let restored = machine.state.lock().meta.last;
    let time = resume_time(&log, restored, &time_file, peers, runtime).await?;

    let vote = types::raft_vote(log.state().vote);
    let elections = ElectionState::new(options.node, vote, options.election_timeout_max, runtime.clock.clone());
    // A follower takes a request as a whole, and may have less than a segment left.
    let append_bytes = options.max_append_bytes.min(log.segment_bytes() / 4);
    let mut store = LogStore::<R>::new(log.clone(), time.clone(), elections.clone(), append_bytes);
    let corruption = store.corruption();
    let typed_error = |error| corruption_or(&corruption, error);
    let reclaim_plan = replay(&mut machine, &mut store, snapshot).await.map_err(typed_error)?;

    let required_end = required_log_end(&mut machine, &mut store, options, &**peers).await;
    let candidacy = Candidacy::new(required_end.map_err(typed_error)?);
    let term_skip = term_skip(&log, vote.leader_id.term, runtime);

    Ok(Recovered { machine, store, time, time_file, elections, candidacy, term_skip, reject_sends, reclaim_plan })
}

/// Builds openraft around the recovered state, and spawns the node's tasks.
async fn join_group<R: AsyncRuntime>(
    recovered: Recovered<R>,
    config: Arc<Config>,
    options: Arc<Options>,
    peers: Arc<dyn Peers>,
    runtime: Runtime,
) -> Result<Node, Error> {
    let Recovered { machine, store, time, time_file, elections, candidacy, term_skip, reject_sends, reclaim_plan } =
        recovered;
    let log = machine.shared.log.clone();
    let backlog = store.backlog();
    let corruption = store.corruption();
    let typed_error = |error| corruption_or(&corruption, error);

    let contact = Arc::new(FollowerContact::new(options.node));
    let admission =
        Admission::new(options.node, log.clone(), Arc::clone(&contact), runtime.clock.clone(), options.max_lease());
    let admission = Arc::new(admission);
    let clients = Arc::new(ClientContext {
        admission: Arc::clone(&admission),
        peers: Arc::clone(&peers),
        term_skip: term_skip.clone(),
        log,
        clock: runtime.clock.clone(),
        tasks: runtime.tasks.clone(),
        contact: Arc::clone(&contact),
        candidacy: candidacy.clone(),
        elections: elections.clone(),
        options: Arc::clone(&options),
        round_trips: Mutex::default(),
    });
    let network = ClientFactory(Arc::clone(&clients));

    let shared = Arc::clone(&machine.shared);
    let raft = Raft::build(options.node, config, network, store, machine.clone()).await;
    let raft = raft.map_err(|fatal| typed_error(Error::Stopped(chain(&fatal).to_string())))?;
    shared.tracker.lock().running = true;

    let parts =
        CoreParts { contact, candidacy, elections: elections.clone(), term_skip, options: Arc::clone(&options) };
    let core = Arc::new(Core::new(raft, machine, parts));
    core.run().await.map_err(typed_error)?;

    let limits = DiskLimits { backlog, admission: Arc::clone(&admission) as _, reject_sends };
    let batcher = Batcher::new(Box::new(RaftProposer(Arc::clone(&core))), limits, time.clone(), runtime.clone());
    let time_saver = save_time_loop(time.clone(), time_file, runtime.clone());
    let time_saver = runtime.tasks.spawn("raft-time", OnFailure::StopNode, time_saver).abort_on_drop();
    let [campaign, announcer] = spawn_elections(&core, clients);
    let tasks = [time_saver, campaign, announcer];

    Ok(assemble(NodeParts {
        engine: core,
        elections,
        shared,
        batcher,
        admission,
        peers,
        time,
        options,
        runtime,
        reclaim_plan,
        tasks,
    }))
}

/// Returns the corruption that caused `error`, if any did. openraft reports it only as text.
fn corruption_or(corruption: &OnceLock<kubemq_storage::Error>, error: Error) -> Error {
    corruption.get().map_or(error, |corruption| Error::Storage(corruption.clone()))
}

/// Continues cluster time from the newest timestamp of the restored state and the log.
async fn resume_time(
    log: &Log,
    restored: Stamp,
    file: &TimeFile,
    peers: &Arc<dyn Peers>,
    runtime: &Runtime,
) -> Result<ClusterTime, Error> {
    let last = last_stamp(log).await?.filter(|last| last.time > restored.time).unwrap_or(restored);
    let saved_time = file.read(runtime).await;

    let peers = Arc::clone(peers);
    let peer_clock = Box::new(move || peers.earliest_wall_time());
    Ok(ClusterTime::new(runtime.clock.clone(), peer_clock, last, saved_time.as_ref()))
}

fn term_skip(log: &Log, term: u64, runtime: &Runtime) -> TermSkip {
    match log.state().last {
        Some(_) => TermSkip::new(term, &runtime.random.branch("term")),
        // A node that starts without a log has nothing to forget.
        None => TermSkip::default(),
    }
}

/// Spawns the task that campaigns and the one that announces a win.
fn spawn_elections<R: AsyncRuntime>(core: &Arc<Core<R>>, clients: Arc<ClientContext>) -> [AbortOnDrop<()>; 2] {
    let tasks = clients.tasks.clone();

    let campaign = Arc::clone(core).campaign();
    let watch = Arc::clone(core).watch_for_cut_off_leader(Arc::clone(&clients.peers));
    let campaign = tasks.spawn("raft-elections", OnFailure::StopNode, async move {
        tokio::select! {
            biased;
            () = campaign => {}
            () = watch => {}
        }
    });

    let announcer = clients.announce_wins::<R>(Arc::clone(core) as Arc<dyn Engine>);
    let announcer = tasks.spawn("raft-wins", OnFailure::StopNode, announcer);
    [campaign.abort_on_drop(), announcer.abort_on_drop()]
}

/// If this node's log may be incomplete, returns the entry that a candidate's log must reach.
async fn required_log_end<R: AsyncRuntime>(
    machine: &mut MachineAdapter<R>,
    store: &mut LogStore<R>,
    options: &Options,
    peers: &dyn Peers,
) -> Result<Option<LogId>, Error> {
    if !options.may_lack_entries {
        return Ok(None);
    }
    // The stored commit index can lag, so the latest membership may be in an entry that is not applied yet.
    let state = StorageHelper::new(store, machine).get_membership().await;
    let state = state.map_err(|error| Error::Stopped(chain(&error).to_string()))?;
    let membership = state.effective().membership();
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let voting = membership.nodes().filter(|(id, _)| voters.contains(id));
    let voters: BTreeMap<u64, Member> = voting.map(|(id, member)| (*id, member.clone())).collect();
    if voters.keys().all(|id| *id == options.node) {
        return Ok(None);
    }
    let last = machine.shared.log.state().last;
    Ok(peers.compare_logs(LogEnd { node: options.node, last, voters }).await?)
}

/// Gives the log the space of a snapshot reserve if it has no other. An older version may have used up all of it.
async fn make_space_for_votes(log: &Log, snapshots: &Snapshots) -> Result<(), Error> {
    if !log.has_space_for_votes() && log.allocate(0).await.is_err_and(|error| error.is_disk_full()) {
        snapshots.release(Reserve::Normal).await?;
        log.allocate(0).await.ok();
    }
    Ok(())
}

/// Checks that the log belongs to this node, or records the node id if the log has none.
async fn check_node_id(log: &Log, node: u64) -> Result<(), Error> {
    match log.state().node_id {
        Some(found) if found == node => Ok(()),
        Some(found) => Err(Error::WrongNode { found, expected: node }),
        None => Ok(log.save_node_id(node).await?),
    }
}

/// Returns the timestamp of the last log entry that has one.
pub(crate) async fn last_stamp(log: &Log) -> Result<Option<Stamp>, Error> {
    let state = log.state();
    let first = state.purged.map_or(0, |purged| purged.index + 1);
    let mut to = state.last.map_or(0, |last| last.index + 1);
    while to > first {
        let from = to.saturating_sub(TIMESTAMP_SEARCH_ENTRIES).max(first);
        let entries = log.entries(from, to, u64::MAX).await?;
        if let Some(stamp) = entry_format::last_stamp(&entries) {
            return Ok(Some(stamp));
        }
        to = from;
    }
    Ok(None)
}

struct NodeParts {
    engine: Arc<dyn Engine>,
    elections: ElectionState,
    shared: Arc<Shared>,
    batcher: Batcher,
    admission: Arc<Admission>,
    peers: Arc<dyn Peers>,
    time: ClusterTime,
    options: Arc<Options>,
    runtime: Runtime,
    reclaim_plan: ReclaimPlan,
    tasks: [AbortOnDrop<()>; 3],
}

fn assemble(parts: NodeParts) -> Node {
    let NodeParts { engine, elections, shared, batcher, admission, peers, time, options, runtime, reclaim_plan, tasks } =
        parts;
    let [time_saver, campaign, announcer] = tasks;
    let (sender, status) = watch::channel(engine.status());
    let (requests, receiver) = mpsc::channel(SNAPSHOT_REQUEST_CAPACITY);
    let status_publisher = {
        let engine = Arc::clone(&engine);
        let time = time.clone();
        let tasks = runtime.tasks.clone();
        async move {
            let publish = |status: Status| {
                time.set_leader(status.is_leader());
                sender.send(status);
            };
            engine.publish_status(&publish).await;
            // A requested shutdown aborts this task first, so reaching this line is a failure.
            tasks.fail("consensus");
        }
    };
    let maintenance = Maintenance {
        engine: Arc::clone(&engine),
        shared: Arc::clone(&shared),
        batcher: batcher.clone(),
        admission: Arc::clone(&admission),
        options: Arc::clone(&options),
        requests: receiver,
        reclaim_plan,
        last_requested_snapshot: None,
        last_snapshot: runtime.clock.now(),
        dead_bytes: engine.live_bytes().map(DeadBytes::new),
        early_snapshots: EarlySnapshotSchedule::default(),
        snapshots: RetryState::default(),
        reclaiming: RetryState::default(),
    };
    let changes = MembershipChanges::new(Arc::clone(&engine), runtime.clock.clone());
    let finishing = changes.clone().finish_abandoned(status.clone());
    let tasks = vec![
        time_saver,
        campaign,
        announcer,
        runtime.tasks.spawn("raft-changes", OnFailure::StopNode, finishing).abort_on_drop(),
        runtime.tasks.spawn("raft-status", OnFailure::StopNode, status_publisher).abort_on_drop(),
        runtime.tasks.spawn("raft-maintenance", OnFailure::StopNode, maintenance.run()).abort_on_drop(),
    ];
    let inner = SyncArc::new(NodeInner {
        engine,
        shared,
        batcher,
        admission,
        peers,
        time,
        status,
        options,
        runtime,
        changes,
        barrier: Mutex::default(),
        handed_over_term: Mutex::default(),
        suspended: watch::channel(false).0,
        elections,
        requests,
    });

    let node = Node(inner, SyncArc::new(Mutex::new(tasks)));
    spawn_disk_tasks(&node);
    node
}

/// Spawns the tasks that react to a full or blocked disk. They need the assembled node.
fn spawn_disk_tasks(node: &Node) {
    let parked = ParkedEntries::new(node.without_tasks()).run();
    let parked = node.0.runtime.tasks.spawn("raft-admission", OnFailure::StopNode, parked);
    let blocked = node.without_tasks().resign_while_blocked();
    let blocked = node.0.runtime.tasks.spawn("raft-blocked", OnFailure::StopNode, blocked);
    node.1.lock().extend([parked.abort_on_drop(), blocked.abort_on_drop()]);
}
