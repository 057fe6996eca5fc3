//! Commands and queries.

use kubemq_broker::Kind;
use kubemq_proto::kubemq::{Request, Response, Subscribe};
use kubemq_proto::strings::Rejection;
use kubemq_proto::validate::MANAGEMENT_CHANNEL;

use super::{Api, validate};
use crate::session::Subscription;
use crate::status::traffic::Side;

impl Api<'_> {
    /// Sends a command or query, or executes it here if it is addressed to the management channel.
    ///
    /// # Errors
    ///
    /// If the request is invalid or not allowed, or no response arrived in time.
    pub async fn request(self, request: Request) -> Result<Response, Rejection> {
        if request.channel == MANAGEMENT_CHANNEL {
            // Boxed, so that its large future is not part of every request.
            return Box::pin(self.manage(request)).await;
        }
        validate::request_type(&request).inspect_err(|_| self.0.count_rejected(Kind::Commands, Side::Send))?;
        Ok(self.0.requests().request(request.into()).await?.into())
    }

    /// Subscribes to commands or queries.
    ///
    /// # Errors
    ///
    /// If the subscription is invalid or not allowed.
    pub async fn subscribe_requests(self, subscribe: &Subscribe) -> Result<Subscription, Rejection> {
        let kind = validate::subscribed_requests(subscribe)
            .inspect_err(|_| self.0.count_rejected(Kind::Commands, Side::Receive))?;
        Ok(self.0.requests().subscribe_requests(kind, &subscribe.into()).await?)
    }

    /// Responds to a command or query.
    ///
    /// # Errors
    ///
    /// If the response is invalid or cannot be passed on.
    pub async fn respond(self, response: Response) -> Result<(), Rejection> {
        Ok(self.0.requests().respond(response.into()).await?)
    }
}
