//! Finds the syntax errors of a program, and the constructs whose cost the budget could not bound.

use jaq_core::load::lex::{StrPart, Tok, Token};
use jaq_core::load::parse::{BinaryOp, Def, Pattern, Term};
use jaq_core::load::{Lexer, Parser};
use jaq_core::path::Part;

use super::patterns;
use super::value::excerpt;

/// Maximum nesting of brackets, and maximum number of parts in one path such as `.a.b[0]`.
const MAX_NESTING: usize = 64;
/// How much of the program an error quotes.
const MAX_QUOTED_BYTES: usize = 20;
/// How many regular expressions of a program are compiled to check them.
const MAX_CHECKED_PATTERNS: usize = 32;

const FLAG_WARNING: &str = "the flag `s` has no effect; write `m` instead, so that `.` matches a line break";
const SET_OPERATION_WARNING: &str = "within a class, jq reads `[`, `&&`, `--` and `~~` as characters; write \
                                     `(?![aeiou])[a-z]` for `[a-z&&[^aeiou]]`, or escape the characters";

/// An error in a program, or a warning about it.
pub(super) struct Mistake<'a> {
    /// A slice of the program that starts at the error.
    pub(super) at: &'a str,
    pub(super) text: String,
}

impl Mistake<'_> {
    pub(super) fn describe(&self, code: &str) -> String {
        let before = &code[..code.len() - rebase(code, self.at).len()];
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|character| *character != '\n').count() + 1;
        format!("at line {line}, column {column} of the program: {}", self.text)
    }
}

/// Returns the program from the start of `part` on, or its end if `part` is not a slice of it.
fn rebase<'a>(code: &'a str, part: &str) -> &'a str {
    code.get(part.as_ptr().addr().wrapping_sub(code.as_ptr().addr())..).unwrap_or(&code[code.len()..])
}

fn unexpected<'a>(expected: &str, found: &'a str) -> Mistake<'a> {
    let text = match found.lines().next() {
        None => format!("expected {expected}, but the program ends"),
        Some(line) => format!("expected {expected}, but found `{}`", excerpt(line.as_bytes(), MAX_QUOTED_BYTES)),
    };
    Mistake { at: found, text }
}

pub(super) fn parse(code: &str) -> Result<Term<&str>, Mistake<'_>> {
    let mut tokens = Lexer::new(code).lex().map_err(|errors| match errors.first() {
        Some((expected, found)) => unexpected(expected.as_str(), found),
        None => unexpected("a program", code),
    })?;
    if let Some(Token(word @ ("import" | "include" | "module"), _)) = tokens.first() {
        return Err(Mistake {
            at: word,
            text: format!("`{word}` is not allowed, because a program cannot read files"),
        });
    }

    tokens.iter().try_for_each(|token| check_nesting(token, 0))?;
    super::tokens::adapt(code, &mut tokens);

    Parser::new(&tokens).parse(Parser::term).map_err(|errors| match errors.first() {
        Some((expected, found)) => unexpected(expected.as_str(), Token::opt_as_str(*found, code)),
        None => unexpected("a program", code),
    })
}

/// Returns the warnings about a program's regular expressions, or its first error.
pub(super) fn check<'a>(code: &'a str, term: &Term<&'a str>) -> Result<Vec<Mistake<'a>>, Mistake<'a>> {
    let mut checker = Checker { code, patterns_left: MAX_CHECKED_PATTERNS, ..Checker::default() };
    checker.term(term)?;
    Ok(checker.warnings)
}

fn check_nesting<'a>(Token(text, kind): &Token<&'a str>, depth: usize) -> Result<(), Mistake<'a>> {
    match kind {
        Tok::Block(_) if depth == MAX_NESTING => {
            Err(Mistake { at: text, text: format!("brackets are nested more than {MAX_NESTING} levels deep") })
        }
        Tok::Block(tokens) => tokens.iter().try_for_each(|token| check_nesting(token, depth + 1)),
        Tok::Str(parts) => terms_of(parts).try_for_each(|token| check_nesting(token, depth)),
        _ => Ok(()),
    }
}

pub(super) fn terms_of<'t, T>(parts: &'t [StrPart<&str, T>]) -> impl Iterator<Item = &'t T> {
    parts.iter().filter_map(|part| if let StrPart::Term(term) = part { Some(term) } else { None })
}

#[derive(Default)]
struct Checker<'a> {
    code: &'a str,
    /// The name and arity of each enclosing definition that takes a filter.
    open: Vec<(&'a str, usize)>,
    /// How many more regular expressions are checked.
    patterns_left: usize,
    /// Whether the program defines a function such as `test`, which may take something else than a regular expression.
    hides_search: bool,
    warnings: Vec<Mistake<'a>>,
}

