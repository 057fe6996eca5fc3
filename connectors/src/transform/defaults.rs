//! Finds defaults that are never assigned, as in `.a = .b // 1`.
//!
//! This reads tokens, because the parsed program has no positions for its operators.

use jaq_core::load::Lexer;
use jaq_core::load::lex::{Tok, Token};

use super::syntax::{Mistake, terms_of};

const ASSIGNMENTS: [&str; 8] = ["=", "|=", "+=", "-=", "*=", "/=", "%=", "//="];

/// Returns a warning for each of them in a valid program.
pub(super) fn unassigned(code: &str) -> Vec<Mistake<'_>> {
    let mut warnings = Vec::new();
    scan(&Lexer::new(code).lex().unwrap_or_default(), &mut warnings);
    warnings
}

fn scan<'a>(tokens: &[Token<&'a str>], warnings: &mut Vec<Mistake<'a>>) {
    // The operator whose right side is being read, and the same for the term around each open `if` or source of a fold.
    let mut assignment = None;
    let mut enclosing = Vec::new();

    for Token(text, kind) in tokens {
        match (*text, kind) {
            (_, Tok::Block(inner)) => scan(inner, warnings),
            (_, Tok::Str(parts)) => terms_of(parts).for_each(|term| scan(std::slice::from_ref(term), warnings)),
            ("if", _) => enclosing.push(("end", assignment.take())),
            ("reduce" | "foreach", _) => enclosing.push(("as", assignment.take())),
            ("end" | "as", _) => {
                assignment = enclosing.pop_if(|(closer, _)| closer == text).and_then(|(_, outer)| outer);
            }
            ("|" | "," | ";" | ":" | "then" | "elif" | "else", _) => assignment = None,
            ("//", _) => warnings.extend(assignment.take().map(|operator| warning(text, operator))),
            _ if ASSIGNMENTS.contains(text) => assignment = Some(*text),
            _ => {}
        }
    }
}

/// It does not quote the program, which may contain a secret.
fn warning<'a>(at: &'a str, operator: &str) -> Mistake<'a> {
    let text = format!(
        "this default is never assigned, because `.a {operator} .b // 1` means `(.a {operator} .b) // 1`; write \
         `.a {operator} (.b // 1)`"
    );
    Mistake { at, text }
}
