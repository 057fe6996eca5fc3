//! Limits: Kafka transactions.

use kubemq_broker::limits as broker;
use kubemq_node::limits as node;

use crate::config::keys;
use crate::limits::Limit;
use crate::limits::LimitValue::{Configured, Fixed};
use crate::quantity::Quantity::{Bytes, Count, Time};

pub(super) static LIMITS: &[Limit] = &[
    Limit {
        value: Configured(&keys::KAFKA_MAX_TRANSACTION_TIMEOUT),
        what: "timeout that a producer asks for its transactions",
        reached: "the producer fails at its start with INVALID_TRANSACTION_TIMEOUT",
        metric: "none: the client gets a response",
        test: "a_transaction_is_aborted_after_its_timeout_which_the_broker_limits",
    },
    Limit {
        value: Fixed(Bytes(broker::MAX_NAME_BYTES as u64)),
        what: "length of a transactional id",
        reached: "the producer fails at its start with TRANSACTIONAL_ID_AUTHORIZATION_FAILED, and the node logs why",
        metric: "none: the client gets a response",
        test: "bad_requests_get_kafkas_errors_and_begin_nothing",
    },
    Limit {
        value: Fixed(Count(broker::MAX_TRANSACTIONAL_IDS as u64)),
        what: "transactional ids",
        reached: "the id without an open transaction that has been unused for longest is forgotten",
        metric: "none: the oldest id is evicted",
        test: "idle_ids_are_forgotten_oldest_first_and_open_transactions_are_limited",
    },
    Limit {
        value: Fixed(Count(node::kafka::TRANSACTIONAL_IDS_INDEX_PERCENT)),
        what: "percentage of `limits.index` that unused transactional ids may take, at 640 bytes each",
        reached: "the ids that have been unused for longest are forgotten",
        metric: "none: the oldest ids are evicted",
        test: "throwaway_ids_do_not_fill_the_index_and_a_full_index_lets_transactions_end",
    },
    Limit {
        value: Fixed(Time(node::kafka::TRANSACTIONAL_ID_TTL)),
        what: "time for which an unused transactional id is kept",
        reached: "the id is forgotten, and its producer gets INVALID_PRODUCER_ID_MAPPING until it initializes again",
        metric: "none: nothing accumulates",
        test: "an_overdue_transaction_is_aborted_and_an_idle_id_is_forgotten",
    },
    Limit {
        value: Fixed(Count(broker::MAX_OPEN_TRANSACTIONS as u64)),
        what: "open transactions",
        reached: "another one fails to begin with POLICY_VIOLATION",
        metric: "none: the client gets a response",
        test: "idle_ids_are_forgotten_oldest_first_and_open_transactions_are_limited",
    },
    Limit {
        value: Fixed(Count(broker::MAX_OPEN_PARTITIONS as u64)),
        what: "partitions that open transactions have written to, added up over all of them",
        reached: "a batch for a further partition fails with POLICY_VIOLATION",
        metric: "none: the client gets a response",
        test: "the_producer_states_of_open_transactions_are_limited_and_never_evicted",
    },
    Limit {
        value: Fixed(Count(broker::MAX_TRANSACTION_RANGES as u64)),
        what: "ranges of offsets in one transaction; a batch takes up to two",
        reached: "the batch fails with POLICY_VIOLATION",
        metric: "none: the client gets a response",
        test: "a_transaction_at_its_limits_rejects_more_and_commits_what_it_has",
    },
    Limit {
        value: Fixed(Count(broker::MAX_TRANSACTION_OFFSETS as u64)),
        what: "group offsets in one transaction",
        reached: "the offset fails with POLICY_VIOLATION",
        metric: "none: the client gets a response",
        test: "a_transaction_at_its_limits_rejects_more_and_commits_what_it_has",
    },
    Limit {
        value: Fixed(Count(broker::MAX_PROTECTING_TOPICS as u64)),
        what: "topics of its last transaction on which another client needs rights to take over a transactional id",
        reached: "further topics do not protect the id",
        metric: "none: nothing accumulates",
        test: "an_id_remembers_the_first_topics_of_its_last_transaction_with_records",
    },
];
