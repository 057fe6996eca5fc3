//! Messages that are routed: how one arrives in each of its queues.

use std::time::Duration;

use kubemq_broker::{Death, Kind, PublishOptions};
use kubemq_formats::Message;

use super::{Arrivals, PublishPlan};
use crate::Error;

/// The longest delay, unless the queue's rule has a `maxDelay`.
const MAX_DELAY: Duration = Duration::from_secs(366 * 24 * 60 * 60);

impl Arrivals {
    /// Returns how a message that is sent arrives in one queue. `asked` has its sender's delay, TTL and priority.
    #[inline]
    pub(in crate::send) fn plan_routed(
        &self,
        queue: &str,
        message: &Message,
        asked: PublishPlan,
    ) -> Result<PublishPlan, Error> {
        self.require_rules_of(Kind::Queue, queue)?;
        let settings = self.0.rules.resolve(Kind::Queue, queue);
        if asked.delay > settings.as_ref().and_then(|settings| settings.max_delay).unwrap_or(MAX_DELAY) {
            return Err(Error::Delay);
        }

        let Some(settings) = settings else { return Ok(asked) };
        let plan = self.plan_sent(&settings, Kind::Queue, message, None, asked)?;

        // A message may push out all others only if they are forwarded.
        Ok(PublishPlan { max_bytes: plan.max_bytes.filter(|_| !settings.forwards), ..plan })
    }

    /// Returns how a message that is forwarded arrives in one queue. With a `death`, it is a dead letter unless the queue
    /// has a TTL, a bound or forwarding, from which dead letters would be exempt.
    pub(in crate::send) fn plan_forwarded(
        &self,
        queue: &str,
        message: &Message,
        asked: PublishPlan,
        death: Option<Death>,
    ) -> Result<PublishPlan, Error> {
        self.require_rules_of(Kind::Queue, queue)?;
        let bounds = self.0.rules.resolve(Kind::Queue, queue).filter(|settings| !settings.drops_oldest);
        let queue = self.work_queue(queue);

        if death.is_some() && asked.delay.is_zero() && queue.keeps_messages() {
            let options = PublishOptions { death, ..PublishOptions::default() };
            return Ok(PublishPlan { options: Some(options), ..PublishPlan::default() });
        }

        let mut plan = PublishPlan { delay: asked.delay, ..queue.plan_with(message, asked.expiration) };
        if let Some(bounds) = bounds.filter(|bounds| bounds.max_messages.or(bounds.max_bytes).is_some()) {
            // Such a message would wait for ever.
            if let Some(max) = bounds.max_bytes.filter(|max| message.body.len() as u64 >= *max) {
                return Err(Error::LargerThanQueue(max));
            }

            let options = plan.options.get_or_insert_default();
            options.max_messages = bounds.max_messages;
            options.max_bytes = bounds.max_bytes;
        }
        Ok(plan)
    }
}
