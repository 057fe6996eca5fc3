//! The one request that ports send to other nodes. Links carry it without reading it.
//!
//! A port picks an unused [`Route`], serves it on every node, and sends a [`PortRequest`] like any other request. A node
//! rejects a route that it does not serve, and so does version 0.7.0.

use bytes::Bytes;

use super::Link;
use super::message::{Reply, RoutedRequest, Settle, WireRequest};
use super::request::{Request, RequestError, ResponseCodec};
use super::requests::EncodedRequest;

/// Names the handler of a [`PortRequest`]. Nodes of different versions exchange the number, so it is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route(pub u32);

impl Route {
    /// Requests to the coordinator of consumer groups. Version 0.7.0 serves them too, so they keep its wire form.
    pub const GROUPS: Self = Self(0);
    /// Settlements whose transaction may be on another node. They also keep the wire form of version 0.7.0.
    pub const SETTLEMENTS: Self = Self(1);
    /// Asks a node for the registration under which its connections hold consumers and exclusive queues.
    pub const REGISTRATION: Self = Self(2);
}

/// A request from a port to the same port on another node. Its response is optional bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortRequest {
    /// The handler that gets the request.
    pub route: Route,
    /// The authenticated id of the client for which the port acts.
    pub identity: Option<String>,
    /// The content, in the port's own encoding.
    pub body: Bytes,
}

/// A handler's rejection of a [`PortRequest`]. The sender gets [`RequestError::Rejected`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the request was rejected")]
pub struct Rejected;

/// What the handler of a [`PortRequest`] responds.
pub type PortResponse = Result<Option<Bytes>, Rejected>;

impl Request for PortRequest {
    type Response = Option<Bytes>;
    type Transport = Link;

    fn encode(self) -> EncodedRequest {
        let Self { route, identity, body } = self;
        if route == Route::SETTLEMENTS {
            let head = WireRequest::Settle(Settle { call: 0, client: identity });
            return EncodedRequest { head, payloads: vec![body] };
        }

        let mut routed = RoutedRequest { route: route.0, identity, ..RoutedRequest::default() };
        if route == Route::GROUPS {
            routed.groups_body = body;
        } else {
            routed.body = body;
        }
        WireRequest::Routed(routed).into()
    }
}

impl From<RoutedRequest> for PortRequest {
    fn from(routed: RoutedRequest) -> Self {
        let route = Route(routed.route);
        let body = if route == Route::GROUPS { routed.groups_body } else { routed.body };

        Self { route, identity: routed.identity, body }
    }
}

impl ResponseCodec<Option<Bytes>> for Link {
    fn encode(response: Option<Bytes>) -> Reply {
        Reply { bytes: response, ..Reply::default() }
    }

    fn decode(reply: Reply) -> Result<Option<Bytes>, RequestError> {
        Ok(reply.bytes)
    }
}
