//! Whom this node helps to lead, itself included.
//!
//! A node with damaged files neither votes nor stands until they are whole. One whose log may have lost its end to a power
//! cut votes only for a node that has all that any member kept, or what a majority had acknowledged could be overwritten.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kubemq_storage::LogId;

/// See the module. Clones are the same.
#[derive(Clone, Default)]
pub(crate) struct Candidacy(Arc<CandidacyInner>);

#[derive(Default)]
struct CandidacyInner {
    /// A leader's log has to reach so far.
    least: Option<LogId>,
    abstains: AtomicBool,
}

impl Candidacy {
    /// Returns the rules of a node that votes for nobody whose log ends before `least`.
    pub(crate) fn of(least: Option<LogId>) -> Self {
        Self(Arc::new(CandidacyInner { least, abstains: AtomicBool::default() }))
    }

    /// Has this node neither vote nor stand, or do both again.
    pub(crate) fn abstain(&self, abstains: bool) {
        self.0.abstains.store(abstains, Ordering::Relaxed);
    }

    /// Returns whether a node may lead whose log ends with `last`.
    pub(crate) fn admits(&self, last: Option<LogId>) -> bool {
        !self.0.abstains.load(Ordering::Relaxed) && last >= self.0.least
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_has_everything_may_lead() {
        let id = |term, index| Some(LogId { term, node: 1, index });
        let candidacy = Candidacy::of(id(2, 7));
        assert!(!candidacy.admits(None) && !candidacy.admits(id(1, 9)) && !candidacy.admits(id(2, 6)));
        assert!(candidacy.admits(id(2, 7)) && candidacy.admits(id(3, 8)));
        candidacy.abstain(true);
        assert!(!candidacy.admits(id(3, 8)));
        candidacy.abstain(false);
        assert!(candidacy.admits(id(3, 8)) && Candidacy::default().admits(None));
    }
}
