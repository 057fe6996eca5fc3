//! Limits: replication and the cluster.

use kubemq_node::limits as node;
use kubemq_raft::limits as raft;
use kubemq_wire::limits as wire;

use crate::limits::Limit;
use crate::limits::LimitValue::Fixed;
use crate::quantity::Quantity::{Bytes, Count, Time};

pub(super) static LIMITS: &[Limit] = &[
    Limit {
        value: Fixed(Bytes(raft::options::RETENTION_BYTES)),
        what: "log retained for a slow follower, or a quarter of the log if that is more",
        reached: "the follower is sent a snapshot",
        metric: "kubemq_store_bytes",
        test: "a_follower_behind_the_purge_point_gets_the_snapshot_with_its_bodies",
    },
    Limit {
        value: Fixed(Bytes(raft::options::WINDOW_BYTES as u64)),
        what: "unacknowledged entries sent to one follower",
        reached: "no more entries are sent to that follower",
        metric: "kubemq_raft_follower_lag_entries",
        test: "a_slow_peer_is_sent_no_more_than_the_window",
    },
    Limit {
        value: Fixed(Time(raft::options::APPEND_STALL_TIMEOUT)),
        what: "time in which a replication stream moves no data and the follower does not report it as open",
        reached: "the stream is reopened, with twice the time",
        metric: "kubemq_raft_follower_lag_entries",
        test: "only_a_stream_with_requests_in_flight_can_stall",
    },
    Limit {
        value: Fixed(Time(raft::options::MAX_STALL)),
        what: "time in which a transfer of entries or of a snapshot makes no progress at all",
        reached: "the transfer starts again",
        metric: "kubemq_raft_follower_lag_entries",
        test: "only_a_stream_with_requests_in_flight_can_stall",
    },
    Limit {
        value: Fixed(Count(raft::elections::MAX_TIMEOUT_DOUBLINGS as u64)),
        what: "times that the election timeout doubles while elections fail",
        reached: "it stays at that length",
        metric: "kubemq_raft_term",
        test: "the_timeout_doubles_with_each_failed_election_up_to_a_limit",
    },
    Limit {
        value: Fixed(Bytes(node::outgoing::MAX_QUEUED_BYTES as u64)),
        what: "data buffered for another node that is not reading",
        reached: "the link is closed and reopened; client requests continue",
        metric: "`kubemq_raft_follower_lag_entries` shows that the other node is behind",
        test: "the_queue_closes_when_the_peer_stops_reading",
    },
    Limit {
        value: Fixed(Bytes(node::outgoing::MAX_BEST_EFFORT_BYTES as u64)),
        what: "events, commands and queries buffered for subscribers on another node",
        reached: "further messages are dropped",
        metric: "kubemq_subscribers_dropped_total",
        test: "the_queue_closes_when_the_peer_stops_reading",
    },
    Limit {
        value: Fixed(Time(node::serve::LINK_SILENCE_TIMEOUT)),
        what: "silence of another node on its link",
        reached: "the link is closed, and the messages that its consumers hold are delivered again",
        metric: "`kubemq cluster status` shows that the node does not respond",
        test: "a_frozen_follower_loses_its_messages",
    },
    Limit {
        value: Fixed(Count(node::serve::MAX_WAITING as u64)),
        what: "consumers and requests from one node that are waiting on another node",
        reached: "further ones are rejected",
        metric: "kubemq_queue_polls",
        test: "waiting_requests_on_a_link_are_bounded",
    },
    Limit {
        value: Fixed(Count(node::remote_events::MAX_BUFFERED_EVENTS as u64)),
        what: "stored events buffered on a follower for one member of a consumer group",
        reached: "further events stay on the leader, for any member to take",
        metric: "none: other members receive the events",
        test: "a_group_member_on_a_follower_reads_a_backlog_that_exceeds_its_buffer",
    },
    Limit {
        value: Fixed(Count(node::member::MAX_RECENT_SPANS as u64)),
        what: "ranges of recently delivered events remembered for a new leader, per member of a consumer group",
        reached: "older events may be redelivered after a leader change",
        metric: "none: the group's offset is saved every half second",
        test: "recently_consumed_spans_are_bounded",
    },
    Limit {
        value: Fixed(Time(node::followers::CLAIM_TIMEOUT)),
        what: "time for nodes to report their clients' unacknowledged messages to a new leader",
        reached: "the leader delivers the messages that no node has claimed",
        metric: "none: it elapses once per leader change",
        test: "a_leader_waits_for_the_claims_of_connected_followers",
    },
    Limit {
        value: Fixed(Time(raft::resync::MAX_RETRY_BACKOFF)),
        what: "backoff between the failed attempts of a resync",
        reached: "the leader keeps trying at this interval",
        metric: "kubemq_resync_failed_attempts",
        test: "the_backoff_of_a_resync_is_bounded",
    },
    Limit {
        value: Fixed(Bytes(wire::MAX_PEER_MESSAGE_BYTES as u64)),
        what: "size of one message from another node",
        reached: "the connection is closed",
        metric: "none: no log entry is that large",
        test: "an_oversized_message_is_rejected_by_its_length",
    },
    Limit {
        value: Fixed(Bytes(wire::MAX_HANDSHAKE_BYTES as u64)),
        what: "size of a handshake message between nodes",
        reached: "the connection is closed",
        metric: "none: no handshake is that large",
        test: "an_oversized_message_is_rejected_by_its_length",
    },
];
