//! A trie of patterns, with one level for each token. A lookup costs what the name and its matches cost, however many
//! other patterns there are. Nothing is recursive, so a long name or pattern cannot overflow the stack.

use std::hash::{BuildHasherDefault, DefaultHasher};

use super::{ANY, REST};

/// The position of the root node.
const ROOT: usize = 0;

/// Values by wildcard pattern. It agrees with [`matches`](super::matches) for every pattern and name.
///
/// Lookups report values in no particular order, so a caller with a precedence stores ranks and compares them.
#[derive(Clone, Debug)]
pub struct PatternIndex<T> {
    nodes: Vec<Node<T>>,
    /// The positions of unused nodes.
    free: Vec<usize>,
}

#[derive(Clone, Debug)]
struct Node<T> {
    #[expect(clippy::disallowed_types, reason = "the hasher is deterministic, and no result depends on the order")]
    literals: std::collections::HashMap<Box<str>, usize, BuildHasherDefault<DefaultHasher>>,
    /// The child for `*`.
    any: Option<usize>,
    /// The child for `>`.
    rest: Option<usize>,
    /// The values whose pattern ends at this node.
    values: Vec<T>,
}

impl<T> Default for Node<T> {
    fn default() -> Self {
        Self { literals: Default::default(), any: None, rest: None, values: Vec::new() }
    }
}

impl<T> Node<T> {
    fn child(&self, token: &str) -> Option<usize> {
        match token {
            ANY => self.any,
            REST => self.rest,
            _ => self.literals.get(token).copied(),
        }
    }

    fn set_child(&mut self, token: &str, child: Option<usize>) {
        match (token, child) {
            (ANY, _) => self.any = child,
            (REST, _) => self.rest = child,
            (_, Some(child)) => _ = self.literals.insert(token.into(), child),
            (_, None) => _ = self.literals.remove(token),
        }
    }

    fn children(&self) -> impl Iterator<Item = usize> {
        self.literals.values().copied().chain(self.any).chain(self.rest)
    }
}

impl<T> Default for PatternIndex<T> {
    fn default() -> Self {
        Self { nodes: vec![Node::default()], free: Vec::new() }
    }
}

impl PatternIndex<usize> {
    /// Returns an index of the patterns' positions.
    pub fn of_positions<'a>(patterns: impl IntoIterator<Item = &'a str>) -> Self {
        let mut index = Self::default();

        for (position, pattern) in patterns.into_iter().enumerate() {
            index.insert(pattern, position);
        }
        index
    }

    /// Returns the lowest position whose pattern matches `name`.
    #[must_use]
    pub fn first_match(&self, name: &str) -> Option<usize> {
        self.matching(name).min().copied()
    }
}

impl<T> PatternIndex<T> {
    /// Adds `value` under `pattern`.
    pub fn insert(&mut self, pattern: &str, value: T) {
        let mut at = ROOT;

        for token in pattern.split('.') {
            at = self.nodes[at].child(token).unwrap_or_else(|| self.add_child(at, token));
        }
        self.nodes[at].values.push(value);
    }

    fn add_child(&mut self, parent: usize, token: &str) -> usize {
        let child = self.free.pop().unwrap_or_else(|| {
            self.nodes.push(Node::default());
            self.nodes.len() - 1
        });

        self.nodes[parent].set_child(token, Some(child));
        child
    }

    /// Removes one value under `pattern` that satisfies the predicate, and prunes the nodes that become empty.
    pub fn remove(&mut self, pattern: &str, predicate: impl Fn(&T) -> bool) -> Option<T> {
        let mut path = Vec::new();
        let mut at = ROOT;
        for token in pattern.split('.') {
            path.push((at, token));
            at = self.nodes[at].child(token)?;
        }

        let position = self.nodes[at].values.iter().position(predicate)?;
        let removed = self.nodes[at].values.swap_remove(position);

        for (parent, token) in path.into_iter().rev() {
            if !self.nodes[at].values.is_empty() || self.nodes[at].children().next().is_some() {
                break;
            }

            self.nodes[parent].set_child(token, None);
            self.nodes[at] = Node::default();
            self.free.push(at);
            at = parent;
        }
        Some(removed)
    }

    /// Returns the values whose pattern matches `name`.
    pub fn matching<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a T> {
        self.walk(name).flatten()
    }

    /// Visits the nodes that `name` reaches, and returns the values that match at each.
    fn walk<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a [T]> {
        let mut next = Some((ROOT, Some(name)));
        // It allocates only if a token reaches both its own child and that for `*`.
        let mut branches = Vec::new();

        std::iter::from_fn(move || {
            let (at, remaining) = next.take().or_else(|| branches.pop())?;
            let node = &self.nodes[at];
            let Some(remaining) = remaining else { return Some(node.values.as_slice()) };

            let (token, remaining) = split_first(remaining);
            // A final `>` is reported below, also if the name ends with one.
            let is_reported = token == REST && remaining.is_none();
            let own = node.child(token).filter(|_| token != ANY && !is_reported);

            next = own.or(node.any).map(|child| (child, remaining));
            if let Some(any) = own.and(node.any) {
                branches.push((any, remaining));
            }
            Some(node.rest.map_or(&[], |rest| self.nodes[rest].values.as_slice()))
        })
    }

