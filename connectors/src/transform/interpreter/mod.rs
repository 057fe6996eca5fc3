//! Runs a program in jq's order of evaluation.
//!
//! A node passes its outputs to a callback, except that it may return the last one, or the node that produces the rest.
//! So pipelines and tail calls take no stack, and a value that has one owner is changed without a copy.

mod operations;
mod paths;
mod state;

use std::cell::Cell;

use self::state::{Binding, Item, Rest, Scope, Stop};
use super::budget;
use super::patterns::Patterns;
use super::strictness::{is_strict, set_strict};
use super::tree::{Argument, Fold, IDENTITY, Id, Node};
use super::value::{Error, Nested, Outcome, Value};

type Flow<T = Rest> = Result<T, Stop>;
type Emit<'a> = &'a mut dyn FnMut(Item) -> Flow<()>;

pub(super) struct Interpreter {
    nodes: Vec<Node>,
    patterns: Patterns,
}

impl Interpreter {
    pub(super) fn new(nodes: Vec<Node>) -> Self {
        Self { nodes, patterns: Patterns::default() }
    }

    pub(super) fn run(&self, root: Id, input: Value, emit: &mut dyn FnMut(Value) -> Outcome<()>) -> Outcome<()> {
        // The previous run on this thread may have exceeded its budget within a `try`.
        set_strict(false);

        self.each(root, &Scope::default(), input.into(), &mut |item| Ok(emit(item.value)?)).map_err(|stop| match stop {
            Stop::Error(error) => *error,
            Stop::Break(_) => Error::str("a `break` has left its `label`"),
        })
    }

    /// Emits the outputs, but may return the last one instead.
    fn evaluate(&self, mut rest: Rest, emit: Emit) -> Flow<Option<Item>> {
        loop {
            match rest {
                Rest::Nothing => return Ok(None),
                Rest::Output(item) | Rest::Run(IDENTITY, _, item) => return Ok(Some(item)),
                Rest::Run(id, scope, input) => rest = self.node(id, &scope, input, emit)?,
            }
        }
    }

    /// Emits all outputs.
    fn finish(&self, rest: Rest, emit: Emit) -> Flow<()> {
        self.evaluate(rest, emit)?.map_or(Ok(()), emit)
    }

    fn each(&self, id: Id, scope: &Scope, input: Item, emit: Emit) -> Flow<()> {
        self.finish(Rest::Run(id, scope.clone(), input), emit)
    }

    /// Continues with each output of a node.
    fn pipe(&self, id: Id, scope: &Scope, input: Item, emit: Emit, next: &dyn Fn(Item, Emit) -> Flow) -> Flow {
        let last =
            self.evaluate(Rest::Run(id, scope.clone(), input), &mut |item| self.finish(next(item, emit)?, emit))?;
        last.map_or(Ok(Rest::Nothing), |item| next(item, emit))
    }

    /// Continues with each output of a node, and with its input.
    fn bind(&self, id: Id, scope: &Scope, input: Item, emit: Emit, next: &dyn Fn(Value, Item, Emit) -> Flow) -> Flow {
        let run = Rest::Run(id, scope.clone(), input.value.clone().into());
        let last = self.evaluate(run, &mut |item| self.finish(next(item.value, input.clone(), emit)?, emit))?;
        last.map_or(Ok(Rest::Nothing), |item| next(item.value, input, emit))
    }

    fn node(&self, id: Id, scope: &Scope, input: Item, emit: Emit) -> Flow {
        budget::term();

        let run = |id: &Id, input| Ok(Rest::Run(*id, scope.clone(), input));
        match &self.nodes[id] {
            Node::Identity => Ok(Rest::Output(input)),
            Node::Empty => Ok(Rest::Nothing),
            Node::Number(number) => Ok(Rest::output(Value::Number(number.clone()), input.trail)),
            Node::String(text) => Ok(Rest::output(Value::String(text.clone()), input.trail)),
            Node::Array(items) => self.collect(*items, scope, input),
            Node::Apply(operation, operands) => self.apply(operation, operands, Vec::new(), scope, input, emit),
            Node::Pipe(left, right) => self.pipe(*left, scope, input, emit, &|item, _| run(right, item)),
            Node::Comma(left, right) => self.each(*left, scope, input.clone(), emit).and_then(|()| run(right, input)),
            Node::Alternative(left, right) => self.alternative(*left, *right, scope, input, emit),
            Node::If(condition, then, otherwise) => self.bind(*condition, scope, input, emit, &|value, input, _| {
                run(if value.is_true() { then } else { otherwise }, input)
            }),
            Node::Try(body, handler) => self.catch(*body, *handler, scope, input, emit),
            Node::Label(body) => self.label(*body, scope, input, emit),
            Node::Break(distance) => Err(Stop::Break(scope.outer(*distance).clone())),
            Node::Bound(distance) => Ok(match scope.outer(*distance).innermost() {
                Some(Binding::Value(value)) => Rest::output(value.clone(), input.trail),
                Some(Binding::Filter(body, scope)) => Rest::Run(*body, scope.clone(), input),
                Some(Binding::Label) | None => budget::abort(budget::Exceeded::Panicked),
            }),
            Node::Bind(source, body) => self.bind(*source, scope, input, emit, &|value, input, _| {
                Ok(Rest::Run(*body, scope.with(Binding::Value(value)), input))
            }),
            Node::Call { body, distance, arguments } => {
                self.call(*body, arguments, scope.outer(*distance), scope, input, emit)
            }
            Node::Index { target, key, is_optional } => self.bind(*key, scope, input, emit, &|key, input, emit| {
                self.pipe(*target, scope, input, emit, &|item, _| paths::index(&item, &key, *is_optional))
            }),
            Node::Iterate { is_optional } => paths::iterate(&input, *is_optional, emit),
            Node::Fold(fold) => {
                // jq gives the source of `reduce` the input `null` for every start value but the first.
                let source = Cell::new(input.value.clone());
                self.pipe(fold.start, scope, input, emit, &|start, emit| {
                    let input = source.take();
                    if fold.extract.is_some() {
                        source.set(input.clone());
                    }
                    self.fold(fold, start, scope, input, emit)
                })
            }
            Node::Path(body) => self.pipe(*body, scope, Item::root(input.value), emit, &|item, _| {
                Ok(Rest::output(item.path()?.iter().cloned().collect(), input.trail.clone()))
            }),
            Node::Update(paths, update) => self.update(*paths, *update, scope, input),
        }
    }

