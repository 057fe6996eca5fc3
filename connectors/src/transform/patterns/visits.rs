//! Remembers where a search has been, so that backtracking takes time in proportion to the text.
//!
//! If a search reaches a fork for the second time at one position, both branches have already failed there. That does not
//! hold where the outcome depends on more than the position:
//!
//! - in a pattern with a backreference;
//! - within a lookaround or an atomic group, after whose success the search goes on;
//! - in an iteration of a loop that has consumed nothing yet, because an empty iteration ends the loop.

use super::matcher::Instruction;
use super::parser::FIRST_LOOP_SLOT;

/// Maximum size of the table of one search: 32 MiB.
const MAX_TABLE_BITS: usize = 256 << 20;
const WORD_BITS: usize = u64::BITS as usize;

/// The forks of a pattern whose visits can be remembered.
#[derive(Default)]
pub(super) struct Forks {
    by_instruction: Vec<Option<Fork>>,
    count: usize,
}

#[derive(Clone, Copy)]
struct Fork {
    row: usize,
    /// The slot that holds the start of the iteration, for the innermost loop around the fork.
    loop_slot: Option<usize>,
}

impl Forks {
    pub(super) fn of(code: &[Instruction]) -> Self {
        let mut found = Vec::new();
        let mut open_loops = Vec::new();
        let mut starts_loop = vec![false; code.len()];
        let mut inner_end = 0;
        for (index, instruction) in code.iter().enumerate() {
            match *instruction {
                Instruction::Backreference(_) => return Self::default(),
                _ if index < inner_end => {}
                Instruction::Inner(_, length) => inner_end = index.wrapping_add_signed(length + 1),
                Instruction::Save(slot) if slot >= FIRST_LOOP_SLOT => open_loops.push(slot),
                Instruction::ExitIfEmpty(_) => open_loops.truncate(open_loops.len() - 1),
                Instruction::Jump(distance) if distance < 0 => starts_loop[index.wrapping_add_signed(distance)] = true,
                Instruction::Fork(..) => found.push((index, open_loops.last().copied())),
                _ => {}
            }
        }

        // For a long text, the table has only the first rows. Those of the loops are enough for linear time.
        found.sort_by_key(|(index, _)| !starts_loop[*index]);

        let mut forks = Self { by_instruction: vec![None; code.len()], count: found.len() };
        for (row, (index, loop_slot)) in found.into_iter().enumerate() {
            forks.by_instruction[index] = Some(Fork { row, loop_slot });
        }
        forks
    }
}

/// A table with a bit for each fork and position.
pub(super) struct Visits<'a> {
    forks: &'a Forks,
    rows: usize,
    /// Empty until there has been a visit for each of its words, so that the counted steps cover the time to allocate it.
    table: Vec<u64>,
    words: usize,
    unrecorded: usize,
    ignored_through: usize,
}

impl<'a> Visits<'a> {
    pub(super) fn new(forks: &'a Forks, text_bytes: usize) -> Self {
        let positions = text_bytes + 1;
        let rows = forks.count.min(MAX_TABLE_BITS / positions);
        let words = (rows * positions).div_ceil(WORD_BITS);
        Self { forks, rows, table: Vec::new(), words, unrecorded: 0, ignored_through: 0 }
    }

    /// Disregards the visits up to the end of a match, because not all of them have failed.
    pub(super) fn ignore_through(&mut self, end: usize) {
        self.ignored_through = self.ignored_through.max(end);
    }

    /// Records a visit of a fork. Returns whether an earlier one has failed.
    pub(super) fn record(&mut self, instruction: usize, at: usize, slots: &[Option<usize>]) -> bool {
        let Some(Some(fork)) = self.forks.by_instruction.get(instruction) else { return false };
        let is_iteration_empty = fork.loop_slot.is_some_and(|slot| slots[slot] == Some(at));
        if is_iteration_empty || fork.row >= self.rows || at <= self.ignored_through {
            return false;
        }

        if self.unrecorded < self.words {
            self.unrecorded += 1;
            return false;
        }
        if self.table.is_empty() {
            self.table = vec![0; self.words];
        }

        let bit = at * self.rows + fork.row;
        let word = &mut self.table[bit / WORD_BITS];
        let mask = 1 << (bit % WORD_BITS);
        let has_failed = *word & mask != 0;
        *word |= mask;
        has_failed
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::super::matcher::Matcher;
    use super::super::{Pattern, parser};
    use super::Forks;
    use crate::transform::budget::Budget;

    /// Returns each match, followed by its groups.
    fn matches(pattern: &Pattern, text: &str) -> Vec<Option<Range<usize>>> {
        let mut matcher = Matcher::new(pattern, text.as_bytes());
        let mut found = Vec::new();
        while let Some(whole) = matcher.next_match() {
            found.push(Some(whole.clone()));
            found.extend((0..pattern.names.len()).map(|index| matcher.reported(index, &whole)));
        }
        found
    }

    fn assert_same_matches(source: &str, flags: &str) {
        let remembering = parser::parse(source, flags).unwrap();
        let plain = Pattern { forks: Forks::default(), ..parser::parse(source, flags).unwrap() };

        for text in ["aabac", "cabbaéab", "baa\nbc"] {
            let run = |pattern| Budget::full(0).run(|| matches(pattern, text)).unwrap().0;
            assert_eq!(run(&remembering), run(&plain), "{source} with the flags {flags} in {text:?}");
        }
    }

    #[test]
    fn remembering_changes_no_match() {
        let pieces = ["a*", "b?", "[^a]*?", "(|a)", "(a|ab)", "(a*)*", "(?=a*b)", "a*+"];
        for first in pieces {
            for second in pieces {
                for end in ["", "*", "+?c", "*$", "{2}b", r"+\1"] {
                    assert_same_matches(&format!("({first}{second}){end}"), "g");
                    assert_same_matches(&format!("({first}|{second}){end}"), "gn");
                }
            }
        }
    }
}
