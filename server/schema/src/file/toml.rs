//! Parses TOML.

use toml::de::{DeTable, DeValue};

use super::Lines;
use crate::{Entry, Tree};

/// Parses a TOML document.
pub(super) fn document(text: &str) -> Result<Tree, String> {
    let lines = Lines::of(text);
    let line = |at: usize| lines.at(at);
    match DeTable::parse(text) {
        Ok(table) => Ok(section(table.get_ref(), &line)),
        Err(error) => match error.span().filter(|_| error.message() == "duplicate key") {
            Some(span) => {
                let second = line(span.start);
                let first = first_occurrence(text, second).map_or_else(String::new, |first| format!("{first} and "));
                Err(format!("`{}` is given twice, in lines {first}{second}", &text[span]))
            }
            // The library's own message quotes the line, which may contain a secret.
            None => {
                let location = error.span().map(|span| format!(" in line {}", line(span.start))).unwrap_or_default();
                Err(format!("this is not valid TOML{location}: {}", error.message()))
            }
        },
    }
}

fn section(table: &DeTable<'_>, line: &impl Fn(usize) -> usize) -> Tree {
    let field = |(name, value): (&toml::Spanned<_>, &toml::Spanned<_>)| Entry {
        name: ToString::to_string(name.get_ref()),
        line: line(name.span().start),
        tree: value_of(value.get_ref(), line),
    };
    let mut fields: Vec<Entry> = table.iter().map(field).collect();
    fields.sort_by_key(|field| field.line);
    Tree::Section(fields)
}

fn value_of(value: &DeValue<'_>, line: &impl Fn(usize) -> usize) -> Tree {
    Tree::Value(match value {
        DeValue::Table(table) => return section(table, line),
        DeValue::Array(items) => {
            return Tree::List(items.iter().map(|item| value_of(item.get_ref(), line)).collect());
        }
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(number) => match i128::from_str_radix(number.as_str(), number.radix()) {
            Ok(number) => number.to_string(),
            Err(_) => number.to_string(),
        },
        DeValue::Float(number) => number.as_str().to_owned(),
        DeValue::Boolean(is) => is.to_string(),
        DeValue::Datetime(time) => time.to_string(),
    })
}

/// Given the line of a duplicate in a TOML file, returns the line of the first occurrence: the same table header, or
/// the same key in the same table.
fn first_occurrence(text: &str, second: usize) -> Option<usize> {
    let head = |line: &str| line.split(['=', ']']).next().unwrap_or_default().replace(char::is_whitespace, "");
    let lines: Vec<&str> = text.lines().collect();
    let wanted = head(lines.get(second.checked_sub(1)?)?);
    let is_header = |line: &str| line.trim_start().starts_with('[');
    let before = lines[..second - 1].iter().enumerate().rev();
    let mut before = before.take_while(|(_, line)| is_header(&wanted) || !is_header(line));
    before.find(|(_, line)| head(line) == wanted).map(|(at, _)| at + 1)
}
