//! Forwarding: removing a held message and routing it to other queues in a single step.

use kubemq_broker::Death;
use kubemq_replica::Submitted;

use super::held::Held;
use crate::Error;
use crate::send::Routed;

impl Held {
    /// Stores `routed` in its queues and acknowledges the held message `sequence`, both or neither, without a permission
    /// check. The outcome is that of the route. After a rejection, [`Held::restore`] holds the message again.
    ///
    /// The message arrives as returned to work, so that no de-duplication, bound or quota keeps it out. With `death`, which
    /// names the queue that it died in, it arrives as a dead letter in each queue without a TTL, a bound or forwarding.
    ///
    /// # Errors
    ///
    /// If there is no space, the message is too large, or it has a delay and several queues. It is then still held.
    pub fn forward(
        &mut self,
        sequence: u64,
        routed: Routed<'_>,
        death: Option<(Death, &str)>,
    ) -> Result<Submitted, Error> {
        let arrivals = &self.service.0.arrivals;
        if let Some(error) = arrivals.no_space_error() {
            return Err(error);
        }

        let route = arrivals.forwarding(self.channel(), routed, death)?;
        Ok(self.ack_with(sequence, route))
    }
}
