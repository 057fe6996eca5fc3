//! Runs the steps of a chain.

use super::{ApplyContext, State, documents, jobs};
use crate::effect::{OperationError, Outcome};
use crate::levels::Feature;
use crate::operation::Step;
use crate::reference::Reference;

impl State {
    /// Runs the steps up to the first rejection. Returns that, or else the outcome of the first operation.
    pub(crate) fn run_chain(
        &mut self,
        at: Reference,
        steps: Vec<Step>,
        context: &mut ApplyContext,
    ) -> Result<Outcome, OperationError> {
        self.documents.require(Feature::Chains)?;

        let mut first = None;
        let mut replaced = Vec::new();
        for step in steps {
            let holds = match step {
                Step::Run(operation) => {
                    let outcome = self.run(at, operation, context)?;
                    first.get_or_insert(outcome);
                    true
                }
                Step::Leased { token, operation } => {
                    let own = jobs::restrict_to_leases(self, token, operation)?;
                    let outcome = self.run(at, own, context)?;
                    first.get_or_insert(outcome);
                    true
                }
                Step::Revision { name, revision } => self.documents.revision(name.as_str()) == revision,
                Step::Channel { kind, name, condition } => {
                    self.documents.require(Feature::Topology)?;
                    documents::holds(&condition, self.channel(kind, name.as_str()))
                }
                Step::Alive { channel, sequences } => self
                    .channel_by_id(channel)
                    .is_some_and(|channel| sequences.iter().all(|sequence| channel.is_unsettled(sequence))),
                Step::Replaces { timers } => {
                    self.documents.require(Feature::Corrections)?;
                    self.check_delayed(&timers)?;
                    replaced.extend(timers);
                    true
                }
            };
            if !holds {
                return Err(OperationError::Conflict);
            }
        }

        // A publish with the same key has already removed its predecessor.
        for timer in &replaced {
            self.remove_timer(timer, context);
        }
        Ok(first.unwrap_or(Outcome::Recorded))
    }
}
