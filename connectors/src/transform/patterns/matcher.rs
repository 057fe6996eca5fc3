//! Searches a text by backtracking.

use std::ops::Range;
use std::sync::Arc;

use regex_syntax::hir::ClassUnicode;

use super::visits::Visits;
use super::{Pattern, class};
use crate::transform::budget;

/// A move is one instruction or one compared character, which is much less work than a term of a program.
const MOVES_PER_STEP: usize = 8;

/// Jumps are relative, so that code can be copied.
#[derive(Clone)]
pub(super) enum Instruction {
    Set(Arc<ClassUnicode>),
    /// Text whose case is ignored, in its [folded](class::fold) form.
    Folded(Arc<str>),
    Assert(fn(&[u8], usize) -> bool),
    /// Takes the first jump, and the second if that leads to no match.
    Fork(isize, isize),
    Jump(isize),
    /// Records the position in a slot.
    Save(usize),
    /// Leaves a loop, by skipping one instruction, if the position is still that in a slot.
    ExitIfEmpty(usize),
    Backreference(usize),
    /// Goes back a number of characters.
    Back(usize),
    /// Runs this many of the following instructions as a search of their own.
    Inner(Inner, isize),
    Accept,
}

#[derive(Clone, Copy)]
pub(super) enum Inner {
    Atomic,
    Required,
    Forbidden,
}

enum Undo {
    /// The second branch of a fork, at a position and at each of the `earlier` bytes before it. So `.*` takes one entry
    /// for a run of ASCII characters.
    Resume {
        next: u32,
        at: usize,
        earlier: u32,
    },
    Restore {
        slot: usize,
        old: Option<usize>,
    },
}

pub(super) struct Matcher<'a> {
    code: &'a [Instruction],
    text: &'a [u8],
    skips_empty: bool,
    /// Where the next search starts.
    start: usize,
    slots: Vec<Option<usize>>,
    stack: Vec<Undo>,
    visits: Visits<'a>,
    moves: usize,
}

impl<'a> Matcher<'a> {
    pub(super) fn new(pattern: &'a Pattern, text: &'a [u8]) -> Self {
        Self {
            code: &pattern.code,
            text,
            skips_empty: pattern.flags.contains('n'),
            start: 0,
            slots: vec![None; pattern.slots],
            stack: Vec::new(),
            visits: Visits::new(&pattern.forks, text.len()),
            moves: 0,
        }
    }

    pub(super) fn next_match(&mut self) -> Option<Range<usize>> {
        loop {
            let Range { start, end } = self.search()?;
            self.visits.ignore_through(end);

            // After an empty match, jq continues at the next byte, even within a character. Only another empty match
            // counts there, because any other would cut the character in two.
            let boundary = previous(self.text, start).and_then(|at| Some(at + decode(self.text, at)?.1)).unwrap_or(0);
            if boundary > start && end > start {
                self.start = boundary;
                continue;
            }

            self.start = end.max(start + 1);
            return Some(start.max(boundary)..end.max(boundary));
        }
    }

    fn search(&mut self) -> Option<Range<usize>> {
        self.slots.fill(None);
        self.stack.clear();

        while self.start <= self.text.len() {
            let start = self.start;
            self.start += decode(self.text, start).map_or(1, |(_, length)| length);
            if let Some(end) = self.run(0, start, self.skips_empty) {
                return Some(start..end);
            }
        }
        None
    }

    /// Returns a group as jq reports it: all groups of an empty match are empty.
    pub(super) fn reported(&self, index: usize, whole: &Range<usize>) -> Option<Range<usize>> {
        self.group(index).map(|found| if whole.is_empty() { whole.clone() } else { found })
    }

    /// Returns what a group has matched. The first has the index 0.
    fn group(&self, index: usize) -> Option<Range<usize>> {
        Some(self.slots[2 * index]?..self.slots[2 * index + 1]?).filter(|found| found.start <= found.end)
    }

    fn count_move(&mut self) {
        self.moves += 1;
        if self.moves.is_multiple_of(MOVES_PER_STEP) {
            budget::step(1);
        }
    }

    fn push_branch(&mut self, branch: usize, position: usize) {
        match self.stack.last_mut() {
            Some(Undo::Resume { next, at, earlier }) if *next as usize == branch && *at + 1 == position => {
                *at = position;
                *earlier += 1;
            }
            _ => self.push(Undo::Resume { next: branch as u32, at: position, earlier: 0 }),
        }
    }

    fn push(&mut self, undo: Undo) {
        // The first few entries are free, because they would add up over many small searches.
        if self.stack.len() == self.stack.capacity() && self.stack.len() >= 1024 {
            budget::allocate(size_of_val(&self.stack[..]));
        }
        self.stack.push(undo);
    }

