//! What the interpreter passes from node to node.

use std::rc::Rc;

use crate::transform::budget::{self, Exceeded, MAX_DEPTH};
use crate::transform::tree::Id;
use crate::transform::value::{Error, Outcome, Value};

/// An input or an output of a node.
#[derive(Clone, Default)]
pub(super) struct Item {
    pub(super) value: Value,
    pub(super) trail: Trail,
}

/// Within a path expression, the keys that it has followed and the value that they lead to.
pub(super) type Trail = Option<Rc<(Vec<Value>, Value)>>;

impl From<Value> for Item {
    fn from(value: Value) -> Self {
        Self { value, trail: None }
    }
}

impl Item {
    /// Starts a path expression.
    pub(super) fn root(value: Value) -> Self {
        Self { trail: Some(Rc::new((Vec::new(), value.clone()))), value }
    }

    pub(super) fn path(&self) -> Outcome<&[Value]> {
        match self.trail.as_deref() {
            Some((keys, found)) if self.value.is_same(found) => Ok(keys),
            _ => Err(Error::str(format_args!("invalid path expression with the result {}", self.value))),
        }
    }

    /// Fails within a path expression if the value is not a part of its input.
    pub(super) fn check_path(&self) -> Outcome<()> {
        if self.trail.is_some() { self.path().map(drop) } else { Ok(()) }
    }

    /// Returns the item for the part of this one that a key leads to.
    pub(super) fn child(&self, key: &Value, value: Value) -> Outcome<Self> {
        if self.trail.is_none() {
            return Ok(value.into());
        }

        let keys = [self.path()?, std::slice::from_ref(key)].concat();
        budget::step(keys.len());
        if keys.len() > MAX_DEPTH.into() {
            budget::abort(Exceeded::Depth);
        }

        Ok(Self { trail: Some(Rc::new((keys, value.clone()))), value })
    }
}

pub(super) enum Binding {
    Value(Value),
    Filter(Id, Scope),
    Label,
}

/// The bindings that a node sees, innermost first. The program's length bounds their number.
#[derive(Clone, Default)]
pub(super) struct Scope(Option<Rc<(Binding, Scope)>>);

impl Scope {
    pub(super) fn with(&self, binding: Binding) -> Self {
        Self(Some(Rc::new((binding, self.clone()))))
    }

    pub(super) fn outer(&self, distance: usize) -> &Self {
        budget::step(distance / 16);
        (0..distance).fold(self, |scope, _| scope.0.as_ref().map_or(scope, |link| &link.1))
    }

    pub(super) fn innermost(&self) -> Option<&Binding> {
        self.0.as_ref().map(|link| &link.0)
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.0.as_ref().map(Rc::as_ptr) == other.0.as_ref().map(Rc::as_ptr)
    }
}

/// Why an evaluation ended early.
pub(super) enum Stop {
    Error(Box<Error>),
    /// Holds the scope that its label has opened.
    Break(Scope),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Error(Box::new(error))
    }
}

/// What a node leaves to its caller.
pub(super) enum Rest {
    Nothing,
    Output(Item),
    Run(Id, Scope, Item),
}

impl Rest {
    pub(super) fn output(value: Value, trail: Trail) -> Self {
        Self::Output(Item { value, trail })
    }
}