    /// Returns the values whose pattern matches any name that `pattern` matches too. All patterns must have `>` only
    /// at their end.
    #[must_use]
    pub fn overlapping(&self, pattern: &str) -> Vec<&T> {
        let mut found = Vec::new();
        let mut pending = vec![(ROOT, Some(pattern))];

        while let Some((at, remaining)) = pending.pop() {
            let node = &self.nodes[at];
            let Some((token, remaining)) = remaining.map(split_first) else {
                found.extend(&node.values);
                continue;
            };

            match token {
                REST => pending.extend(node.children().flat_map(|child| [(child, None), (child, Some(REST))])),
                ANY => pending.extend(node.literals.values().map(|child| (*child, remaining))),
                _ => pending.extend(node.child(token).map(|child| (child, remaining))),
            }
            if token != REST {
                pending.extend(node.any.map(|any| (any, remaining)));
                pending.extend(node.rest.map(|rest| (rest, None)));
            }
        }
        found
    }
}

/// Returns the first token of a name, and the others if there are any.
fn split_first(name: &str) -> (&str, Option<&str>) {
    name.split_once('.').map_or((name, None), |(token, remaining)| (token, Some(remaining)))
}

#[cfg(test)]
mod tests {
    use super::super::matches;
    use super::*;

    /// Returns all sequences of one to `max` of these tokens.
    fn sequences(tokens: &[&str], max: usize) -> Vec<String> {
        let own = tokens.iter().map(|token| (*token).to_owned());
        if max == 1 {
            return own.collect();
        }

        let tails = sequences(tokens, max - 1);
        let longer = tokens.iter().flat_map(|token| tails.iter().map(move |tail| format!("{token}.{tail}")));
        own.chain(longer).collect()
    }

    fn sorted<'a>(values: impl IntoIterator<Item = &'a usize>) -> Vec<usize> {
        let mut values: Vec<usize> = values.into_iter().copied().collect();
        values.sort_unstable();
        values
    }

    #[test]
    fn wildcards_stand_for_whole_tokens() {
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

        for (pattern, name, expected) in rows {
            let index = PatternIndex::of_positions([pattern]);
            assert_eq!(index.first_match(name).is_some(), expected, "{pattern} on {name}");
        }
    }

    #[test]
    fn the_index_agrees_with_the_plain_matcher_while_patterns_are_removed() {
        let all = sequences(&["a", "b", "", "*", ">"], 4);
        let mut index = PatternIndex::of_positions(all.iter().map(String::as_str));
        let mut kept: Vec<usize> = (0..all.len()).collect();

        for divisor in [7, 3, 2, 1] {
            for name in &all {
                let expected: Vec<usize> = kept.iter().copied().filter(|it| matches(&all[*it], name)).collect();
                assert_eq!(sorted(index.matching(name)), expected, "{name}");
                assert_eq!(index.first_match(name), expected.first().copied(), "{name}");
            }

            for position in kept.extract_if(.., |position| *position % divisor == 0) {
                assert_eq!(index.remove(&all[position], |it| *it == position), Some(position));
                assert_eq!(index.remove(&all[position], |it| *it == position), None);
            }
        }

        let nodes = index.nodes.len();
        assert_eq!(nodes - index.free.len(), 1, "only the root is left");
        index.insert("b.*", 1);
        assert_eq!((sorted(index.matching("b.a")), index.nodes.len()), (vec![1], nodes));
    }

    #[test]
    fn patterns_overlap_if_a_name_matches_both() {
        let names = sequences(&["a", "b"], 3);
        let mut patterns = sequences(&["a", "b", "*", ">"], 3);
        patterns.retain(|pattern| !pattern.contains(">."));
        let index = PatternIndex::of_positions(patterns.iter().map(String::as_str));

        for pattern in &patterns {
            let overlaps = |other: &str| names.iter().any(|name| matches(pattern, name) && matches(other, name));
            let expected: Vec<usize> = (0..patterns.len()).filter(|it| overlaps(&patterns[*it])).collect();
            assert_eq!(sorted(index.overlapping(pattern)), expected, "{pattern}");
        }
    }

    #[test]
    fn a_lookup_visits_no_more_nodes_among_more_patterns() {
        let visited = |tenants: usize| {
            let of_tenant = |it| [format!("tenant{it}.*"), format!("tenant{it}.orders.>"), format!("*.device{it}")];
            let patterns: Vec<String> = (0..tenants).flat_map(of_tenant).collect();
            let index = PatternIndex::of_positions(patterns.iter().map(String::as_str));

            ["tenant3.device5", "tenant3.orders.new.eu", "other.name"].map(|name| index.walk(name).count())
        };

        assert_eq!(visited(10), [5, 5, 2]);
        assert_eq!(visited(10_000), [5, 5, 2]);
    }

    #[test]
    fn long_names_do_not_overflow_the_stack() {
        let long = vec!["a"; 16_000].join(".");
        let mut index = PatternIndex::of_positions([long.as_str(), &long.replace('a', "*")]);

        assert_eq!(sorted(index.matching(&long)), [0, 1]);
        assert_eq!(index.remove(&long, |_| true), Some(0));
        assert_eq!(sorted(index.matching(&long)), [1]);
    }
}
