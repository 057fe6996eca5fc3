//! A trie of channel patterns in memory.

use std::hash::{BuildHasherDefault, DefaultHasher};

use super::{ANY, Edge, PatternTrie, is_open_ended};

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
    words: std::collections::HashMap<Box<[u8]>, usize, BuildHasherDefault<DefaultHasher>>,
    one: Option<usize>,
    many: Option<usize>,
    /// The values whose pattern ends at this node.
    values: Vec<T>,
}

impl<T> Default for Node<T> {
    fn default() -> Self {
        Self { words: Default::default(), one: None, many: None, values: Vec::new() }
    }
}

impl<T> Node<T> {
    fn child(&self, edge: Edge<'_>) -> Option<usize> {
        match edge {
            Edge::Word(word) => self.words.get(word).copied(),
            Edge::One => self.one,
            Edge::Many => self.many,
        }
    }

    fn set_child(&mut self, edge: Edge<'_>, child: Option<usize>) {
        match (edge, child) {
            (Edge::Word(word), Some(child)) => _ = self.words.insert(word.into(), child),
            (Edge::Word(word), None) => _ = self.words.remove(word),
            (Edge::One, _) => self.one = child,
            (Edge::Many, _) => self.many = child,
        }
    }

    /// Returns the children that match exactly one word.
    fn single_children(&self) -> impl Iterator<Item = usize> {
        self.words.values().copied().chain(self.one)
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

        for edge in edges(pattern) {
            at = self.nodes[at].child(edge).unwrap_or_else(|| self.add_child(at, edge));
        }
        self.nodes[at].values.push(value);
    }

    fn add_child(&mut self, parent: usize, edge: Edge<'_>) -> usize {
        let child = self.free.pop().unwrap_or_else(|| {
            self.nodes.push(Node::default());
            self.nodes.len() - 1
        });

        self.nodes[parent].set_child(edge, Some(child));
        child
    }

    /// Removes one value under `pattern` that satisfies the predicate, and prunes the nodes that become empty.
    pub fn remove(&mut self, pattern: &str, predicate: impl Fn(&T) -> bool) -> Option<T> {
        let mut path = Vec::new();
        let mut at = ROOT;
        for edge in edges(pattern) {
            path.push((at, edge));
            at = self.nodes[at].child(edge)?;
        }

        let position = self.nodes[at].values.iter().position(predicate)?;
        let removed = self.nodes[at].values.swap_remove(position);

        for (parent, edge) in path.into_iter().rev() {
            if !self.nodes[at].values.is_empty() || !self.is_leaf(&at) {
                break;
            }

            self.nodes[parent].set_child(edge, None);
            self.nodes[at] = Node::default();
            self.free.push(at);
            at = parent;
        }
        Some(removed)
    }

    /// Returns the values whose pattern matches `name`.
    pub fn matching<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a T> {
        self.matching_nodes(Some(name.as_bytes())).flat_map(|at| &self.nodes[at].values)
    }

    /// Returns the values whose pattern matches any name that `pattern` matches too. All patterns must have `>` only
    /// at their end.
    #[must_use]
    pub fn overlapping(&self, pattern: &str) -> Vec<&T> {
        let edges: Vec<Edge<'_>> = edges(pattern).collect();
        let mut found = Vec::new();
        let mut pending = vec![(ROOT, edges.as_slice())];

        while let Some((at, edges)) = pending.pop() {
            let node = &self.nodes[at];
            found.extend(node.many.iter().flat_map(|many| &self.nodes[*many].values));

            match edges {
                [] => found.extend(&node.values),
                [Edge::Many, ..] => {
                    found.extend(&node.values);
                    pending.extend(node.single_children().map(|child| (child, edges)));
                }
                [Edge::One, later @ ..] => pending.extend(node.single_children().map(|child| (child, later))),
                [word, later @ ..] => {
                    pending.extend(node.child(*word).into_iter().chain(node.one).map(|child| (child, later)));
                }
            }
        }
        found
    }
}

impl<T> PatternTrie for PatternIndex<T> {
    type Node = usize;

    fn root(&self) -> usize {
        ROOT
    }

    fn child(&self, node: &usize, edge: Edge<'_>) -> Option<usize> {
        self.nodes[*node].child(edge)
    }

    fn is_leaf(&self, node: &usize) -> bool {
        let node = &self.nodes[*node];

        node.words.is_empty() && node.one.is_none() && node.many.is_none()
    }
}

/// Returns the steps of a pattern. A final `>` is one word and any number of others.
fn edges(pattern: &str) -> impl Iterator<Item = Edge<'_>> {
    let end: &[Edge<'_>] = if is_open_ended(pattern) { &[Edge::One, Edge::Many] } else { &[] };
    let mut tokens = pattern.split('.');
    if !end.is_empty() {
        tokens.next_back();
    }

    let start = tokens.map(|token| if token == ANY { Edge::One } else { Edge::Word(token.as_bytes()) });
    start.chain(end.iter().copied())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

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

    /// Counts the nodes that lookups reach below the root.
    struct Counting(PatternIndex<usize>, Cell<usize>);

    impl PatternTrie for Counting {
        type Node = usize;

        fn root(&self) -> usize {
            ROOT
        }

        fn child(&self, node: &usize, edge: Edge<'_>) -> Option<usize> {
            self.0.child(node, edge).inspect(|_| self.1.update(|count| count + 1))
        }

        fn is_leaf(&self, node: &usize) -> bool {
            self.0.is_leaf(node)
        }
    }

    #[test]
    fn a_lookup_visits_no_more_nodes_among_more_patterns() {
        let visited = |tenants: usize| {
            let of_tenant = |it| [format!("tenant{it}.*"), format!("tenant{it}.orders.>"), format!("*.device{it}")];
            let patterns: Vec<String> = (0..tenants).flat_map(of_tenant).collect();
            let index = Counting(PatternIndex::of_positions(patterns.iter().map(String::as_str)), Cell::new(0));

            ["tenant3.device5", "tenant3.orders.new.eu", "other.name"].map(|name| {
                index.matching_nodes(Some(name.as_bytes())).for_each(drop);
                index.1.take()
            })
        };

        assert_eq!(visited(10), [4, 6, 1]);
        assert_eq!(visited(10_000), [4, 6, 1]);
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
