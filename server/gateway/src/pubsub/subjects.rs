//! A trie that finds the patterns that match a subject.
//!
//! `*` matches exactly one token, and a final `>` matches one or more. In any other position, or next to other
//! characters, they are not wildcards and match nothing. Matching is iterative, so a long subject or pattern cannot
//! overflow the stack.

use kubemq_runtime::FixedHashMap;

/// Matches one token.
const ANY: &str = "*";
/// Matches all remaining tokens.
const REST: &str = ">";
/// The index of the root node.
const ROOT: usize = 0;

/// Subscriptions by pattern.
#[derive(Debug)]
pub(super) struct Subjects<T> {
    nodes: Vec<SubjectNode<T>>,
    /// The indexes of unused nodes.
    free: Vec<usize>,
}

#[derive(Debug)]
struct SubjectNode<T> {
    children: FixedHashMap<Box<str>, usize>,
    /// The values whose pattern ends at this node.
    values: Vec<T>,
}

impl<T> Default for SubjectNode<T> {
    fn default() -> Self {
        Self { children: FixedHashMap::default(), values: Vec::new() }
    }
}

impl<T> Default for Subjects<T> {
    fn default() -> Self {
        Self { nodes: vec![SubjectNode::default()], free: Vec::new() }
    }
}

impl<T> Subjects<T> {
    /// Adds `value` under `pattern`.
    pub(super) fn insert(&mut self, pattern: &str, value: T) {
        let mut at = ROOT;
        for part in pattern.split('.') {
            at = match self.nodes[at].children.get(part) {
                Some(child) => *child,
                None => self.grow(at, part),
            };
        }
        self.nodes[at].values.push(value);
    }

    fn grow(&mut self, parent: usize, part: &str) -> usize {
        let index = match self.free.pop() {
            Some(index) => index,
            None => {
                self.nodes.push(SubjectNode::default());
                self.nodes.len() - 1
            }
        };
        self.nodes[parent].children.insert(part.into(), index);
        index
    }

    /// Removes the first value under `pattern` that satisfies the predicate, and prunes the nodes that become empty.
    pub(super) fn remove(&mut self, pattern: &str, predicate: impl Fn(&T) -> bool) -> Option<T> {
        let mut path = vec![(ROOT, "")];
        let mut at = ROOT;
        for part in pattern.split('.') {
            at = *self.nodes[at].children.get(part)?;
            path.push((at, part));
        }
        let index = self.nodes[at].values.iter().position(predicate)?;
        let removed = self.nodes[at].values.swap_remove(index);
        while let Some((index, part)) = path.pop() {
            let node = &self.nodes[index];
            let Some((parent, _)) = path.last() else { break };
            if !node.values.is_empty() || !node.children.is_empty() {
                break;
            }
            self.nodes[*parent].children.remove(part);
            self.nodes[index] = SubjectNode::default();
            self.free.push(index);
        }
        Some(removed)
    }

    /// Calls `found` for every value whose pattern matches `subject`.
    pub(super) fn matching<'a>(&'a self, subject: &str, mut found: impl FnMut(&'a T)) {
        let mut reached = vec![ROOT];
        let mut next = Vec::new();
        for part in subject.split('.') {
            for node in reached.drain(..).map(|index| &self.nodes[index]) {
                if let Some(rest) = node.children.get(REST) {
                    self.nodes[*rest].values.iter().for_each(&mut found);
                }
                // A wildcard is not valid in a subject, so it matches no child.
                if part != ANY && part != REST {
                    next.extend(node.children.get(part));
                    next.extend(node.children.get(ANY));
                }
            }
            std::mem::swap(&mut reached, &mut next);
            if reached.is_empty() {
                return;
            }
        }
        for index in reached {
            self.nodes[index].values.iter().for_each(&mut found);
        }
    }
}

/// Returns whether `pattern` contains a wildcard.
pub(super) fn has_wildcard(pattern: &str) -> bool {
    pattern.split('.').any(|part| part == ANY || part == REST)
}

#[cfg(test)]
mod tests {
    use kubemq_runtime::Random;

    use super::*;

