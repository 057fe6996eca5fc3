//! Keeps the late writes of a binding's previous owner out of the replicated state.

use kubemq_broker::{Name, Operation, Step};

/// A fencing token: the revision of a document that each new owner of a binding writes before it reads its source.
#[derive(Clone, Debug)]
pub struct Fence {
    pub(crate) document: Name,
    /// 0 while no owner has written the document.
    pub(crate) revision: u64,
}

impl Fence {
    /// Returns an operation that runs `operation`, or is rejected as a conflict if a later owner has taken over.
    pub(crate) fn guard(&self, operation: Operation) -> Operation {
        let is_owner = Step::Revision { name: self.document.clone(), revision: self.revision };
        Operation::Chain { steps: vec![is_owner, Step::Run(operation)] }
    }
}