    fn collect(&self, items: Id, scope: &Scope, input: Item) -> Flow {
        let trail = input.trail.clone();
        let mut array = Nested::<Vec<Value>>::new();
        self.each(items, scope, input, &mut |item| {
            array.push(item.value);
            Ok(())
        })?;

        Ok(Rest::output(Value::Array(array), trail))
    }

    fn alternative(&self, left: Id, right: Id, scope: &Scope, input: Item, emit: Emit) -> Flow {
        let mut is_found = false;
        let last = self.evaluate(Rest::Run(left, scope.clone(), input.clone()), &mut |item| {
            budget::step(1);
            is_found |= item.value.is_true();
            if item.value.is_true() { emit(item) } else { Ok(()) }
        })?;

        Ok(match last {
            Some(item) if item.value.is_true() => Rest::Output(item),
            _ if is_found => Rest::Nothing,
            _ => Rest::Run(right, scope.clone(), input),
        })
    }

    fn catch(&self, body: Id, handler: Option<Id>, scope: &Scope, input: Item, emit: Emit) -> Flow {
        let trail = input.trail.clone();
        let mut is_downstream = false;
        let was_strict = is_strict();

        set_strict(true);
        let result = self.evaluate(Rest::Run(body, scope.clone(), input), &mut |item| {
            budget::step(1);
            set_strict(was_strict);
            let emitted = emit(item);
            set_strict(true);
            emitted.inspect_err(|_| is_downstream = true)
        });
        set_strict(was_strict);

        match (result, handler) {
            (Ok(last), _) => Ok(last.map_or(Rest::Nothing, Rest::Output)),
            (Err(stop), _) if is_downstream => Err(stop),
            (Err(_), None) => Ok(Rest::Nothing),
            (Err(Stop::Error(error)), Some(handler)) => {
                Ok(Rest::Run(handler, scope.clone(), Item { value: error.into_val(), trail }))
            }
            // jq would pass an internal value to the handler.
            (Err(stop @ Stop::Break(_)), Some(_)) => Err(stop),
        }
    }

    fn label(&self, body: Id, scope: &Scope, input: Item, emit: Emit) -> Flow {
        let inner = scope.with(Binding::Label);
        match self.evaluate(Rest::Run(body, inner.clone(), input), emit) {
            Err(Stop::Break(label)) if label.is_same(&inner) => Ok(Rest::Nothing),
            result => Ok(result?.map_or(Rest::Nothing, Rest::Output)),
        }
    }

    fn call(&self, body: Id, arguments: &[Argument], callee: &Scope, caller: &Scope, input: Item, emit: Emit) -> Flow {
        let Some((first, others)) = arguments.split_first() else { return Ok(Rest::Run(body, callee.clone(), input)) };
        budget::term();

        let next = |binding, input, emit: Emit| self.call(body, others, &callee.with(binding), caller, input, emit);
        match first {
            Argument::Filter(id) => next(Binding::Filter(*id, caller.clone()), input, emit),
            Argument::Value(id) => {
                self.bind(*id, caller, input, emit, &|value, input, emit| next(Binding::Value(value), input, emit))
            }
        }
    }

    /// The state is the last output of a step, or `null` if it has none.
    fn fold(&self, fold: &Fold, start: Item, scope: &Scope, input: Value, emit: Emit) -> Flow {
        let mut state = start.value;
        self.each(fold.source, scope, Item { value: input, trail: start.trail.clone() }, &mut |item| {
            self.destructure(&fold.variables, &scope.with(Binding::Value(item.value)), &mut |scope| {
                let old = Item { value: std::mem::take(&mut state), trail: item.trail.clone() };
                self.each(fold.update, scope, old, &mut |new| {
                    state = new.value.clone();
                    fold.extract.map_or(Ok(()), |extract| self.each(extract, scope, new, emit))
                })
            })
        })?;

        Ok(if fold.extract.is_some() { Rest::Nothing } else { Rest::output(state, start.trail) })
    }

    fn destructure(&self, variables: &[Id], scope: &Scope, next: &mut dyn FnMut(&Scope) -> Flow<()>) -> Flow<()> {
        budget::term();

        let Some((first, others)) = variables.split_first() else { return next(scope) };
        self.each(*first, scope, Item::default(), &mut |item| {
            self.destructure(others, &scope.with(Binding::Value(item.value)), next)
        })
    }
}