impl<'a> Checker<'a> {
    fn term(&mut self, term: &Term<&'a str>) -> Result<(), Mistake<'a>> {
        let mut inner: Vec<&Term<&str>> = Vec::new();
        match term {
            Term::Id | Term::Recurse | Term::Num(_) | Term::Break(_) | Term::Var(_) => {}
            Term::Str(_, parts) => inner.extend(terms_of(parts)),
            Term::Arr(items) => inner.extend(items.as_deref()),
            Term::Obj(members) => inner.extend(members.iter().flat_map(|(key, value)| [key].into_iter().chain(value))),
            Term::Neg(only) | Term::Label(_, only) => inner.push(only),
            Term::BinOp(left, operator, right) => {
                if let BinaryOp::Pipe(Some(pattern)) = operator {
                    keys_of(pattern, &mut inner);
                }
                inner.extend([&**left, &**right]);
            }
            Term::Fold(_, source, pattern, arguments) => {
                keys_of(pattern, &mut inner);
                inner.extend(arguments.iter().chain([&**source]));
            }
            Term::TryCatch(body, handler) => inner.extend(handler.as_deref().into_iter().chain([&**body])),
            Term::IfThenElse(branches, otherwise) => {
                inner.extend(
                    branches.iter().flat_map(|(condition, then)| [condition, then]).chain(otherwise.as_deref()),
                );
            }
            Term::Def(definitions, rest) => {
                definitions.iter().try_for_each(|definition| self.definition(definition))?;
                inner.push(rest);
            }
            // Each call would wrap the filter once more, and that chain is freed recursively.
            Term::Call(name, arguments) if self.open.contains(&(name, arguments.len())) => {
                let text = format!("`{name}` calls itself, so its parameters must be values, as in `def {name}($x)`");
                return Err(Mistake { at: name, text });
            }
            Term::Call(name, arguments) => {
                self.pattern(name, arguments)?;
                inner.extend(arguments);
            }
            Term::Path(_, path) if path.0.len() > MAX_NESTING => {
                return Err(Mistake { at: self.code, text: format!("a path has more than {MAX_NESTING} parts") });
            }
            Term::Path(start, path) => {
                inner.push(start);
                for (part, _) in &path.0 {
                    match part {
                        Part::Index(index) => inner.push(index),
                        Part::Range(from, to) => inner.extend(from.iter().chain(to)),
                    }
                }
            }
        }
        inner.into_iter().try_for_each(|term| self.term(term))
    }

    /// Checks the regular expression of a call, if it is a constant. An invalid one would fail every message.
    fn pattern(&mut self, name: &'a str, arguments: &[Term<&'a str>]) -> Result<(), Mistake<'a>> {
        let Some(position) = flags_position(name, arguments.len()) else { return Ok(()) };
        if self.hides_search {
            return Ok(());
        }

        let pattern = arguments.first().and_then(constant);
        if pattern.as_deref().is_some_and(patterns::has_set_operation) {
            self.warnings.push(Mistake { at: name, text: SET_OPERATION_WARNING.to_owned() });
        }

        let Some(flags) = arguments.get(position).map_or(Some(String::new()), constant) else { return Ok(()) };
        if flags.contains('s') && !flags.contains(['m', 'p']) {
            self.warnings.push(Mistake { at: name, text: FLAG_WARNING.to_owned() });
        }

        let Some(pattern) = pattern else { return Ok(()) };
        if self.patterns_left == 0 {
            return Ok(());
        }

        self.patterns_left -= 1;
        patterns::check(&pattern, &flags).map_err(|text| Mistake { at: name, text })
    }

    fn definition(&mut self, Def { name, args, body }: &Def<&'a str>) -> Result<(), Mistake<'a>> {
        self.hides_search |= flags_position(name, args.len()).is_some();

        let enclosing = self.open.len();
        if args.iter().any(|parameter| !parameter.starts_with('$')) {
            self.open.push((name, args.len()));
        }
        self.term(body)?;
        self.open.truncate(enclosing);
        Ok(())
    }
}

/// Returns which argument has the flags, if a built-in function takes a regular expression.
fn flags_position(name: &str, arity: usize) -> Option<usize> {
    match (name, arity) {
        ("capture" | "match" | "scan" | "splits" | "test", 1 | 2) | ("split", 2) => Some(1),
        ("gsub" | "sub", 2 | 3) => Some(2),
        _ => None,
    }
}

/// Returns the text of a string without interpolation.
fn constant(term: &Term<&str>) -> Option<String> {
    let Term::Str(None, parts) = term else { return None };
    let mut text = String::new();
    for part in parts {
        match part {
            StrPart::Str(plain) => text.push_str(plain),
            StrPart::Char(escaped) => text.push(*escaped),
            StrPart::Term(_) => return None,
        }
    }
    Some(text)
}

fn keys_of<'t, 'a>(pattern: &'t Pattern<&'a str>, keys: &mut Vec<&'t Term<&'a str>>) {
    match pattern {
        Pattern::Var(_) => {}
        Pattern::Arr(items) => items.iter().for_each(|item| keys_of(item, keys)),
        Pattern::Obj(members) => {
            for (key, member) in members {
                keys.push(key);
                keys_of(member, keys);
            }
        }
    }
}
