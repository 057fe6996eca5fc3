//! Limits: the write path.

use kubemq_node::limits as node;
use kubemq_raft::limits as raft;

use crate::config::keys;
use crate::limits::Limit;
use crate::limits::LimitValue::{Configured, Fixed};
use crate::quantity::Quantity::{Bytes, Count, Time};

pub(super) static LIMITS: &[Limit] = &[
    Limit {
        value: Fixed(Count(node::outbox::MAX_PENDING_OPERATIONS as u64)),
        what: "operations on this node that are waiting to be batched",
        reached: "publishers wait",
        metric: "kubemq_buffer_used{buffer=\"outbox_operations\"}",
        test: "publishers_get_backpressure",
    },
    Limit {
        value: Fixed(Bytes(node::outbox::MAX_PENDING_BYTES as u64)),
        what: "bytes of the operations on this node that are waiting to be batched",
        reached: "publishers wait",
        metric: "kubemq_buffer_used{buffer=\"outbox_bytes\"}",
        test: "publishers_get_backpressure",
    },
    Limit {
        value: Fixed(Count(node::outbox::WINDOW as u64)),
        what: "unconfirmed batches from this node",
        reached: "the next batch collects more operations",
        metric: "kubemq_commit_seconds",
        test: "small_submissions_accumulate_behind_two_batches",
    },
    Limit {
        value: Fixed(Count(node::outbox::DEEP_WINDOW as u64)),
        what: "unconfirmed batches from this node while at least 512 operations are waiting",
        reached: "the next batch waits",
        metric: "kubemq_commit_seconds",
        test: "publishers_get_backpressure",
    },
    Limit {
        value: Fixed(Bytes(node::outbox::MAX_UNCONFIRMED_BYTES as u64)),
        what: "bytes of unconfirmed batches from this node; a single batch may be larger",
        reached: "the next batch waits",
        metric: "kubemq_commit_seconds",
        test: "large_batches_go_one_after_another",
    },
    Limit {
        value: Fixed(Time(node::outbox::LEASE_TIMEOUT)),
        what: "time that a batch waits for a new leader's lease",
        reached: "it fails with an error saying that nothing was stored",
        metric: "kubemq_errors_count",
        test: "without_a_lease_a_batch_fails_at_its_deadline",
    },
    Limit {
        value: Fixed(Time(node::leadership::LEADER_TIMEOUT)),
        what: "time that a call waits for a leader",
        reached: "it fails with an error saying that there is no leader",
        metric: "kubemq_errors_count",
        test: "a_timeout_without_a_leader_reports_that_nothing_was_stored",
    },
    Limit {
        value: Fixed(Time(node::service::FAILOVER_TIMEOUT)),
        what: "time for which a node without a leader stays ready",
        reached: "`/ready` fails, and so does a receive that finds nothing",
        metric: "kubemq_ready",
        test: "a_node_without_a_leader_becomes_unready_and_then_goes_out_of_service",
    },
    Limit {
        value: Fixed(Time(node::service::OUT_OF_SERVICE_TIMEOUT)),
        what: "time for which a node keeps its clients while it has no leader or repairs its files",
        reached: "it rejects calls and closes its client connections",
        metric: "kubemq_ready",
        test: "a_node_without_a_leader_becomes_unready_and_then_goes_out_of_service",
    },
    Limit {
        value: Fixed(Time(node::service::CATCH_UP_TIMEOUT)),
        what: "time for which a node keeps its clients while it catches up with a new leader",
        reached: "it rejects calls and closes its client connections",
        metric: "kubemq_ready",
        test: "a_node_keeps_its_clients_while_it_catches_up_with_a_new_leader",
    },
    Limit {
        value: Fixed(Time(node::take::FAILOVER_GRACE_PERIOD)),
        what: "time that a receive with a shorter timeout waits for a leader; other receives wait for their own timeout",
        reached: "the response is empty",
        metric: "kubemq_raft_leader",
        test: "a_take_without_a_leader_returns_empty_after_its_wait",
    },
    Limit {
        value: Fixed(Count(raft::batcher::MAX_QUEUED_OPERATIONS as u64)),
        what: "operations at the leader that are waiting to go into a log entry",
        reached: "the batch is rejected and resubmitted",
        metric: "kubemq_buffer_used{buffer=\"batcher_operations\"}",
        test: "a_full_queue_rejects_new_batches_and_keeps_accepted_ones",
    },
    Limit {
        value: Fixed(Bytes(raft::batcher::MAX_QUEUED_BYTES as u64)),
        what: "bytes of the operations at the leader that are waiting to go into a log entry; a single batch may be larger",
        reached: "the batch is rejected and resubmitted",
        metric: "kubemq_buffer_used{buffer=\"batcher_bytes\"}",
        test: "a_full_queue_rejects_new_batches_and_keeps_accepted_ones",
    },
    Limit {
        value: Fixed(Bytes(raft::backlog::MAX_UNWRITTEN_BYTES as u64)),
        what: "log entries that the leader has sent to its followers but not yet written to its own disk",
        reached: "writes wait for the leader's disk",
        metric: "kubemq_buffer_used{buffer=\"unwritten_bytes\"}",
        test: "a_leader_proposes_nothing_while_its_disk_is_too_far_behind",
    },
    Limit {
        value: Configured(&keys::STALL_TIMEOUT),
        what: "time for which a disk, a follower or a connection between nodes may be stalled, in seconds",
        reached: "the node is reported as unhealthy, hands over if it leads, and sends its clients away",
        metric: "kubemq_node_problem",
        test: "a_leader_whose_disk_hangs_is_reported_and_hands_over",
    },
    Limit {
        value: Fixed(Bytes(raft::batch::MAX_OPERATION_BYTES as u64)),
        what: "size of one operation, or of operations that are applied together",
        reached: "the batch is rejected",
        metric: "none: clients reach `grpc.bodyLimit` first",
        test: "a_batch_that_violates_the_limits_is_rejected",
    },
    Limit {
        value: Fixed(Count(raft::batcher::MAX_IN_FLIGHT as u64)),
        what: "log entries that are proposed but not yet committed",
        reached: "the next entry collects more operations",
        metric: "kubemq_commit_seconds",
        test: "an_entry_holds_the_batches_that_arrived_during_earlier_commits",
    },
    Limit {
        value: Fixed(Count(raft::batcher::MAX_FULL_IN_FLIGHT as u64)),
        what: "log entries that are proposed but not yet committed, when the next entry is full",
        reached: "the next entry waits",
        metric: "kubemq_commit_seconds",
        test: "full_entries_do_not_wait_for_earlier_ones",
    },
    Limit {
        value: Fixed(Count(raft::batch::MAX_OPERATIONS as u64)),
        what: "operations in one log entry; a single Kafka batch may have more",
        reached: "the rest go into the next entry",
        metric: "kubemq_log_entries_total",
        test: "entries_are_bounded_and_stamps_increase",
    },
    Limit {
        value: Fixed(Bytes(raft::batch::MAX_BYTES as u64)),
        what: "size of one log entry; a single operation may be larger",
        reached: "the rest go into the next entry",
        metric: "kubemq_log_entries_total",
        test: "entries_are_bounded_and_stamps_increase",
    },
    Limit {
        value: Fixed(Bytes(raft::batch::MAX_LARGE_BYTES as u64)),
        what: "size of one log entry when operations are large; a single operation may be larger",
        reached: "the rest go into the next entry",
        metric: "kubemq_log_entries_total",
        test: "large_operations_make_smaller_entries",
    },
];
