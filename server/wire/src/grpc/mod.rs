//! The client API over gRPC: a thin layer over the node's [sessions](kubemq_node::session).
//!
//! [`kubemq_node::kubemq`] defines what calls do, and [admission](crate::admission) authenticates their callers. This
//! module has the methods, maps errors to gRPC statuses, and ties streams to their connection.
//!
//! A connection and all its calls run as one [group](kubemq_runtime::group). The methods are called directly, because
//! the server that tonic generates costs a small call more than its work does.
//!
//! Start reading at [`server`], then `calls`.

mod acceptance;
mod call;
mod calls;
mod connection;
mod dead_clients;
pub(crate) mod downstream;
mod duplicates;
pub(crate) mod events;
mod framed;
pub mod frames;
pub(crate) mod incoming;
pub(crate) mod joined_io;
mod keepalive;
mod management;
mod outgoing;
pub(crate) mod queue_stream;
mod queues;
mod requests;
pub mod server;
mod subscription;
pub(crate) mod upstream;
mod window_probes;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_proto::strings::Rejection;
use tonic::Status;

use call::{Call, Reply};
#[cfg(test)]
pub(crate) use calls::Calls;
pub(crate) use events::subscribe_to_events;
pub(crate) use management::ping;
pub(crate) use outgoing::UnwrittenResponses;
pub(crate) use requests::subscribe_to_requests;
pub(crate) use subscription::Frames;

/// Passes a call to the handler of its method.
fn dispatch(method: &str, call: Box<Call>) -> BoxFuture<'static, Reply> {
    match method {
        "SendEvent" => events::send(call).boxed(),
        "SendEventsStream" => async { Ok(events::open(*call)) }.boxed(),
        "SubscribeToEvents" => events::subscribe(call).boxed(),
        "SubscribeToRequests" => requests::subscribe(call).boxed(),
        "SendRequest" => requests::send(call).boxed(),
        "SendResponse" => requests::respond(call).boxed(),
        "SendQueueMessage" => queues::send(call).boxed(),
        queues::BATCH_METHOD => queues::send_batch(call).boxed(),
        "ReceiveQueueMessages" => queues::receive(call).boxed(),
        "StreamQueueMessage" => async { Ok(queue_stream::open(*call)) }.boxed(),
        "AckAllQueueMessages" => queues::ack_all(call).boxed(),
        "Ping" => management::ping_response(call).boxed(),
        "QueuesDownstream" => async { Ok(downstream::open(*call)) }.boxed(),
        "QueuesUpstream" => async { Ok(upstream::open(*call)) }.boxed(),
        "QueuesInfo" => management::queues_info(call).boxed(),
        _ => async { Err(Status::unimplemented("")) }.boxed(),
    }
}

/// Returns the status for a call that failed because the node is unavailable.
fn unavailable(unavailable: kubemq_node::session::Unavailable) -> Status {
    Rejection::from(unavailable).into()
}
