//! Collects into B-trees without sorting.

/// See [`CollectTree::collect_tree`].
pub(crate) trait CollectTree: Iterator + Sized {
    /// Like `collect`, but inserts the items one by one. `collect` sorts them first, and compiling a copy of the sort
    /// for each type of item is slow.
    fn collect_tree<T: Default + Extend<Self::Item>>(self) -> T {
        let mut tree = T::default();
        tree.extend(self);
        tree
    }
}

impl<I: Iterator> CollectTree for I {}
