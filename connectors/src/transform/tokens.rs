//! Adapts the tokens of a program to jaq's parser.

use jaq_core::load::lex::{StrPart, Tok, Token};

/// The name of the label that marks a term in parentheses. The parser forgets parentheses, but the compiler needs them
/// to apply jq's precedence.
pub(super) const PARENTHESES: &str = "()";
/// The words after which parentheses hold a term, as opposed to arguments.
const KEYWORDS: [&str; 10] = ["and", "catch", "elif", "else", "foreach", "if", "or", "reduce", "then", "try"];

/// Marks parentheses, and joins the two tokens of a number such as `.5`.
pub(super) fn adapt<'a>(code: &'a str, tokens: &mut Vec<Token<&'a str>>) {
    tokens.dedup_by(|next, previous| {
        let offset = previous.0.as_ptr().addr() - code.as_ptr().addr();
        let is_fraction = previous.0 == "." && matches!(next.1, Tok::Num) && code[offset + 1..].starts_with(next.0);
        if is_fraction {
            *previous = Token(&code[offset..=offset + next.0.len()], Tok::Num);
        }
        is_fraction
    });

    let mut follows_name = false;
    for token in tokens {
        adapt_content(code, token, follows_name);
        follows_name = matches!(token.1, Tok::Word | Tok::Fmt) && !KEYWORDS.contains(&token.0);
    }
}

fn adapt_content<'a>(code: &'a str, Token(text, kind): &mut Token<&'a str>, follows_name: bool) {
    match kind {
        Tok::Block(inner) => {
            adapt(code, inner);

            if text.starts_with('(') && !follows_name {
                inner.splice(..0, [Token("label", Tok::Word), Token(PARENTHESES, Tok::Var), Token("|", Tok::Sym)]);
            }
        }
        Tok::Str(parts) => {
            for part in parts {
                if let StrPart::Term(token) = part {
                    adapt_content(code, token, false);
                }
            }
        }
        _ => {}
    }
}
