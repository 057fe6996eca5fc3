//! Operators, built-in functions and objects: the nodes that work on the values of their operands.

use jaq_core::ops::Cmp;

use super::state::{Item, Rest, Scope};
use super::{Emit, Flow, Interpreter};
use crate::transform::budget;
use crate::transform::strictness::is_strict;
use crate::transform::tree::{Id, Operation};
use crate::transform::value::{Error, Members, Nested, Outcome, Value};

impl Interpreter {
    /// `values` has the outputs of the operands that are already evaluated.
    pub(super) fn apply(
        &self,
        operation: &Operation,
        operands: &[Id],
        mut values: Vec<Value>,
        scope: &Scope,
        input: Item,
        emit: Emit,
    ) -> Flow {
        while let Some(operand) = operands.get(values.len()) {
            budget::term();

            let last = self.evaluate(Rest::Run(*operand, scope.clone(), input.value.clone().into()), &mut |item| {
                budget::step(values.len());
                let values = values.iter().cloned().chain([item.value]).collect();
                self.finish(self.apply(operation, operands, values, scope, input.clone(), emit)?, emit)
            })?;
            let Some(last) = last else { return Ok(Rest::Nothing) };
            values.push(last.value);
        }

        self.operate(operation, values, input, emit)
    }

    fn operate(&self, operation: &Operation, mut values: Vec<Value>, input: Item, emit: Emit) -> Flow {
        let result = match operation {
            Operation::Native(function) => function(input.value, &values),
            Operation::Math(operator) => {
                // In `. + [1]`, this leaves the array with one owner.
                drop(input.value);
                values.remove(1).calculate(*operator, values.remove(0))
            }
            Operation::Compare(operator) => Ok(compare(&values[1], *operator, &values[0]).into()),
            Operation::Object => object(&values),
            Operation::Search => self.patterns.search(&input.value, &values[2], &values[1], &values[0]),
            Operation::Range => return range(values.remove(0), &values[0], &input, emit),
            Operation::GetPath => {
                let follow = |item: Item, key| item.child(key, item.value.index(key)?);
                return Ok(Rest::Output(values[0].as_array()?.iter().try_fold(input, follow)?));
            }
        };

        Ok(Rest::output(result?, input.trail))
    }
}

fn compare(left: &Value, operator: Cmp, right: &Value) -> bool {
    match operator {
        Cmp::Lt => left < right,
        Cmp::Le => left <= right,
        Cmp::Gt => left > right,
        Cmp::Ge => left >= right,
        Cmp::Eq => left == right,
        Cmp::Ne => left != right,
    }
}

fn object(keys_and_values: &[Value]) -> Outcome {
    let mut members = Nested::<Members>::new();
    for pair in keys_and_values.chunks(2) {
        let Value::String(name) = &pair[0] else { return Err(Error::typ(pair[0].clone(), "the key of an object")) };
        members.insert(name.clone(), pair[1].clone());
    }

    Ok(Value::Object(members))
}

fn range(mut next: Value, end: &Value, input: &Item, emit: Emit) -> Flow {
    // These sort after every number, so the range would not end.
    let is_endless = matches!(end, Value::String(_) | Value::Array(_) | Value::Object(_));
    if is_strict() || is_endless {
        next.as_number()?;
        end.as_number()?;
    }

    while next < *end {
        emit(Item { value: next.clone(), trail: input.trail.clone() })?;
        next = (next + Value::integer(1))?;
    }

    Ok(Rest::Nothing)
}
