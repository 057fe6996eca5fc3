//! `Ping` and `QueuesInfo`.

use kubemq_api::{IDENTITY_HEADER, MANAGEMENT_PORT_HEADER, OUTAGE_HEADER, PROCESS_HEADER};
use kubemq_proto::kubemq::{Empty, PingResult};
use kubemq_runtime::Clock;
use tonic::metadata::{MetadataMap, MetadataValue};

use super::headers::CallHead;
use super::{Call, Reply, ServerInfo, unavailable};
use crate::api::KubemqApi as _;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Responds without waiting for anything, because clients use it to check the connection.
pub(crate) fn ping(server_info: &ServerInfo, clock: &Clock) -> PingResult {
    // Use the monotonic clock, so that setting the wall clock cannot reduce the uptime.
    let uptime = clock.now().since(server_info.started_at);
    PingResult {
        host: server_info.host.clone(),
        version: server_info.version.clone(),
        server_start_time: i64::try_from(server_info.started.0 / NANOS_PER_SECOND).unwrap_or(i64::MAX),
        server_up_time_seconds: i64::try_from(uptime.as_secs()).unwrap_or(i64::MAX),
    }
}

/// Returns the response to a ping over gRPC. It tells the command line where this process's management port is,
/// whether to prefer another node and, on request, which client it is.
pub(super) async fn ping_response(mut call: Box<Call>) -> Reply {
    let headers = std::mem::take(&mut call.headers);
    let Empty {} = call.request().await?;
    let admission = &call.connection.admission;
    let server_info = &call.connection.server_info;

    let mut metadata = MetadataMap::new();
    metadata.insert(MANAGEMENT_PORT_HEADER, server_info.management_port.into());
    metadata.insert(PROCESS_HEADER, server_info.started.0.into());

    if let Some(reason) = admission.outage().and_then(|outage| outage.to_string().parse().ok()) {
        metadata.insert(OUTAGE_HEADER, reason);
    }

    if headers.contains_key(IDENTITY_HEADER) {
        let head = CallHead { method: None, headers: &headers, is_public: false };
        let caller = admission.authenticate(&head.incoming(&admission.security, &call.connection.info)).await?;

        // An anonymous caller gets an empty name.
        let client = caller.identity.client().unwrap_or_default();
        metadata.insert_bin(IDENTITY_HEADER, MetadataValue::from_bytes(client.as_bytes()));
    }

    let mut response = call.respond(&ping(server_info, &admission.runtime.clock));
    response.headers_mut().extend(metadata.into_headers());
    Ok(response)
}

pub(super) async fn queues_info(mut call: Box<Call>) -> Reply {
    let client = call.client();
    let request = call.request().await?;
    let response = call.session.kubemq().for_client(&client).queues_info(request).await.map_err(unavailable)?;
    Ok(call.respond(&response))
}
