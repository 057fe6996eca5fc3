//! Forwards settlements whose transaction is on another node. A load balancer may route a client's second stream to any
//! node.
//!
//! A node that does not have the transaction broadcasts the request to the others, in the order in which the client
//! settles. The node that has it executes the request as if it came from one of its own streams, and finishes even if
//! the forwarding node goes away.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _};
use kubemq_replica::Unavailable;
use kubemq_replica::links::{PortRequest, Route};

use super::Settler;
use crate::Error;

/// How long to wait for the other nodes.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(10);

impl Settler<'_> {
    /// Sends an encoded settlement and the caller's identity to the other nodes. The future returns the encoded
    /// response of the node that has the transaction. Returns `None` if there are no other nodes.
    pub fn forward_settlement(self, request: &Bytes) -> Option<BoxFuture<'static, Result<Bytes, Error>>> {
        let identity = self.session.caller.identity.client().map(str::to_owned);
        let forwarded = PortRequest { route: Route::SETTLEMENTS, identity, body: request.clone() };
        let replies = self.session.gateway.settlements().0.links.broadcast(&forwarded);
        if replies.is_empty() {
            return None;
        }

        let mut replies = replies.into_stream();
        let clock = self.session.runtime().clock.clone();
        let response = async move {
            let mut fallback_error = Error::UnknownTransaction;
            while let Some((_, reply)) = replies.next().await {
                match reply {
                    Ok(Some(bytes)) => return Ok(bytes),
                    // That node does not have the transaction.
                    Ok(None) => {}
                    // The node that did not respond may have the transaction, and may have executed the request.
                    Err(_) => fallback_error = Unavailable::Unknown.into(),
                }
            }
            Err(fallback_error)
        };

        Some(
            async move { clock.timeout(FORWARD_TIMEOUT, response).await.unwrap_or(Err(Unavailable::Unknown.into())) }
                .boxed(),
        )
    }
}
