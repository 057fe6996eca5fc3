//! One run: its configuration and its report.

use std::fmt;

use crate::excuses::Excuses;
use crate::faults::FaultPlan;
use crate::nodes_scenario::{
    amqp, bindings, disks, kafka, management, mirrors, operators, rules, streams, transactions,
};
use crate::world::Failure;

/// A bug that is planted on purpose, to check that the simulation detects it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PlantedBug {
    /// No bug.
    #[default]
    Nothing,
    /// Syncs report success without making anything durable.
    AckBeforeSync,
    /// A node applies writes in the iteration order of a hash map instead of log order.
    HashOrder,
    /// A subscriber's offset is saved before its connection has accepted any event (`early-place`).
    EarlyOffset,
    /// A Get receives its response before the preceding settlements are applied (`early-answer`).
    EarlyResponse,
    /// A producer receives its confirmation before the message is synced.
    EarlyReceipt,
    /// A node that ran standalone discards its files when it is given peers, even if it holds messages.
    JoinDiscards,
    /// A job removes a message without counting it.
    UncountedStep,
    /// The commit of a subscription from before a reset is accepted after it.
    LateCommit,
    /// A reset is committed without its audit record.
    UnrecordedReset,
    /// The tick of a schedule is stored without its progress.
    UnsavedTick,
    /// The progress of a schedule covers a tick that was not stored.
    SkippedTick,
    /// A Kafka batch that is sent again is not recognized.
    UnnumberedRetry,
    /// An old commit of a Kafka group is applied after later ones.
    UnfencedCommit,
    /// The abort of a Kafka transaction commits it.
    VisibleAbort,
    /// The commit of a Kafka transaction is acknowledged, but aborts it.
    DroppedCommit,
    /// The first records of a Kafka transaction are aborted, and the rest goes on.
    SplitTransaction,
    /// The offset that a Kafka transaction sends takes effect at once.
    EarlyGroupOffset,
    /// A Kafka consumer gets its group's offset while a transaction has a newer one pending.
    IgnoredPendingOffset,
    /// A Kafka producer keeps its epoch after it has repeated an EndTxn, whose first copy can end the next transaction.
    UnguardedEnd,
    /// A copy for a mirror does not say where the one before it ended.
    UnchainedCopy,
    /// A binding ignores the end of its node's lease.
    NoFence,
    /// The errors of a partial outage count against their messages.
    BlamedOutage,
    /// The reads that verify an upload do not reach the bucket.
    UnreadUpload,
    /// The leader deletes objects without regard to the kept backups.
    IgnoredBackups,
    /// A restored node takes the bucket while the original cluster runs.
    SecondOwner,
    /// An AMQP message is published again without its sender's knowledge.
    RepeatedPublish,
    /// No AMQP delivery is marked as redelivered.
    UnmarkedRedelivery,
    /// A rejected AMQP message is dropped instead of dead-lettered.
    DroppedDeadLetter,
    /// A new AMQP queue has a binding of an earlier queue of the same name.
    InheritedBinding,
    /// One of the [bugs](rules::planted_bugs) that the workloads of the scenes `rules` and `jobs` plant.
    Named(&'static str),
}

impl PlantedBug {
    /// Parses the value of `--plant`.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let all = [
            Self::Nothing,
            Self::AckBeforeSync,
            Self::HashOrder,
            Self::EarlyOffset,
            Self::EarlyResponse,
            Self::EarlyReceipt,
            Self::JoinDiscards,
            Self::UncountedStep,
            Self::LateCommit,
            Self::UnrecordedReset,
            Self::UnsavedTick,
            Self::SkippedTick,
            Self::UnnumberedRetry,
            Self::UnfencedCommit,
            Self::VisibleAbort,
            Self::DroppedCommit,
            Self::SplitTransaction,
            Self::EarlyGroupOffset,
            Self::IgnoredPendingOffset,
            Self::UnguardedEnd,
            Self::UnchainedCopy,
            Self::NoFence,
            Self::BlamedOutage,
            Self::UnreadUpload,
            Self::IgnoredBackups,
            Self::SecondOwner,
            Self::RepeatedPublish,
            Self::UnmarkedRedelivery,
            Self::DroppedDeadLetter,
            Self::InheritedBinding,
        ];
        let named = [Scenario::Rules, Scenario::Jobs]
            .into_iter()
            .flat_map(rules::planted_bugs)
            .map(|(name, _)| Self::Named(name));
        all.into_iter().chain(named).find(|planted_bug| planted_bug.to_string() == name)
    }
}

