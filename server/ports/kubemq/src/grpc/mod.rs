//! The client API over gRPC: a thin layer over the node's sessions.
//!
//! [`crate::api`] defines what calls do, and admission authenticates their callers. This
//! module has the methods, maps errors to gRPC statuses, and ties streams to their connection.
//!
//! A connection and all its calls run as one [group](kubemq_runtime::group). The methods are called directly, because
//! the server that tonic generates costs a small call more than its work does.
//!
//! Start reading at [`GrpcPort`], then `calls`.

mod acceptance;
mod calls;
mod connection;
mod dead_clients;
pub(crate) mod downstream;
mod duplicates;
mod durations;
pub(crate) mod elements;
pub(crate) mod events;
pub(crate) mod frames;
pub(crate) mod headers;
pub(crate) mod incoming;
pub(crate) mod joined_io;
mod keepalive;
mod management;
mod outgoing;
pub(crate) mod queue_stream;
mod queues;
mod requests;
mod server;
mod server_info;
mod standard_services;
mod subscription;
pub(crate) mod upstream;
mod window_probes;

#[cfg(test)]
pub(crate) use calls::Calls;
use calls::{Call, Reply};
pub use durations::Durations;
pub(crate) use events::subscribe_to_events;
use kubemq_gateway::Error;
use kubemq_proto::strings::Rejection;
pub(crate) use management::ping;
pub(crate) use outgoing::UnwrittenResponses;
pub(crate) use requests::subscribe_to_requests;
pub use server::{GrpcOptions, GrpcPort};
pub(crate) use server_info::ServerInfo;
pub(crate) use subscription::Frames;
use tonic::Status;

/// Returns the status for a call that failed because the node is unavailable.
fn unavailable(unavailable: kubemq_replica::Unavailable) -> Status {
    Rejection::from(Error::from(unavailable)).into()
}
