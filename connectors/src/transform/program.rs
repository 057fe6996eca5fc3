//! Compiles and runs a program with jaq.

use jaq_core::compile::Undefined;
use jaq_core::data::HasLut;
use jaq_core::load::{self, Arena, File, Loader};
use jaq_core::{Compiler, Ctx, DataT, Filter, Lut, Vars};

use super::patterns::Patterns;
use super::value::{Error, Outcome, Value};
use super::{budget, functions, syntax};

/// Maximum length of a program.
pub const MAX_PROGRAM_BYTES: usize = 16 << 10;
/// jaq parses and compiles recursively, at worst one level for each byte. Stack that is not reached takes no memory.
const STACK_PER_PROGRAM_BYTE: usize = if cfg!(debug_assertions) { 32 << 10 } else { 4 << 10 };
/// The stack for compiling the built-in functions.
const BASE_STACK_BYTES: usize = 2 << 20;

/// What is left out of jaq-core. It would free the path of an endless expression recursively, which no budget can stop.
const OMITTED_FUNCTIONS: [&str; 2] = ["path", "path_value"];
/// The definitions of jaq-core that need those functions, or that would hide one of ours.
const OMITTED_DEFINITIONS: [&str; 5] = ["paths", "del", "join", "true", "false"];
/// What jq has for reaching outside the message.
const FORBIDDEN: [&str; 10] =
    ["$ENV", "$__prog_args", "debug", "env", "halt", "halt_error", "input", "input_filename", "inputs", "stderr"];

pub(super) struct Program {
    filter: Filter<Interpreter>,
    patterns: Patterns,
}

/// Names the types with which jaq runs.
pub(super) struct Interpreter;

impl DataT for Interpreter {
    type V<'a> = Value;
    type Data<'a> = Context<'a>;
}

/// jaq holds a clone of this for each suspended evaluation, and calls [`HasLut::lut`] for each term.
pub(super) struct Context<'a> {
    terms: &'a Lut<Interpreter>,
    pub(super) patterns: &'a Patterns,
}

impl<'a> HasLut<'a, Interpreter> for Context<'a> {
    fn lut(&self) -> &'a Lut<Interpreter> {
        budget::term();
        self.terms
    }
}

impl Clone for Context<'_> {
    fn clone(&self) -> Self {
        budget::suspend();
        Self { terms: self.terms, patterns: self.patterns }
    }
}

impl Drop for Context<'_> {
    fn drop(&mut self) {
        budget::resume();
    }
}

impl Program {
    /// An error says what is wrong and where.
    pub(super) fn compile(code: &str) -> Result<Self, String> {
        if code.len() > MAX_PROGRAM_BYTES {
            return Err(format!("the program is longer than {MAX_PROGRAM_BYTES} bytes"));
        }
        let stack_bytes = BASE_STACK_BYTES + code.len() * STACK_PER_PROGRAM_BYTE;
        let compiled = budget::with_stack(stack_bytes, || compile(code).map_err(|mistake| mistake.describe(code)));
        let filter = compiled.map_err(|error| format!("the compiler could not run: {error}"))??;
        Ok(Self { filter, patterns: Patterns::default() })
    }

    /// Returns the outputs. Call this and consume them within a budget.
    pub(super) fn run(&self, input: Value) -> impl Iterator<Item = Outcome> {
        let context = Context { terms: &self.filter.lut, patterns: &self.patterns };
        let outputs = self.filter.id.run((Ctx::<Interpreter>::new(context, Vars::new([])), input));
        let stray = |_| Error::str("a `break` has left its `label`");
        outputs.map(move |output| output.map_err(|exception| exception.get_err().unwrap_or_else(stray)))
    }
}

fn compile(code: &str) -> Result<Filter<Interpreter>, syntax::Mistake<'_>> {
    syntax::check(code)?;
    let invalid = || syntax::Mistake { at: code, text: "the program is invalid".to_owned() };
    let prelude = load::parse(include_str!("prelude.jq"), |parser| parser.defs()).ok_or_else(invalid)?;
    let core = jaq_core::defs().filter(|definition| !OMITTED_DEFINITIONS.contains(&definition.name));
    let arena = Arena::default();
    let modules = Loader::new(core.chain(prelude)).load(&arena, File { code, path: () }).map_err(|_| invalid())?;
    let natives = jaq_core::funs::<Interpreter>().filter(|(name, ..)| !OMITTED_FUNCTIONS.contains(name));
    let compiler = Compiler::<&str, Interpreter>::default().with_funs(natives.chain(functions::all()));
    compiler.compile(modules).map_err(|files| {
        let Some((name, undefined)) = files.into_iter().flat_map(|(_, errors)| errors).next() else { return invalid() };
        let text = match undefined {
            _ if FORBIDDEN.contains(&name) => {
                format!("`{name}` is not allowed, because a program sees only its message")
            }
            Undefined::Filter(arity) => format!("there is no function `{name}/{arity}`"),
            other => format!("there is no {} `{name}`", other.as_str()),
        };
        syntax::Mistake { at: syntax::rebase(code, name), text }
    })
}
