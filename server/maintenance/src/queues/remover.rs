//! What the tasks that remove queue messages share. Their work is in `expiry` and `removals`.

use kubemq_policy::rules::Rules;
use kubemq_replica::catalog::Catalog;
use kubemq_replica::dispatch::SharedState;
use kubemq_replica::{ClusterClock, IndexMemory, MessageStore, Proposer, Replica};
use kubemq_runtime::Clock;

use crate::shared_rules::MemberRules;

/// Removes messages that have expired, or must make way, from their queues.
pub(crate) struct Remover {
    pub(super) clock: Clock,
    pub(super) time: ClusterClock,
    pub(super) shared_state: SharedState,
    pub(super) catalog: Catalog,
    pub(super) rules: Rules,
    pub(super) members: MemberRules,
    pub(super) index_memory: IndexMemory,
    pub(super) messages: MessageStore,
    pub(super) proposer: Proposer,
}

impl Remover {
    pub(crate) fn new(replica: &Replica) -> Self {
        Self {
            clock: replica.runtime().clock.clone(),
            time: replica.clock(),
            shared_state: replica.shared_state().clone(),
            catalog: Catalog::new(replica),
            rules: replica.rules().clone(),
            members: MemberRules::new(replica),
            index_memory: replica.status().index_memory().clone(),
            messages: replica.messages(),
            proposer: replica.proposer(),
        }
    }
}
