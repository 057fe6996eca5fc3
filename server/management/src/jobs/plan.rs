//! Decides what a job does with each message. The preview and the runner share this, so they count alike.

use std::collections::BTreeMap;

use kubemq_broker::{Channel, Kind, MoveItem, MoveMode};
use kubemq_gateway::Gateway;
use kubemq_policy::access::{Access, Action};
use kubemq_replica::Unavailable;
use kubemq_replica::dispatch::Reserved;
use serde_json::json;

use super::document::{Job, JobAction};
use crate::error::ManagementError;
use crate::scan::{Selector, StoredMessage, home_queue};

/// What a job does with one message.
pub(super) enum Verdict {
    /// The message does not match.
    Ignore,
    /// The message is unreadable, or has no target that the creator may write to.
    Skip,
    /// The message is deleted.
    Delete,
    /// The message goes to this queue.
    Move(String, MoveMode, MoveItem),
}

/// Chooses one job's action for each message that the job examines.
pub(super) struct Planner<'a> {
    gateway: &'a Gateway,
    access: Access,
    job: &'a Job,
    selector: Selector,
    /// Whether the creator may write to each origin so far.
    origins: BTreeMap<String, bool>,
    /// The size of the messages that were read.
    pub(super) bytes_read: u64,
}

impl<'a> Planner<'a> {
    pub(super) fn new(gateway: &'a Gateway, access: &Access, job: &'a Job) -> Result<Self, ManagementError> {
        let selector = job.selector()?;
        let access = if job.creator_is_user {
            access.for_user(&job.creator.as_str().into())
        } else {
            access.for_groups(&job.creator_groups.as_slice().into())
        };

        Ok(Self { gateway, access, job, selector, origins: BTreeMap::new(), bytes_read: 0 })
    }

    /// Returns whether the job takes every message of its queue.
    pub(super) fn takes_all(&self) -> bool {
        let spec = &self.job.spec;
        let selects_all = self.selector.is_empty() || self.selects_dead_letters() && self.holds_only_dead_letters();

        selects_all && spec.sequences.is_none() && (spec.to.is_some() || spec.action == JobAction::Delete)
    }

    fn selects_dead_letters(&self) -> bool {
        let spec = &self.job.spec;
        spec.text.is_none() && json!(spec.filter) == json!({"reason": {"exists": true}})
    }

    fn holds_only_dead_letters(&self) -> bool {
        let is_pure = |queue: &Channel| queue.dead_letters() == queue.waiting();
        self.gateway.state().read_local(|state| state.channel_by_id(self.job.queue()).is_some_and(is_pure))
    }

    /// Returns the queue for which the creator has lost a permission that the whole job needs, if there is one.
    pub(super) fn denied_queue(&self) -> Option<&'a str> {
        let spec = &self.job.spec;
        let source = [Action::Read, Action::Write].map(|action| (spec.channel.as_str(), action));
        let mut needed = source.into_iter().chain(spec.to.as_deref().map(|to| (to, Action::Send)));
        needed.find(|(queue, action)| !self.allows(queue, *action)).map(|(queue, _)| queue)
    }

    fn allows(&self, queue: &str, action: Action) -> bool {
        let job = self.job;
        // Any of a user's groups may be the one that has made it an admin.
        let is_admin = job.creator_is_admin && (!job.creator_is_user || self.access.is_user_in(&job.creator_groups));

        is_admin || self.access.allows(&job.creator, Kind::Queue, queue, action)
    }

    /// Returns up to `max` of the job's messages from sequence `from` on. An empty result means that there are no more.
    pub(super) async fn candidates(&self, from: u64, max: usize) -> Result<Vec<Reserved>, Unavailable> {
        let index = self.gateway.state().index();
        let job = self.job;
        let mut messages = Vec::new();
        match &job.spec.sequences {
            None => messages = index.messages(job.queue(), from, false, max).await?,
            Some(sequences) => {
                for sequence in sequences.iter().filter(|sequence| **sequence >= from) {
                    if messages.len() == max {
                        break;
                    }
                    messages.extend(index.message(job.queue(), *sequence).await?);
                }
            }
        }
        messages.retain(|message| message.sequence <= job.last);
        Ok(messages)
    }

    pub(super) async fn judge(&mut self, message: &Reserved) -> Result<Verdict, Unavailable> {
        let spec = &self.job.spec;
        if spec.action == JobAction::Delete && self.selector.is_empty() {
            return Ok(Verdict::Delete);
        }
        let Some(delivery) = self.gateway.inspector().read_delivery(message).await? else { return Ok(Verdict::Skip) };
        self.bytes_read += delivery.message.len() as u64;
        let Some(stored) = StoredMessage::decode(self.gateway, Kind::Queue, &spec.channel, &delivery) else {
            return Ok(Verdict::Skip);
        };
        if !self.selector.matches(&stored) {
            return Ok(Verdict::Ignore);
        }
        if spec.action == JobAction::Delete {
            return Ok(Verdict::Delete);
        }
        let gateway = self.gateway;
        let home = || home_queue(gateway, &stored.dead_letter.as_ref()?.origin);
        let Some(target) = spec.to.clone().or_else(|| home().filter(|home| self.is_target(home))) else {
            return Ok(Verdict::Skip);
        };
        let sent = &stored.message;
        let (mode, item) = match spec.action {
            JobAction::Move if stored.dead_letter.is_some() => (MoveMode::Transfer, delivery.unchanged()),
            JobAction::Move => gateway.arrivals().work_queue(&target).transfer(&delivery, &stored.policy, sent),
            _ => gateway.arrivals().work_queue(&target).redrive(&delivery, &stored.policy, sent),
        };
        Ok(Verdict::Move(target, mode, item))
    }

    /// Returns whether the creator may send a dead letter back to `origin`. Any sender can set the tag that names it.
    fn is_target(&mut self, origin: &str) -> bool {
        if let Some(is_target) = self.origins.get(origin) {
            return *is_target;
        }
        let is_target = self.allows(origin, Action::Send);
        self.origins.insert(origin.to_owned(), is_target);
        is_target
    }
}
