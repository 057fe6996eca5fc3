//! Tells a client on another machine that the broker serves only its own.
//!
//! A closed connection would be retried without an explanation. Metadata has no field for a message, so each topic gets
//! an error that clients do not retry, and the list of all topics has the advice as its only name.

use kubemq_access::RemoteCaller;

use super::Response;
use super::metadata::TRANSACTION_KEY;
use crate::protocol::messages::{
    Coordinator, DescribeClusterResponse, FindCoordinatorRequest, FindCoordinatorResponse, MetadataBroker,
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataTopic,
};
use crate::protocol::{Header, Request};
use crate::session::types::{Address, ErrorCode};

/// Returns the response to a request with which clients begin, or `None` for any other.
pub(crate) fn reject(header: &Header, request: Request, own_address: &Address) -> Option<Response> {
    match request {
        Request::Metadata(request) => Some(Response::new(header, &metadata(request, own_address))),
        Request::FindCoordinator(request) => Some(Response::new(header, &coordinator(request))),
        Request::DescribeCluster(_) => {
            let response = DescribeClusterResponse {
                error_code: ErrorCode::ClusterAuthorizationFailed.number(),
                error_message: Some(RemoteCaller.to_string()),
                ..DescribeClusterResponse::default()
            };
            Some(Response::new(header, &response))
        }
        _ => None,
    }
}

fn metadata(request: MetadataRequest, own_address: &Address) -> MetadataResponse {
    let advice = || vec![MetadataRequestTopic { name: Some(RemoteCaller.to_string()), topic_id: 0 }];
    let topics = request.topics.unwrap_or_else(advice).into_iter().map(|requested| MetadataTopic {
        error_code: ErrorCode::TopicAuthorizationFailed.number(),
        name: Some(requested.name.unwrap_or_default()),
        topic_id: requested.topic_id,
        ..MetadataTopic::default()
    });

    // Java ignores a response without brokers.
    let broker =
        MetadataBroker { node_id: 0, host: own_address.host.clone(), port: own_address.port.into(), rack: None };
    MetadataResponse { brokers: vec![broker], topics: topics.collect(), ..MetadataResponse::default() }
}

fn coordinator(request: FindCoordinatorRequest) -> FindCoordinatorResponse {
    let error_code = match request.key_type {
        TRANSACTION_KEY => ErrorCode::TransactionalIdAuthorizationFailed.number(),
        _ => ErrorCode::GroupAuthorizationFailed.number(),
    };

    // Only the first key gets the message, so that the response is not much larger than the request.
    let mut error_message = Some(RemoteCaller.to_string());
    let response = FindCoordinatorResponse { error_code, error_message: error_message.clone(), ..Default::default() };
    let coordinators = request.coordinator_keys.into_iter().map(|key| Coordinator {
        key,
        node_id: -1,
        host: String::new(),
        port: -1,
        error_code,
        error_message: error_message.take(),
    });

    FindCoordinatorResponse { coordinators: coordinators.collect(), ..response }
}
