//! Keeps the late writes of a binding's previous owner out of the replicated state.

use kubemq_broker::{Name, Operation, Step};

/// A fencing token: the revision of a document that each new owner of a binding writes before it reads its source.
#[derive(Clone, Debug)]
pub struct Fence {
    /// The name of the document.
    pub document: Name,
    /// 0 while no owner has written the document.
    pub revision: u64,
}

impl Fence {
    /// Returns the fence of the owner that has written this revision of the document.
    #[must_use]
    pub fn new(document: Name, revision: u64) -> Self {
        Self { document, revision }
    }

    /// Returns the name of the document.
    #[must_use]
    pub fn document(&self) -> &str {
        self.document.as_str()
    }

    /// Returns the revision that the document has until a later owner takes over.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns an operation that runs `operation`, or is rejected as a conflict if a later owner has taken over.
    #[must_use]
    pub fn guard(&self, operation: Operation) -> Operation {
        let is_owner = Step::Revision { name: self.document.clone(), revision: self.revision };
        Operation::Chain { steps: vec![is_owner, Step::Run(operation)] }
    }
}
