//! Compiles and runs a program.

use jaq_core::load::parse::Term;

use super::interpreter::Interpreter;
use super::tree::Id;
use super::value::{Outcome, Value};
use super::{budget, compiler, defaults, syntax};

/// Maximum length of a program.
pub const MAX_PROGRAM_BYTES: usize = 16 << 10;
/// Parsing and compiling are recursive, at worst one level for each byte. Stack that is not reached takes no memory.
const STACK_PER_PROGRAM_BYTE: usize = if cfg!(debug_assertions) { 32 << 10 } else { 4 << 10 };
/// The stack for compiling the built-in functions.
const BASE_STACK_BYTES: usize = 2 << 20;
/// How many warnings about one program are reported.
const MAX_WARNINGS: usize = 20;

/// The definitions, and a term that makes a program of them.
const PRELUDE: &str = concat!(include_str!("prelude.jq"), ".");

pub(super) struct Program {
    interpreter: Interpreter,
    root: Id,
    pub(super) calls_debezium: bool,
    pub(super) warnings: Vec<String>,
}

/// Why a program was not compiled.
#[derive(Debug, thiserror::Error)]
pub enum CompileError {
    /// It is longer than [`MAX_PROGRAM_BYTES`].
    #[error("the program is longer than {MAX_PROGRAM_BYTES} bytes")]
    TooLong,
    /// Its first mistake, with the line and column.
    #[error("{0}")]
    Mistake(String),
    /// The compiler's thread failed.
    #[error("the compiler could not run: {0}")]
    CouldNotRun(String),
}

impl Program {
    pub(super) fn compile(code: &str) -> Result<Self, CompileError> {
        if code.len() > MAX_PROGRAM_BYTES {
            return Err(CompileError::TooLong);
        }
        let stack_bytes = BASE_STACK_BYTES + code.len() * STACK_PER_PROGRAM_BYTE;
        let compiled = budget::with_stack(stack_bytes, || compile(code).map_err(|mistake| mistake.describe(code)));
        compiled.map_err(|error| CompileError::CouldNotRun(error.to_string()))?.map_err(CompileError::Mistake)
    }

    /// Passes each output to `emit`. Call this within a budget.
    pub(super) fn run(&self, input: Value, emit: &mut dyn FnMut(Value) -> Outcome<()>) -> Outcome<()> {
        self.interpreter.run(self.root, input, emit)
    }
}

fn compile(code: &str) -> Result<Program, syntax::Mistake<'_>> {
    let term = syntax::parse(code)?;

    let mut warnings = syntax::check(code, &term)?;
    warnings.extend(defaults::unassigned(code));
    warnings.sort_by_key(|warning| warning.at.as_ptr());
    let warnings = warnings.iter().take(MAX_WARNINGS).map(|warning| warning.describe(code)).collect();

    let prelude = if let Term::Def(definitions, _) = syntax::parse(PRELUDE)? { definitions } else { Vec::new() };
    let compiler::Tree { nodes, root, calls_debezium } = compiler::compile(&prelude, &term)?;
    Ok(Program { interpreter: Interpreter::new(nodes), root, calls_debezium, warnings })
}