impl fmt::Display for PlantedBug {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Nothing => "nothing",
            Self::AckBeforeSync => "ack-before-sync",
            Self::HashOrder => "hash-order",
            Self::EarlyOffset => "early-place",
            Self::EarlyResponse => "early-answer",
            Self::EarlyReceipt => "early-receipt",
            Self::JoinDiscards => "join-discards",
            Self::UncountedStep => "uncounted-step",
            Self::LateCommit => "late-commit",
            Self::UnrecordedReset => "unrecorded-reset",
            Self::UnsavedTick => "unsaved-tick",
            Self::SkippedTick => "skipped-tick",
            Self::UnnumberedRetry => "unnumbered-retry",
            Self::UnfencedCommit => "unfenced-commit",
            Self::VisibleAbort => "visible-abort",
            Self::DroppedCommit => "dropped-commit",
            Self::SplitTransaction => "split-transaction",
            Self::EarlyGroupOffset => "early-group-offset",
            Self::IgnoredPendingOffset => "ignored-pending-offset",
            Self::UnguardedEnd => "unguarded-end",
            Self::UnchainedCopy => "unchained-copy",
            Self::NoFence => "no-fence",
            Self::BlamedOutage => "blamed-outage",
            Self::UnreadUpload => "unread-upload",
            Self::IgnoredBackups => "ignored-backups",
            Self::SecondOwner => "second-owner",
            Self::RepeatedPublish => "repeated-publish",
            Self::UnmarkedRedelivery => "unmarked-redelivery",
            Self::DroppedDeadLetter => "dropped-dead-letter",
            Self::InheritedBinding => "inherited-binding",
            Self::Named(name) => name,
        })
    }
}

/// The system and workload that a run simulates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scenario {
    /// Only Raft and the log, with a state machine that just records writes.
    Raft,
    /// Whole nodes: everything below the gRPC handlers.
    #[default]
    Nodes,
    /// Whole nodes that find their cluster through their peers, and an operator who makes mistakes.
    Operators,
    /// Whole nodes, and an operator who runs jobs and schedules, and resets offsets.
    Management,
    /// Whole nodes, and clients that use channel rules.
    Rules,
    /// Whole nodes, and workers on queues with turns, limits, unique keys and leases.
    Jobs,
    /// Whole nodes, with Kafka producers and group members.
    Kafka,
    /// Whole nodes, with the binding engine and a model of its target.
    Bindings,
    /// Whole nodes that pack, compact and trim topics while clients read them.
    Streams,
    /// Whole nodes, with Kafka transactions whose requests are delayed and repeated.
    Transactions,
    /// Whole nodes, with copiers that fill a mirror until its cutover.
    Mirrors,
    /// Whole nodes on small disks of unequal sizes, and a log that loses its end.
    Disks,
    /// Whole nodes that offload topics and keep backups in a bucket that fails.
    Buckets,
    /// Whole nodes, with AMQP connections that publish, consume, dead-letter and own exclusive queues.
    Amqp,
}

impl Scenario {
    /// Parses the value of `--scene`.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        [
            Self::Raft,
            Self::Nodes,
            Self::Operators,
            Self::Management,
            Self::Rules,
            Self::Jobs,
            Self::Kafka,
            Self::Bindings,
            Self::Streams,
            Self::Transactions,
            Self::Mirrors,
            Self::Disks,
            Self::Buckets,
            Self::Amqp,
        ]
        .into_iter()
        .find(|scenario| scenario.to_string() == name)
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Raft => "raft",
            Self::Nodes => "nodes",
            Self::Operators => "operators",
            Self::Management => "management",
            Self::Rules => "rules",
            Self::Jobs => "jobs",
            Self::Kafka => "kafka",
            Self::Bindings => "bindings",
            Self::Streams => "streams",
            Self::Transactions => "transactions",
            Self::Mirrors => "mirrors",
            Self::Disks => "disks",
            Self::Buckets => "buckets",
            Self::Amqp => "amqp",
        })
    }
}

