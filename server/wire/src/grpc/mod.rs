//! The client API over gRPC: a thin layer over the node's [sessions](kubemq_node::session).
//!
//! [`kubemq_node::kubemq`] defines what calls do, and [admission](crate::admission) authenticates their callers. This
//! module has the methods, maps errors to gRPC statuses, and ties streams to their connection.
//!
//! Start reading at [`server`], then `calls`.

mod acceptance;
mod calls;
mod connection;
mod dead_clients;
pub(crate) mod downstream;
mod duplicates;
pub(crate) mod events;
mod framed;
pub mod frames;
pub(crate) mod incoming;
mod keepalive;
mod management;
mod outgoing;
pub(crate) mod queue_stream;
mod queues;
mod requests;
pub mod server;
mod subscription;
pub(crate) mod upstream;

use std::sync::Arc;

use kubemq_node::session::Session;
use kubemq_proto::kubemq::kubemq_server::Kubemq;
use kubemq_proto::kubemq::{
    AckAllQueueMessagesRequest, AckAllQueueMessagesResponse, Empty, Event, PingResult, QueueMessage,
    QueueMessagesBatchRequest, QueueMessagesBatchResponse, QueuesDownstreamRequest, QueuesDownstreamResponse,
    QueuesInfoRequest, QueuesInfoResponse, QueuesUpstreamRequest, QueuesUpstreamResponse, ReceiveQueueMessagesRequest,
    ReceiveQueueMessagesResponse, Request as KubemqRequest, Response as KubemqResponse, Result as EventResult,
    SendQueueMessageResult, StreamQueueMessagesRequest, StreamQueueMessagesResponse, Subscribe,
};
use kubemq_proto::strings::Rejection;
use tonic::{Request, Response, Status, Streaming};

#[cfg(test)]
pub(crate) use calls::Calls;
pub(crate) use events::subscribe_to_events;
use framed::Placeholder;
pub(crate) use management::ping;
pub(crate) use outgoing::UnwrittenResponses;
use outgoing::{Outgoing, WithMessages};
pub(crate) use requests::subscribe_to_requests;
pub(crate) use subscription::Frames;

use crate::admission::Admission;

type RpcResult<T> = Result<Response<T>, Status>;

/// The API's methods. Each delegates to the module for its topic.
#[derive(Clone)]
pub(crate) struct Service {
    admission: Arc<Admission>,
}

#[tonic::async_trait]
impl Kubemq for Service {
    type SendEventsStreamStream = Outgoing<EventResult>;
    type SubscribeToEventsStream = Frames;
    type SubscribeToRequestsStream = Frames;
    type StreamQueueMessageStream = WithMessages<StreamQueueMessagesResponse>;
    type QueuesDownstreamStream = Placeholder<QueuesDownstreamResponse>;
    type QueuesUpstreamStream = Placeholder<QueuesUpstreamResponse>;

    async fn send_event(&self, request: Request<Event>) -> RpcResult<EventResult> {
        events::send(request).await
    }

    async fn send_events_stream(&self, request: Request<Streaming<Event>>) -> RpcResult<Self::SendEventsStreamStream> {
        events::open(&self.admission, request)
    }

    async fn subscribe_to_events(&self, request: Request<Subscribe>) -> RpcResult<Self::SubscribeToEventsStream> {
        events::subscribe(request).await
    }

    async fn subscribe_to_requests(&self, request: Request<Subscribe>) -> RpcResult<Self::SubscribeToRequestsStream> {
        requests::subscribe(request).await
    }

    async fn send_request(&self, request: Request<KubemqRequest>) -> RpcResult<KubemqResponse> {
        requests::send(request).await
    }

    async fn send_response(&self, request: Request<KubemqResponse>) -> RpcResult<Empty> {
        requests::respond(request).await
    }

    async fn send_queue_message(&self, request: Request<QueueMessage>) -> RpcResult<SendQueueMessageResult> {
        queues::send(request).await
    }

    async fn send_queue_messages_batch(
        &self,
        request: Request<QueueMessagesBatchRequest>,
    ) -> RpcResult<QueueMessagesBatchResponse> {
        queues::send_batch(request).await
    }

    async fn receive_queue_messages(
        &self,
        request: Request<ReceiveQueueMessagesRequest>,
    ) -> RpcResult<ReceiveQueueMessagesResponse> {
        queues::receive(request).await
    }

    async fn stream_queue_message(
        &self,
        request: Request<Streaming<StreamQueueMessagesRequest>>,
    ) -> RpcResult<Self::StreamQueueMessageStream> {
        queue_stream::open(&self.admission, request)
    }

    async fn ack_all_queue_messages(
        &self,
        request: Request<AckAllQueueMessagesRequest>,
    ) -> RpcResult<AckAllQueueMessagesResponse> {
        queues::ack_all(request).await
    }

    async fn ping(&self, request: Request<Empty>) -> RpcResult<PingResult> {
        management::ping_response(&self.admission, request).await
    }

    async fn queues_downstream(
        &self,
        request: Request<Streaming<QueuesDownstreamRequest>>,
    ) -> RpcResult<Self::QueuesDownstreamStream> {
        downstream::open(&self.admission, request)
    }

    async fn queues_upstream(
        &self,
        request: Request<Streaming<QueuesUpstreamRequest>>,
    ) -> RpcResult<Self::QueuesUpstreamStream> {
        upstream::open(&self.admission, request)
    }

    async fn queues_info(&self, request: Request<QueuesInfoRequest>) -> RpcResult<QueuesInfoResponse> {
        management::queues_info(request).await
    }
}

/// Takes the caller's session from the request. Every admitted call has one.
fn session<T>(request: &mut Request<T>) -> Result<Session, Rejection> {
    request.extensions_mut().remove().ok_or(Rejection::NotReady)
}

/// Returns the status for a call that failed because the node is unavailable.
fn unavailable(unavailable: kubemq_node::session::Unavailable) -> Status {
    Rejection::from(unavailable).into()
}
