//! `Ping` and `QueuesInfo`.

use std::sync::Arc;

use kubemq_api::{IDENTITY_HEADER, MANAGEMENT_PORT_HEADER, OUTAGE_HEADER, PROCESS_HEADER};
use kubemq_proto::kubemq::{Empty, PingResult, QueuesInfoRequest, QueuesInfoResponse};
use tonic::metadata::MetadataValue;
use tonic::{Request, Response};

use super::queues::consumer_session;
use super::{RpcResult, unavailable};
use crate::admission::{Admission, IncomingCall};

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
/// whether to prefer another node and, on request, which client it is.
pub(super) async fn ping_response(admission: &Arc<Admission>, request: Request<Empty>) -> RpcResult<PingResult> {
    let mut response = Response::new(ping(admission));
    response.metadata_mut().insert(MANAGEMENT_PORT_HEADER, admission.server_info.management_port.into());
    response.metadata_mut().insert(PROCESS_HEADER, admission.server_info.started.0.into());

    if let Some(reason) = admission.outage().and_then(|outage| outage.to_string().parse().ok()) {
        response.metadata_mut().insert(OUTAGE_HEADER, reason);
    }

    if request.metadata().contains_key(IDENTITY_HEADER) {
        let headers = request.metadata().clone().into_headers();
        let call = IncomingCall { method: None, headers: &headers, extensions: request.extensions(), is_public: false };
        let caller = admission.authenticate(&call).await?;

        // An anonymous caller gets an empty name.
        let client = caller.identity.client().unwrap_or_default();
        response.metadata_mut().insert_bin(IDENTITY_HEADER, MetadataValue::from_bytes(client.as_bytes()));
    }
    Ok(response)
}

pub(crate) async fn queues_info(mut request: Request<QueuesInfoRequest>) -> RpcResult<QueuesInfoResponse> {
    let result = consumer_session(&mut request)?.kubemq().queues_info(request.into_inner()).await;
    result.map(Response::new).map_err(unavailable)
}
