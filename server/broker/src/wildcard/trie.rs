//! The search for the patterns that match a name, in a trie with one level for each word. It costs what the name and
//! its matches cost, however many other patterns there are. It is not recursive, so no name can overflow the stack.

use std::collections::BTreeSet;

/// One step of a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edge<'a> {
    /// Matches this word.
    Word(&'a [u8]),
    /// Matches any one word.
    One,
    /// Matches any number of words, including none.
    Many,
}

/// The nodes of a trie of patterns. A [`PatternIndex`](super::PatternIndex) has them in a list, and an exchange in the
/// names of its documents.
pub trait PatternTrie {
    /// Identifies a node.
    type Node: Clone + Ord;

    /// Returns the node of the pattern without words.
    fn root(&self) -> Self::Node;

    /// Follows an edge.
    fn child(&self, node: &Self::Node, edge: Edge<'_>) -> Option<Self::Node>;

    /// Returns whether a node has no children.
    fn is_leaf(&self, node: &Self::Node) -> bool;

    /// Returns the nodes whose patterns match `name`, whose words are separated by dots. `None` has no words. A node
    /// may be repeated if its pattern has [`Edge::Many`] more than once.
    fn matching_nodes(&self, name: Option<&[u8]>) -> impl Iterator<Item = Self::Node> {
        // Each node comes with the words that are left.
        let mut next = Some((self.root(), name));
        // It allocates only if the search forks.
        let mut forks = Vec::new();
        // Without this, a pattern that repeats `Many` would take exponential time.
        let mut seen = BTreeSet::new();

        let steps = std::iter::from_fn(move || {
            let (node, words) = next.take().or_else(|| forks.pop())?;

            let mut many = self.child(&node, Edge::Many);
            if let Some(inner) = many.take_if(|many| !self.is_leaf(many)) {
                let unseen = suffixes(words).filter(|suffix| seen.insert((inner.clone(), suffix.map(<[u8]>::len))));
                forks.extend(unseen.map(|suffix| (inner.clone(), suffix)));
            }

            let Some((word, later)) = words.map(split_first) else { return Some([many, Some(node)]) };
            for edge in [Edge::Word(word), Edge::One] {
                if let Some(child) = self.child(&node, edge) {
                    forks.extend(next.replace((child, later)));
                }
            }
            Some([many, None])
        });
        steps.flatten().flatten()
    }
}

/// Returns the first word, and the others if there are any.
#[inline]
fn split_first(words: &[u8]) -> (&[u8], Option<&[u8]>) {
    let dot = words.iter().position(|byte| *byte == b'.');

    dot.map_or((words, None), |dot| (&words[..dot], Some(&words[dot + 1..])))
}

/// Returns all the words, then all but the first, and so on down to none.
fn suffixes(words: Option<&[u8]>) -> impl Iterator<Item = Option<&[u8]>> {
    std::iter::successors(Some(words), |words| words.map(|words| split_first(words).1))
}
