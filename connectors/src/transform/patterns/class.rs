//! Sets of characters.

use std::sync::LazyLock;

use regex_syntax::ast;
use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, HirKind};

static LETTERS: LazyLock<ClassUnicode> = LazyLock::new(|| subset(&WORD, char::is_alphabetic));
static LOWERCASE: LazyLock<ClassUnicode> = LazyLock::new(|| subset(&WORD, char::is_lowercase));
static UPPERCASE: LazyLock<ClassUnicode> = LazyLock::new(|| subset(&WORD, char::is_uppercase));
static PUNCTUATION: LazyLock<ClassUnicode> = LazyLock::new(punctuation);
/// Oniguruma's `\w` outside brackets, which also defines `\b`.
pub(super) static WORD: LazyLock<ClassUnicode> =
    LazyLock::new(|| lookup(r"[\w²³¹¼½¾--\x{200c}\x{200d}]").unwrap_or_else(ClassUnicode::empty));

pub(super) fn range(first: char, last: char) -> ClassUnicode {
    ClassUnicode::new([ClassUnicodeRange::new(first, last)])
}

pub(super) fn negated_if(is_negated: bool, mut set: ClassUnicode) -> ClassUnicode {
    if is_negated {
        set.negate();
    }
    set
}

pub(super) fn contains(set: &ClassUnicode, character: char) -> bool {
    let ranges = set.ranges();
    ranges.get(ranges.partition_point(|range| range.end() < character)).is_some_and(|range| range.start() <= character)
}

/// Returns a set that is written in the syntax of `regex`.
pub(super) fn lookup(source: &str) -> Option<ClassUnicode> {
    match regex_syntax::parse(source).ok()?.into_kind() {
        HirKind::Class(Class::Unicode(set)) => Some(set),
        HirKind::Literal(text) => std::str::from_utf8(&text.0).ok()?.parse().ok().map(|only| range(only, only)),
        _ => None,
    }
}

/// Returns the class in brackets with which a text starts in the syntax of `regex`.
pub(super) fn leading(text: &str) -> Option<&str> {
    let mut candidates = text.match_indices(']').map(|(end, _)| &text[..=end]);
    candidates.find(|class| ast::parse::Parser::new().parse(class).is_ok())
}

/// Returns whether `regex` would read a nested class, or an operator such as `&&`, in a pattern.
pub(in crate::transform) fn has_set_operation(pattern: &str) -> bool {
    ast::parse::Parser::new().parse(pattern).is_ok_and(|tree| ast::visit(&tree, PlainClasses).is_err())
}

/// Fails at the first class that is more than a list.
struct PlainClasses;

impl ast::Visitor for PlainClasses {
    type Output = ();
    type Err = ();

    fn finish(self) -> Result<(), ()> {
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ast::ClassSetItem) -> Result<(), ()> {
        if matches!(item, ast::ClassSetItem::Bracketed(_)) { Err(()) } else { Ok(()) }
    }

    fn visit_class_set_binary_op_pre(&mut self, _: &ast::ClassSetBinaryOp) -> Result<(), ()> {
        Err(())
    }
}

/// Returns a POSIX class, which covers all of Unicode.
pub(super) fn posix(name: &str) -> Option<ClassUnicode> {
    match name {
        "alpha" => Some(LETTERS.clone()),
        "lower" => Some(LOWERCASE.clone()),
        "upper" => Some(UPPERCASE.clone()),
        "alnum" => Some(ClassUnicode::new(LETTERS.iter().chain(lookup(r"\d")?.iter()).copied())),
        "ascii" => Some(range('\0', '\x7f')),
        "blank" => lookup(r"[\s--\n-\r\x85\x{2028}\x{2029}]"),
        "cntrl" => lookup(r"[\x00-\x1f\x7f-\x9f]"),
        "digit" => lookup(r"\d"),
        "space" => lookup(r"\s"),
        "word" => lookup(r"[\w--\x{200c}\x{200d}]"),
        "xdigit" => lookup("[0-9a-fA-F]"),
        "punct" => Some(PUNCTUATION.clone()),
        "graph" => lookup(r"[^\s\x00-\x1f\x7f-\x9f]"),
        "print" => lookup(r"[^\x00-\x1f\x7f-\x9f\x{2028}\x{2029}]"),
        _ => None,
    }
}

/// Returns punctuation and symbols, as what remains of the other categories. That includes emoji newer than the tables.
fn punctuation() -> ClassUnicode {
    let source = concat!(
        r"[[^\w\s\x00-\x1f\x7f-\x9f\xad\u0600-\u0605\u061c\u06dd\u070f\u0890\u0891\u08e2\u180e\u200b-\u200f",
        r"\u202a-\u202e\u2060-\u206f\ue000-\uf8ff\ufeff\ufff9-\ufffb\x{20000}-\x{10ffff}]",
        r"_\u203f\u2040\u2054\u24b6-\u24e9\ufe33\ufe34\ufe4d-\ufe4f\uff3f\x{1f130}-\x{1f189}]"
    );
    subset(&lookup(source).unwrap_or_else(ClassUnicode::empty), |character| !character.is_numeric())
}

fn subset(set: &ClassUnicode, test: fn(char) -> bool) -> ClassUnicode {
    let characters = set.iter().flat_map(|range| range.start()..=range.end()).filter(|character| test(*character));
    ClassUnicode::new(characters.map(|character| ClassUnicodeRange::new(character, character)))
}

/// Returns the form in which a character is compared if case is ignored, such as `ss` for `ß`.
pub(super) fn fold(character: char) -> impl Iterator<Item = char> {
    let folded = character.to_lowercase().flat_map(char::to_uppercase).flat_map(char::to_lowercase);
    folded.map(move |folded| if character == 'ı' { character } else { folded })
}
