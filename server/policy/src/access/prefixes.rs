//! Whether a regular expression matches any name with a given prefix.

use std::collections::BTreeSet;

use regex_automata::nfa::thompson::{self, NFA, State, WhichCaptures};
use regex_automata::util::primitives::StateID;
use regex_automata::util::syntax;

/// The automaton of an expression, which is followed through a prefix.
#[derive(Debug)]
pub(super) struct PrefixMatcher(NFA);

impl PrefixMatcher {
    pub(super) fn new(expression: &str) -> Result<Self, Box<thompson::BuildError>> {
        let mut compiler = NFA::compiler();
        compiler.syntax(syntax::Config::new().unicode(false).utf8(false));
        compiler.configure(NFA::config().utf8(false).which_captures(WhichCaptures::None));

        Ok(Self(compiler.build(expression)?))
    }

    /// Returns whether the expression can match a name that is longer than `prefix`, and starts with it.
    pub(super) fn reaches_under(&self, prefix: &str) -> bool {
        // Assertions such as `$` must see that the name continues.
        let name = [prefix.as_bytes(), b"x"].concat();
        let mut states = self.active_states(vec![self.0.start_unanchored()], &name, 0);

        for (index, byte) in prefix.bytes().enumerate() {
            let next = states.iter().filter_map(|id| match self.0.state(*id) {
                State::ByteRange { trans } => trans.matches_byte(byte).then_some(trans.next),
                State::Sparse(transitions) => transitions.matches_byte(byte),
                State::Dense(transitions) => transitions.matches_byte(byte),
                // An expression that has matched a part of a name accepts any rest.
                _ => Some(*id),
            });
            states = self.active_states(next.collect(), &name, index + 1);
        }
        !states.is_empty()
    }

    /// Follows the transitions that consume nothing. Returns the states that consume a byte, or have matched.
    fn active_states(&self, mut pending: Vec<StateID>, name: &[u8], position: usize) -> Vec<StateID> {
        let mut visited = BTreeSet::new();
        let mut active = Vec::new();

        while let Some(id) = pending.pop() {
            if !visited.insert(id) {
                continue;
            }

            match self.0.state(id) {
                State::Look { look, next } if self.0.look_matcher().matches(*look, name, position) => {
                    pending.push(*next);
                }
                State::Union { alternates } => pending.extend(alternates),
                State::BinaryUnion { alt1, alt2 } => pending.extend([alt1, alt2]),
                State::Capture { next, .. } => pending.push(*next),
                State::Look { .. } | State::Fail => {}
                State::ByteRange { .. } | State::Sparse(_) | State::Dense(_) | State::Match { .. } => active.push(id),
            }
        }
        active
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expression_reaches_under_a_prefix_only_if_a_name_there_can_match() {
        let rows = [
            (r"^(?:shop\..*)$", true),
            (r"^(?:shop.orders)$", true),
            (r"^(?:(bank|shop)\.\w+)$", true),
            (r"^(?:(?i)SHOP\..+)$", true),
            (r"^(?:.*\.orders)$", true),
            (r"^(?:bank\..*)$", false),
            (r"^(?:shop|shop\.)$", false),
            (r"^(?:shopping\..*)$", false),
            (r"^(?:[a-z]+)$", false),
            ("orders", true),
            ("^sh", true),
            ("^sh$", false),
            ("^bank", false),
        ];

        for (expression, expected) in rows {
            assert_eq!(PrefixMatcher::new(expression).unwrap().reaches_under("shop."), expected, "{expression}");
        }
    }
}
