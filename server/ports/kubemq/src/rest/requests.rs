//! Commands and queries: sending requests, subscribing to them, and responding.

use axum::extract::OriginalUri;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{Request, Response};
use kubemq_replica::connection::Connection;

use super::envelope::{RestResult, ok, ok_empty};
use super::middleware::Admitted;
use super::request::{Json, Query};
use super::trace_headers::Traced;
use super::upgrade::Upgrade;
use crate::api::KubemqApi as _;
use crate::grpc::subscribe_to_requests;

pub(super) async fn send(Traced(session, trace): Traced, Json(mut request): Json<Request>) -> RestResult {
    trace.copy_to(&mut request.tags);
    Ok(ok(session.kubemq().request(request).await?))
}

pub(super) async fn respond(Admitted(session): Admitted, Json(response): Json<Response>) -> RestResult {
    session.kubemq().respond(response).await?;
    Ok(ok_empty())
}

pub(super) async fn subscribe(
    Admitted(session): Admitted,
    OriginalUri(uri): OriginalUri,
    upgrade: Upgrade,
) -> RestResult {
    let kinds = [("commands", SubscribeType::Commands), ("queries", SubscribeType::Queries)];
    let frames = subscribe_to_requests(&session, &Query::from_uri(&uri).subscribe(kinds)?).await?;
    Ok(upgrade
        .accept_untracked(move |socket| socket.stream_subscription::<Request>(frames, Connection::default(), None)))
}
