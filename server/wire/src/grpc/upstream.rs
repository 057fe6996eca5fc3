//! `QueuesUpstream`: the stream on which clients send queue messages.

use std::sync::Arc;

use kubemq_node::kubemq::upstream;
use kubemq_proto::kubemq::{QueuesUpstreamRequest, QueuesUpstreamResponse};
use tonic::{Request, Response, Streaming};

use super::{Outgoing, Placeholder, RpcResult, framed, incoming, session};
use crate::admission::Admission;

/// The max number of groups of responses that are buffered for the connection. A group answers up to 1,024 requests.
pub const MAX_BUFFERED_GROUPS: usize = 4;

pub(crate) fn open(
    admission: &Arc<Admission>,
    mut request: Request<Streaming<QueuesUpstreamRequest>>,
) -> RpcResult<Placeholder<QueuesUpstreamResponse>> {
    let session = session(&mut request)?;
    let durations = Arc::clone(&admission.durations.upstream);
    let requests = incoming::encoded_requests(request)?;

    let stop = session.caller.stop.clone();
    let drive =
        |responses| async move { upstream::serve(&session, requests, responses, durations, incoming::malformed).await };
    Ok(framed::respond(Response::new(Outgoing::start(admission, "upstream", MAX_BUFFERED_GROUPS, stop, drive))))
}
