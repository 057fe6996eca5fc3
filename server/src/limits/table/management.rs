//! Limits: management API.

use kubemq_broker::limits as broker;
use kubemq_listener as listener;
use kubemq_node::limits as node;

use crate::limits::Limit;
use crate::limits::LimitValue::Fixed;
use crate::quantity::Quantity::{Bytes, Count};

pub(super) static LIMITS: &[Limit] = &[
    Limit {
        value: Fixed(Count(broker::MAX_DOCUMENTS as u64)),
        what: "documents in the replicated catalog: one for each pause and each definition from the API, one more for each schedule, and a few for each node",
        reached: "creating or pausing another binding is rejected",
        metric: "none: the command fails",
        test: "the_catalog_is_bounded_and_survives_a_snapshot_when_full",
    },
    Limit {
        value: Fixed(Bytes(broker::MAX_DOCUMENT_BYTES as u64)),
        what: "size of one document in the catalog, such as the names of one node's bindings",
        reached: "the node logs a warning, and the others assume that it has every binding",
        metric: "none: the node logs it",
        test: "the_catalog_is_bounded_and_survives_a_snapshot_when_full",
    },
    Limit {
        value: Fixed(Count(kubemq_api::MAX_PAGE_ITEMS as u64)),
        what: "items in one page of a list of the management API",
        reached: "the request fails with status 422",
        metric: "none: the caller gets an error",
        test: "bad_requests_name_their_field",
    },
    Limit {
        value: Fixed(Count(node::clients::MAX_IDLE_CHANNELS as u64)),
        what: "channels that the list of clients remembers for one connection, apart from those that it receives from",
        reached: "the list starts over",
        metric: "none: only the list is affected",
        test: "a_connection_forgets_idle_channels_but_not_its_deliveries",
    },
    Limit {
        value: Fixed(Count(node::filter::MAX_CONDITIONS as u64)),
        what: "conditions in a filter",
        reached: "the request fails with status 422",
        metric: "none: the caller gets an error",
        test: "the_size_of_a_filter_is_bounded",
    },
    Limit {
        value: Fixed(Bytes(node::filter::MAX_FILTER_BYTES as u64)),
        what: "size of a filter",
        reached: "the request fails with status 422",
        metric: "none: the caller gets an error",
        test: "the_size_of_a_filter_is_bounded",
    },
    Limit {
        value: Fixed(Bytes(kubemq_management::scan::MAX_TEXT_BYTES as u64)),
        what: "length of a text to search for",
        reached: "the request fails with status 422",
        metric: "none: the caller gets an error",
        test: "bad_searches_name_the_field",
    },
    Limit {
        value: Fixed(Count(kubemq_management::browse::MAX_MATCHES as u64)),
        what: "matches of one browse request",
        reached: "the response has a cursor that continues the search",
        metric: "none: the response says so",
        test: "browsing_finds_messages_and_consumes_none",
    },
    Limit {
        value: Fixed(Count(kubemq_management::scan::MAX_SCANNED_MESSAGES)),
        what: "messages that one search request looks at; it also ends after two seconds",
        reached: "the response has a cursor that continues the search",
        metric: "none: the response says so",
        test: "a_search_does_bounded_work_and_continues_where_it_stopped",
    },
    Limit {
        value: Fixed(Bytes(kubemq_management::scan::MAX_SCANNED_BYTES)),
        what: "size of the messages that one search request reads",
        reached: "the response has a cursor that continues the search",
        metric: "none: the response says so",
        test: "a_search_does_bounded_work_and_continues_where_it_stopped",
    },
    Limit {
        value: Fixed(Bytes(kubemq_management::browse::MAX_LISTED_BODY_BYTES as u64)),
        what: "size of a body in the result of a search",
        reached: "the body is cut; a request for the one message returns all of it",
        metric: "none: the response says so",
        test: "browsing_finds_messages_and_consumes_none",
    },
    Limit {
        value: Fixed(Count(kubemq_management::scan::MAX_SCANS as u64)),
        what: "searches that one node runs at the same time",
        reached: "further ones wait, and fail with status 429 after five seconds",
        metric: "none: the caller gets an error",
        test: "a_search_does_bounded_work_and_continues_where_it_stopped",
    },
    Limit {
        value: Fixed(Count(kubemq_management::browse::MAX_CAUSES as u64)),
        what: "causes of dead letters that one request returns",
        reached: "the rarest are left out, and counted in `matched`",
        metric: "none: the response says so",
        test: "only_the_most_common_causes_are_returned",
    },
    Limit {
        value: Fixed(Count(kubemq_management::browse::MAX_EXPORTED_MESSAGES as u64)),
        what: "messages in one page of an export",
        reached: "the response has a cursor that continues the export",
        metric: "none: the response says so",
        test: "an_export_is_whole_and_ends_while_the_queue_grows",
    },
    Limit {
        value: Fixed(Bytes(kubemq_management::browse::MAX_EXPORTED_BYTES)),
        what: "size of one page of an export, not counting its last message",
        reached: "the response has a cursor that continues the export",
        metric: "none: the response says so",
        test: "an_export_is_whole_and_ends_while_the_queue_grows",
    },
    Limit {
        value: Fixed(Count(kubemq_management::import::MAX_IMPORTED_MESSAGES as u64)),
        what: "messages in one import request",
        reached: "the request fails with status 422",
        metric: "none: the caller gets an error",
        test: "a_malformed_import_stores_nothing_and_names_the_message",
    },
    Limit {
        value: Fixed(Count(crate::admin::api::transfer::MAX_IMPORT_VALUES as u64)),
        what: "fields and tags in one import request",
        reached: "the request fails with status 422",
        metric: "none: the caller gets an error",
        test: "the_values_of_an_import_are_bounded_but_not_the_commas_in_a_body",
    },
    Limit {
        value: Fixed(Count(kubemq_management::browse::MAX_TAILS as u64)),
        what: "live tails that one node serves",
        reached: "further ones fail with status 429",
        metric: "none: the caller gets an error",
        test: "tails_are_bounded_and_count_what_they_skip",
    },
    Limit {
        value: Fixed(Count(kubemq_management::browse::MAX_TAIL_EVENTS as u64)),
        what: "events that a live tail shows in a quarter of a second",
        reached: "the tail skips the others; no subscriber is affected",
        metric: "none: the response says so",
        test: "tails_are_bounded_and_count_what_they_skip",
    },
    Limit {
        value: Fixed(Count(kubemq_management::jobs::MAX_RUNNING_JOBS as u64)),
        what: "jobs that have not ended",
        reached: "further ones are rejected with status 429",
        metric: "none: the caller gets an error",
        test: "jobs_are_bounded_and_wait_while_the_cluster_is_on_hold",
    },
    Limit {
        value: Fixed(Count(kubemq_management::pauses::MAX_PAUSED_QUEUES as u64)),
        what: "queues that are paused",
        reached: "pausing another fails with status 409",
        metric: "kubemq_queue_paused",
        test: "the_number_of_paused_queues_is_limited_and_deleted_ones_do_not_count",
    },
    Limit {
        value: Fixed(Count(kubemq_management::jobs::MAX_JOB_SEQUENCES as u64)),
        what: "sequences that a job names",
        reached: "the request fails with status 422",
        metric: "none: the caller gets an error",
        test: "jobs_are_bounded_and_wait_while_the_cluster_is_on_hold",
    },
    Limit {
        value: Fixed(Count(kubemq_management::jobs::MAX_ENDED_JOBS as u64)),
        what: "ended jobs that are kept",
        reached: "the oldest is forgotten",
        metric: "none: the audit trail keeps its start",
        test: "jobs_are_bounded_and_wait_while_the_cluster_is_on_hold",
    },
    Limit {
        value: Fixed(Bytes(node::audit::MAX_AUDIT_BYTES)),
        what: "size of the audit trail, which otherwise keeps its records for 90 days",
        reached: "the oldest records are removed",
        metric: "none: it takes millions of records",
        test: "the_audit_trail_has_its_own_retention",
    },
    Limit {
        value: Fixed(Count(listener::http::PrivateSocket::MAX_CONNECTIONS as u64)),
        what: "connections to the admin socket",
        reached: "further ones wait",
        metric: "none: only the server's own user can connect",
        test: "further_connections_to_the_admin_socket_wait",
    },
];
