//! Limits: authentication and authorization.

use kubemq_listener as listener;
use kubemq_node::limits as node;
use kubemq_wire::limits as wire;

use crate::limits::Limit;
use crate::limits::LimitValue::Fixed;
use crate::quantity::Quantity::{Bytes, Count, Time};

pub(super) static LIMITS: &[Limit] = &[
    Limit {
        value: Fixed(Time(listener::accept::HANDSHAKE_TIMEOUT)),
        what: "duration of a client's TLS handshake",
        reached: "the connection is closed",
        metric: "process_open_fds",
        test: "stalled_tls_handshake_times_out",
    },
    Limit {
        value: Fixed(Count(wire::MAX_DELAYED_FAILURES as u64)),
        what: "failed authentications whose response is being delayed by half a second",
        reached: "further failures get their response immediately",
        metric: "kubemq_refused_callers_total",
        test: "failures_beyond_the_limit_are_not_delayed",
    },
    Limit {
        value: Fixed(Count(wire::MAX_CACHED_TOKENS as u64)),
        what: "verified tokens in the cache",
        reached: "the cache is cleared and tokens are verified again",
        metric: "none: clients are not affected",
        test: "token_cache_is_bounded",
    },
    Limit {
        value: Fixed(Count(wire::MAX_KEYS as u64)),
        what: "keys in one token key set (JWKS)",
        reached: "further keys are ignored; a longer list of PEM keys or secrets is rejected",
        metric: "tokens signed with them are counted in `kubemq_refused_callers_total`",
        test: "key_sets_are_parsed_and_symmetric_keys_are_ignored",
    },
    Limit {
        value: Fixed(Bytes(crate::auth::source::MAX_SOURCE_BYTES)),
        what: "size of a file or URL response with keys, certificates or a policy",
        reached: "it is rejected, and the previous version stays in effect",
        metric: "none: reported in the log",
        test: "files_are_read_and_errors_name_the_path",
    },
    Limit {
        value: Fixed(Bytes(node::access::MAX_COMPILED_BYTES as u64)),
        what: "compiled size of a policy's regular expressions",
        reached: "the policy is rejected, and the previous one stays in effect",
        metric: "none: reported in the log",
        test: "an_invalid_policy_is_rejected_with_the_record_number",
    },
];
