//! Where a consumer requeues a message to: a queue, or a reserved name such as `hooks..after.30s` that postpones it.

use std::time::Duration;

use kubemq_broker::{Feature, Kind, WaitScope};
use kubemq_policy::access::Action;
use kubemq_policy::rules::parse_wait;

use super::Settler;
use crate::{Error, validate};

/// The words of the reserved names. No queue has such a name, because it has an empty segment.
const SCOPES: [(&str, WaitScope); 3] =
    [("after", WaitScope::Message), ("key", WaitScope::Key), ("all", WaitScope::Queue)];

/// A target of [`Held::requeue`](super::Held::requeue) that the caller may use.
#[derive(Clone, Copy, Debug)]
pub struct Destination<'a> {
    pub(super) queue: &'a str,
    /// Set if the messages stay in their queue and wait. The duration is as the consumer wrote it.
    wait: Option<(WaitScope, &'a str)>,
}

impl Settler<'_> {
    /// Authorizes `client` to requeue messages to `name`. Postponing needs no right beyond holding them.
    ///
    /// # Errors
    ///
    /// If it may not write to the queue, or the cluster cannot postpone messages yet.
    pub fn destination<'a>(self, client: &str, name: &'a str) -> Result<Destination<'a>, Error> {
        let Some((queue, scope, duration)) = split_reserved(name) else {
            self.session.check(client, Kind::Queue, name, Action::Send)?;
            self.session.check_may_create(name)?;
            return Ok(Destination { queue: name, wait: None });
        };

        if !self.session.gateway.state().supports(Feature::Jobs) {
            return Err(Error::Postponement("that needs the new version on every node; finalize the upgrade".into()));
        }
        Ok(Destination { queue, wait: Some((scope, duration)) })
    }
}

fn split_reserved(name: &str) -> Option<(&str, WaitScope, &str)> {
    let (queue, rest) = name.rsplit_once("..")?;
    let (word, duration) = rest.split_once('.').unwrap_or((rest, ""));
    let (_, scope) = SCOPES.into_iter().find(|(known, _)| *known == word)?;

    Some((queue, scope, duration))
}

impl Destination<'_> {
    /// Returns whether `name` asks to postpone a message, whatever its duration.
    #[must_use]
    pub fn is_reserved(name: &str) -> bool {
        split_reserved(name).is_some()
    }

    /// Returns what waits and for how long, if this is a reserved name.
    pub(super) fn wait(self) -> Result<Option<(WaitScope, Duration)>, Error> {
        let Some((scope, duration)) = self.wait else { return Ok(None) };
        let delay = parse_wait(duration).map_err(|problem| Error::Postponement(problem.into()))?;

        Ok(Some((scope, delay)))
    }

    /// Checks that messages of the queue `source` can go there.
    ///
    /// # Errors
    ///
    /// If the name is invalid, or is a reserved name of another queue. After an [`Error::Postponement`], the caller must
    /// call [`Held::nack_unpostponed`](super::Held::nack_unpostponed).
    pub fn check(self, source: &str) -> Result<(), Error> {
        match self.wait()? {
            None if self.queue.strip_prefix(source).is_some_and(|rest| rest.starts_with("..")) => Err(
                Error::Postponement(format!("use {source}..after.30s, {source}..key.30s or {source}..all.30s").into()),
            ),
            None => validate::queue_destination(self.queue),
            Some(_) if self.queue == source => Ok(()),
            Some(_) => Err(Error::Postponement(format!("the name must start with its own queue, {source}").into())),
        }
    }
}
