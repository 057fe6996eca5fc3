//! The compiled form of a program. Its nodes are in one array, so that freeing them needs no recursion.

use bytes::Bytes;
use jaq_core::ops::{Cmp, Math};

use super::number::Number;
use super::value::{Outcome, Value};

/// The position of a node in the array.
pub(super) type Id = usize;
/// A built-in function. It gets its input, and its arguments with the last one first.
pub(super) type Native = fn(Value, &[Value]) -> Outcome;

/// The position of [`Node::Identity`].
pub(super) const IDENTITY: Id = 0;

/// Variables, parameters and labels are named by their distance from the innermost binding.
pub(super) enum Node {
    Identity,
    Empty,
    Number(Number),
    String(Bytes),
    Array(Id),
    /// Runs an operation on each combination of the operands' outputs. The first operand changes most slowly.
    Apply(Operation, Vec<Id>),
    Pipe(Id, Id),
    Comma(Id, Id),
    Alternative(Id, Id),
    If(Id, Id, Id),
    Try(Id, Option<Id>),
    Label(Id),
    Break(usize),
    /// A variable, or a parameter that is a filter.
    Bound(usize),
    /// Runs the second node with each output of the first as a new variable.
    Bind(Id, Id),
    /// `distance` is the number of bindings between the definition and the call.
    Call {
        body: Id,
        distance: usize,
        arguments: Vec<Argument>,
    },
    Index {
        target: Id,
        key: Id,
        is_optional: bool,
    },
    Iterate {
        is_optional: bool,
    },
    Fold(Fold),
    Path(Id),
    /// The operator `|=`.
    Update(Id, Id),
}

pub(super) enum Operation {
    Native(Native),
    Math(Math),
    Compare(Cmp),
    /// The operands are keys and values in turn.
    Object,
    GetPath,
    Range,
    Search,
}

pub(super) enum Argument {
    Value(Id),
    Filter(Id),
}

/// `foreach`, or `reduce` if there is nothing to extract.
pub(super) struct Fold {
    pub(super) source: Id,
    /// The further variables that a pattern takes from an output of the source.
    pub(super) variables: Vec<Id>,
    pub(super) start: Id,
    pub(super) update: Id,
    pub(super) extract: Option<Id>,
}
