//! `QueuesUpstream`: the stream on which clients send queue messages.

use std::sync::Arc;
use std::time::Duration;

use tonic::body::Body;
use tonic::codegen::http::Response;

use super::outgoing::{self, Outgoing};
use super::{Call, incoming};
use crate::api::upstream;

/// The max number of groups of responses that are buffered for the connection. A group answers up to 1,024 requests.
pub const MAX_BUFFERED_GROUPS: usize = 4;
/// After these times the SDKs report a send as failed, without telling the broker.
const SEND_TIMEOUTS: [(&str, Duration); 3] = [
    ("grpc-python", Duration::from_secs(2)),
    ("grpc-node", Duration::from_secs(2)),
    ("grpc-java", Duration::from_secs(30)),
];

pub(super) fn open(mut call: Call) -> Response<Body> {
    call.set_send_timeout(&SEND_TIMEOUTS);
    let Call { connection, session, reader, .. } = call;
    let durations = Arc::clone(&connection.durations.upstream);
    let requests = reader.messages();

    let stop = session.caller.stop.clone();
    let drive =
        |responses| async move { upstream::serve(&session, requests, responses, durations, incoming::malformed).await };
    let responses = Outgoing::start(&connection, "upstream", MAX_BUFFERED_GROUPS, stop, drive);
    outgoing::respond(responses, connection.max_message_bytes)
}