    /// Returns the end of a match. Without one, the slots and the stack are as before.
    fn run(&mut self, mut next: usize, start: usize, skips_empty: bool) -> Option<usize> {
        let base = self.stack.len();
        let mut at = start;
        loop {
            self.count_move();
            if matches!(self.code[next], Instruction::Accept) && !(skips_empty && at == start) {
                return Some(at);
            }

            (next, at) = self.execute(next, at).or_else(|| self.backtrack(base))?;
        }
    }

    fn backtrack(&mut self, base: usize) -> Option<(usize, usize)> {
        while self.stack.len() > base {
            match self.stack.pop()? {
                Undo::Resume { next, at, earlier } => {
                    if earlier > 0 {
                        self.stack.push(Undo::Resume { next, at: at - 1, earlier: earlier - 1 });
                    }
                    return Some((next as usize, at));
                }
                Undo::Restore { slot, old } => self.slots[slot] = old,
            }
        }
        None
    }

    /// Returns the next instruction and position, unless this instruction fails.
    fn execute(&mut self, current: usize, mut at: usize) -> Option<(usize, usize)> {
        let mut jump = 1;
        match &self.code[current] {
            Instruction::Set(set) => at += decode(self.text, at).filter(|(found, _)| class::contains(set, *found))?.1,
            Instruction::Folded(expected) => at = self.folded(expected, at)?,
            Instruction::Assert(holds) => holds(self.text, at).then_some(())?,
            Instruction::Fork(first, second) => {
                let has_failed = self.visits.record(current, at, &self.slots);
                if has_failed {
                    return None;
                }

                self.push_branch(current.wrapping_add_signed(*second), at);
                jump = *first;
            }
            Instruction::Jump(distance) => jump = *distance,
            Instruction::Save(slot) => {
                let old = self.slots[*slot].replace(at);
                self.push(Undo::Restore { slot: *slot, old });
            }
            Instruction::ExitIfEmpty(slot) => jump += isize::from(self.slots[*slot] == Some(at)),
            Instruction::Backreference(index) => {
                let expected = &self.text[self.group(*index)?];
                budget::scan(expected.len());
                at += self.text[at..].starts_with(expected).then_some(expected.len())?;
            }
            Instruction::Back(count) => {
                budget::step(*count);
                at = (0..*count).try_fold(at, |at, _| previous(self.text, at))?;
            }
            Instruction::Inner(kind, length) => {
                at = self.inner(*kind, current + 1, at)?;
                jump += length;
            }
            Instruction::Accept => return None,
        }

        Some((current.wrapping_add_signed(jump), at))
    }

    fn folded(&mut self, mut expected: &str, mut at: usize) -> Option<usize> {
        while !expected.is_empty() {
            let (found, length) = decode(self.text, at)?;
            if found.is_ascii() {
                self.count_move();
                expected = expected.strip_prefix(found.to_ascii_lowercase())?;
            } else {
                budget::step(1);
                expected = class::fold(found).try_fold(expected, |rest, folded| rest.strip_prefix(folded))?;
            }
            at += length;
        }
        Some(at)
    }

    fn inner(&mut self, kind: Inner, first: usize, at: usize) -> Option<usize> {
        let base = self.stack.len();
        let end = self.run(first, at, false);
        self.stack.extract_if(base.., |undo| matches!(undo, Undo::Resume { .. })).for_each(drop);

        match kind {
            Inner::Atomic => end,
            Inner::Required => end.map(|_| at),
            Inner::Forbidden => end.is_none().then_some(at),
        }
    }
}

/// Returns a character and its length. A byte that is not UTF-8 counts as Latin-1.
fn decode(text: &[u8], at: usize) -> Option<(char, usize)> {
    let first = *text.get(at)?;
    if first.is_ascii() {
        return Some((first.into(), 1));
    }

    let length = first.leading_ones() as usize;
    let character = text.get(at..at + length).and_then(|bytes| std::str::from_utf8(bytes).ok()?.chars().next());
    Some(character.map_or((first.into(), 1), |character| (character, length)))
}

fn previous(text: &[u8], at: usize) -> Option<usize> {
    (at.saturating_sub(4)..at).rfind(|at| text[*at] & 0xc0 != 0x80).or(at.checked_sub(1))
}

pub(super) fn is_word_boundary(text: &[u8], at: usize) -> bool {
    let is_word = |at| decode(text, at).is_some_and(|(character, _)| class::contains(&class::WORD, character));
    previous(text, at).is_some_and(is_word) != is_word(at)
}

pub(super) fn is_ascii_word_boundary(text: &[u8], at: usize) -> bool {
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    text[..at].last().is_some_and(is_word) != text.get(at).is_some_and(is_word)
}