/// The configuration of a run.
#[derive(Clone, Debug)]
pub struct RunConfig {
    /// The scenario to run.
    pub scenario: Scenario,
    /// The seed of all randomness.
    pub seed: u64,
    /// How long faults are injected, in simulated seconds.
    pub seconds: u64,
    /// Whether the trace is kept as text.
    pub trace: bool,
    /// The planted bug.
    pub planted_bug: PlantedBug,
    /// The faults, drawn from the seed unless given.
    pub plan: Option<FaultPlan>,
}

impl RunConfig {
    /// Returns the configuration that a sweep uses for `seed`.
    #[must_use]
    pub fn new(scenario: Scenario, seed: u64, seconds: u64) -> Self {
        Self { scenario, seed, seconds, trace: false, planted_bug: PlantedBug::Nothing, plan: None }
    }

    /// Returns the faults of this run.
    #[must_use]
    pub fn plan(&self) -> FaultPlan {
        self.plan.clone().unwrap_or_else(|| match self.scenario {
            Scenario::Raft => crate::raft_scenario::fault_plan(self.seed, self.seconds),
            Scenario::Nodes => FaultPlan::draw(self.seed, self.seconds),
            Scenario::Operators => operators::fault_plan(self.seed, self.seconds),
            Scenario::Management | Scenario::Kafka => management::fault_plan(self.seed, self.seconds),
            Scenario::Rules | Scenario::Jobs => rules::fault_plan(self.seed, self.seconds),
            Scenario::Streams | Scenario::Transactions | Scenario::Mirrors | Scenario::Buckets => {
                streams::fault_plan(self.seed, self.seconds)
            }
            Scenario::Amqp => amqp::fault_plan(self.seed, self.seconds),
            Scenario::Disks => disks::fault_plan(self.seed, self.seconds),
            Scenario::Bindings => bindings::fault_plan(self.seed, self.seconds),
        })
    }

    /// Returns the command that repeats this run.
    #[must_use]
    pub fn command(&self) -> String {
        let mut command = format!("tests/run sim --seed {} --seconds {}", self.seed, self.seconds);
        if self.scenario != Scenario::default() {
            command.push_str(&format!(" --scene {}", self.scenario));
        }
        if self.planted_bug != PlantedBug::Nothing {
            command.push_str(&format!(" --plant {}", self.planted_bug));
        }
        command
    }
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct RunReport {
    /// The hash of the trace.
    pub hash: u64,
    /// The trace, if it was requested.
    pub trace: String,
    /// Simulated nanoseconds.
    pub simulated: u64,
    /// How many times tasks were polled.
    pub polls: u64,
    /// Counters of the work done, formatted for the report.
    pub stats: String,
    /// The exceptions to the guarantees that the model accepted.
    pub excuses: Excuses,
    /// Why it failed, if it did.
    pub failure: Option<Failure>,
}

/// Runs a simulation with the tripwires armed. Call it on a new thread: state left on a reused thread would change what
/// the tripwires count.
#[must_use]
pub fn run(config: &RunConfig) -> RunReport {
    crate::tripwire::arm();
    let mut report = match config.scenario {
        Scenario::Raft => crate::raft_scenario::run(config),
        Scenario::Nodes => crate::nodes_scenario::run(config),
        Scenario::Operators => operators::run(config),
        Scenario::Management => management::run(config),
        Scenario::Rules | Scenario::Jobs => rules::run(config),
        Scenario::Kafka => kafka::run(config),
        Scenario::Bindings => bindings::run(config),
        Scenario::Streams => streams::run(config),
        Scenario::Transactions => transactions::run(config),
        Scenario::Mirrors => mirrors::run(config),
        Scenario::Amqp => amqp::run(config),
        Scenario::Disks => disks::run(config),
        Scenario::Buckets => streams::buckets::run(config),
    };
    // With tracing on, the nodes also log, and each log line reads the system clock.
    if let Err(reason) = crate::tripwire::check()
        && !config.trace
        && report.failure.is_none()
    {
        report.failure = Some(Failure { seed: config.seed, at: report.simulated, reason });
    }
    report
}
