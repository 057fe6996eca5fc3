//! `QueuesUpstream`: the stream on which clients send queue messages.

use std::sync::Arc;

use kubemq_node::kubemq::upstream;
use kubemq_proto::kubemq::QueuesUpstreamRequest;
use tonic::{Request, Response, Streaming};

use super::{Outgoing, RpcResult, incoming, session};
use crate::admission::Admission;

/// The max number of responses buffered for the connection.
pub const MAX_BUFFERED_RESPONSES: usize = 1024;

type UpstreamResponses = Outgoing<kubemq_proto::kubemq::QueuesUpstreamResponse>;

pub(crate) fn open(
    admission: &Arc<Admission>,
    mut request: Request<Streaming<QueuesUpstreamRequest>>,
) -> RpcResult<UpstreamResponses> {
    let session = session(&mut request)?;
    let durations = Arc::clone(&admission.durations.upstream);
    let requests = incoming::requests(request)?;
    let drive = |responses| async move { upstream::serve(&session, requests, responses, durations).await };
    Ok(Response::new(Outgoing::start(admission, "upstream", MAX_BUFFERED_RESPONSES, drive)))
}
