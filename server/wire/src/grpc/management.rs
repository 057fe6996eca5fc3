//! `Ping` and `QueuesInfo`.

use std::sync::Arc;

use kubemq_api::{MANAGEMENT_PORT_HEADER, OUTAGE_HEADER, PROCESS_HEADER};
use kubemq_proto::kubemq::{PingResult, QueuesInfoRequest, QueuesInfoResponse};
use tonic::{Request, Response};

use super::queues::consumer_session;
use super::{RpcResult, unavailable};
use crate::admission::Admission;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Responds without waiting for anything, because clients use it to check the connection.
pub(crate) fn ping(admission: &Arc<Admission>) -> PingResult {
    let server_info = &admission.server_info;
    // Use the monotonic clock, so that setting the wall clock cannot reduce the uptime.
    let uptime = admission.runtime.clock.now().since(server_info.started_at);
    PingResult {
        host: server_info.host.clone(),
        version: server_info.version.clone(),
        server_start_time: i64::try_from(server_info.started.0 / NANOS_PER_SECOND).unwrap_or(i64::MAX),
        server_up_time_seconds: i64::try_from(uptime.as_secs()).unwrap_or(i64::MAX),
    }
}

/// Returns the response to a ping over gRPC. It tells the command line where this process's management port is,
/// and whether to prefer another node.
pub(super) fn ping_response(admission: &Arc<Admission>) -> Response<PingResult> {
    let mut response = Response::new(ping(admission));
    response.metadata_mut().insert(MANAGEMENT_PORT_HEADER, admission.server_info.management_port.into());
    response.metadata_mut().insert(PROCESS_HEADER, admission.server_info.started.0.into());

    if let Some(reason) = admission.outage().and_then(|outage| outage.to_string().parse().ok()) {
        response.metadata_mut().insert(OUTAGE_HEADER, reason);
    }
    response
}

pub(crate) async fn queues_info(mut request: Request<QueuesInfoRequest>) -> RpcResult<QueuesInfoResponse> {
    let result = consumer_session(&mut request)?.kubemq().queues_info(request.into_inner()).await;
    result.map(Response::new).map_err(unavailable)
}
