//! Commands and queries.

use std::time::Duration;

use kubemq_broker::Kind;
use kubemq_gateway::events::Subscription;
use kubemq_proto::kubemq::{Request, Response, Subscribe};
use kubemq_proto::strings::Rejection;
use kubemq_proto::validate::MANAGEMENT_CHANNEL;
use kubemq_status::traffic::Side;

use super::leases::LeaseCall;
use super::{Api, validate};

/// A lower TTL always counts as seconds, so that the cache works for the Go and Java clients that send those.
const MIN_TTL_MILLIS: u64 = 1000;

impl Api<'_> {
    /// Sends a command or query, or executes it here if it is addressed to the management channel.
    ///
    /// # Errors
    ///
    /// If the request is invalid or not allowed, or no response arrived in time.
    pub async fn request(self, request: Request) -> Result<Response, Rejection> {
        let is_management = request.channel == MANAGEMENT_CHANNEL;
        let uses_receipt = is_management && LeaseCall::named(&request.metadata).is_some();
        if self.session.caller.is_limited_to_receipts && !uses_receipt {
            return Err(Rejection::Shutdown);
        }

        if is_management {
            // Boxed, so that its large future is not part of every request.
            return Box::pin(self.manage(request)).await;
        }
        validate::request_type(&request).inspect_err(|_| self.session.count_rejected(Kind::Commands, Side::Send))?;

        let requests = self.session.requests().caching_for(self.cache_ttl(&request));
        Ok(requests.request(request.into()).await?.into())
    }

    /// Returns how long the response to a query may be cached. The API counts in seconds, but the SDKs for Java and Go 1
    /// send milliseconds, and look like clients that do not. A response that expires early is never wrong.
    fn cache_ttl(self, query: &Request) -> Duration {
        let number = u64::try_from(query.cache_ttl).unwrap_or(0);

        if self.client.may_send_ttl_in_millis && number >= MIN_TTL_MILLIS {
            Duration::from_millis(number)
        } else {
            Duration::from_secs(number)
        }
    }

    /// Subscribes to commands or queries.
    ///
    /// # Errors
    ///
    /// If the subscription is invalid or not allowed.
    pub async fn subscribe_requests(self, subscribe: &Subscribe) -> Result<Subscription, Rejection> {
        let kind = validate::subscribed_requests(subscribe)
            .inspect_err(|_| self.session.count_rejected(Kind::Commands, Side::Receive))?;
        Ok(self.session.requests().subscribe_requests(kind, &subscribe.into()).await?)
    }

    /// Responds to a command or query.
    ///
    /// # Errors
    ///
    /// If the response is invalid or cannot be passed on.
    pub async fn respond(self, response: Response) -> Result<(), Rejection> {
        Ok(self.session.requests().respond(response.into()).await?)
    }
}