    fn found(subjects: &Subjects<usize>, subject: &str) -> Vec<usize> {
        let mut all = Vec::new();
        subjects.matching(subject, |value| all.push(*value));
        all.sort_unstable();
        all
    }

    /// A reference implementation without a trie.
    fn matches(pattern: &[&str], subject: &[&str]) -> bool {
        match (pattern, subject) {
            ([], []) => true,
            ([">"], [_, ..]) => true,
            (["*", pattern @ ..], [_, subject @ ..]) => matches(pattern, subject),
            ([one, pattern @ ..], [other, subject @ ..]) => one == other && matches(pattern, subject),
            _ => false,
        }
    }

    #[test]
    fn wildcards_match_what_the_specification_says() {
        let rows = [
            ("a", "a", true),
            ("a", "a.b", false),
            ("a.*", "a.b", true),
            ("a.*", "a", false),
            ("a.*", "a.b.c", false),
            ("a.>", "a", false),
            ("a.>", "a.b", true),
            ("a.>", "a.b.c", true),
            ("a.*.c", "a.x.c", true),
            ("a.*.c", "a.x.y", false),
            (">", "a.b.c", true),
            ("*", "a", true),
            ("*", "a.b", false),
            ("*.>", "a", false),
            ("*.>", "a.b.c", true),
            ("a.>.c", "a.b.c", false),
            ("foo*", "foobar", false),
            ("foo*.>", "foobar.x", false),
            ("a>b", "a.b", false),
        ];
        for (pattern, subject, expected) in rows {
            let mut subjects = Subjects::default();
            subjects.insert(pattern, 1);
            assert_eq!(found(&subjects, subject) == [1], expected, "{pattern} on {subject}");
        }
    }

    #[test]
    fn the_trie_agrees_with_the_reference_implementation() {
        for seed in 0..200 {
            let random = Random::from_seed(seed);
            let pick = |from: &[&str]| from[usize::try_from(random.below(from.len() as u64)).unwrap()].to_owned();
            let path = |parts: &[&str]| {
                let length = 1 + random.below(5);
                (0..length).map(|_| pick(parts)).collect::<Vec<_>>().join(".")
            };
            let mut subjects = Subjects::default();
            let mut all: Vec<(usize, String)> = Vec::new();
            for number in 0..100 {
                if random.below(3) == 0 && !all.is_empty() {
                    let index = usize::try_from(random.below(all.len() as u64)).unwrap();
                    let (id, pattern) = all.swap_remove(index);
                    assert_eq!(subjects.remove(&pattern, |value| *value == id), Some(id));
                } else {
                    let pattern = path(&["a", "b", "c", "*", ">"]);
                    subjects.insert(&pattern, number);
                    all.push((number, pattern));
                }
                let subject = path(&["a", "b", "c"]);
                let parts: Vec<&str> = subject.split('.').collect();
                let mut expected: Vec<usize> = all
                    .iter()
                    .filter(|(_, pattern)| matches(&pattern.split('.').collect::<Vec<_>>(), &parts))
                    .map(|(id, _)| *id)
                    .collect();
                expected.sort_unstable();
                assert_eq!(found(&subjects, &subject), expected, "seed {seed}, subject {subject}, patterns {all:?}");
            }
            for (id, pattern) in all {
                subjects.remove(&pattern, |value| *value == id).unwrap();
            }
            assert_eq!(subjects.nodes.len() - subjects.free.len(), 1, "only the root is left");
        }
    }

    #[test]
    fn long_subjects_do_not_overflow_the_stack() {
        let long = vec!["a"; 16_000].join(".");
        let mut subjects = Subjects::default();
        subjects.insert(&long, 1);
        subjects.insert(&long.replace('a', "*"), 2);
        assert_eq!(found(&subjects, &long), [1, 2]);
        assert_eq!(subjects.remove(&long, |_| true), Some(1));
        assert_eq!(subjects.remove("nobody.subscribed.this", |_| true), None);
        assert_eq!(found(&subjects, &long), [2]);
    }

    #[test]
    fn only_whole_parts_are_wildcards() {
        for (pattern, wide) in [("a.*", true), (">", true), ("a.>.b", true), ("a*", false), ("a>b.c", false)] {
            assert_eq!(has_wildcard(pattern), wide, "{pattern}");
        }
    }
}
