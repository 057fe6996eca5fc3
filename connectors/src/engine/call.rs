//! Calls the target for one message, unless a wait that it has asked for covers that message.

use super::job::{Job, Payload};
use super::waits::{WaitGroup, Waits};
use crate::binding::Order;
use crate::middleware::Chain;
use crate::runtime::Instant;
use crate::{Failure, Request, Response, WaitScope};

/// A source's access to the target.
#[derive(Clone, Copy)]
pub(super) struct Caller<'a> {
    pub(super) chain: &'a Chain,
    pub(super) waits: &'a Waits,
    pub(super) order: &'a Order,
}

impl Caller<'_> {
    /// Executes the request of a job, or of one of its outputs, and records the request's wait group in the job.
    pub(super) async fn send_alone<P: Payload>(self, job: &mut Job<P>, request: Request) -> Result<Response, Failure> {
        let scope = self.chain.target().wait_scope(&request);
        job.shares_wait = !matches!(scope, WaitScope::Host(_) | WaitScope::Binding);
        job.wait_group = match scope {
            WaitScope::Message => WaitGroup::Message,
            WaitScope::Key => {
                let key = job.ordering_key(self.order).or_else(|| job.payload.source_key());
                WaitGroup::Key(key.unwrap_or_default().to_owned())
            }
            WaitScope::Host(host) => WaitGroup::Host(host),
            WaitScope::Binding | WaitScope::Queue => WaitGroup::All,
        };

        let group = &job.wait_group;
        let remaining_wait = || self.waits.end_of(group).map(|end| end - Instant::now());
        self.chain.resume(request, &mut job.progress, &remaining_wait, job.payload.held()).await
    }
}
