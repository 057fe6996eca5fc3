//! `QueuesUpstream`: the stream on which clients send queue messages.

use std::sync::Arc;

use kubemq_node::kubemq::upstream;
use tonic::body::Body;
use tonic::codegen::http::Response;

use super::outgoing::Outgoing;
use super::{Call, framed, incoming};

/// The max number of groups of responses that are buffered for the connection. A group answers up to 1,024 requests.
pub const MAX_BUFFERED_GROUPS: usize = 4;

pub(super) fn open(call: Call) -> Response<Body> {
    let Call { connection, session, reader, .. } = call;
    let durations = Arc::clone(&connection.admission.durations.upstream);
    let requests = reader.messages();

    let stop = session.caller.stop.clone();
    let drive =
        |responses| async move { upstream::serve(&session, requests, responses, durations, incoming::malformed).await };
    let responses = Outgoing::start(&connection, "upstream", MAX_BUFFERED_GROUPS, stop, drive);
    framed::respond(responses, connection.max_message_bytes)
}
