//! Checks that the test which the list of limits names is tied to its limit.
//!
//! A test either uses the limit's constant, sets its key, or has the code that `reached.txt` quotes for the limit. So a
//! limit cannot name an unrelated test, and a test cannot lose the input that reaches its limit.

use std::collections::BTreeMap;

use kubemq_tests::sources::{Setting, rust_files, tests_named, words};

/// An entry of the list.
struct Limit<'a> {
    /// The path of its constant or key.
    path: &'a str,
    test: &'a str,
}

impl<'a> Limit<'a> {
    fn parse(entry: &'a str) -> Self {
        let (entry, _) = entry.split_once("\n    }").unwrap();
        let (value, _) = entry.split_once("what:").unwrap();

        let is_constant = |path: &&str| path.contains("::") && words(path).any(is_upper_case);
        let path = value.split([' ', '(', ')', '&', ',']).find(is_constant).unwrap_or(value);
        Self { path, test: words(entry).next_back().unwrap() }
    }

    fn is_used_by(&self, code: &str, settings: &[Setting]) -> bool {
        match self.path.strip_prefix("keys::") {
            Some(key) => settings.iter().any(|setting| setting.constant == key && setting.is_set_by(code)),
            None => words(self.path).filter(|it| is_upper_case(it)).any(|name| words(code).any(|word| word == name)),
        }
    }
}

fn is_upper_case(word: &str) -> bool {
    !word.contains(char::is_lowercase)
}

#[test]
fn every_limit_names_a_test_that_is_tied_to_it() {
    let files = rust_files(&["connectors", "proto", "raft", "server", "storage", "tests/system"]);
    let settings = Setting::all();
    let lines = include_str!("reached.txt").lines().filter(|line| !line.starts_with('#'));
    let mut quotes: BTreeMap<&str, &str> = lines.filter_map(|line| line.split_once(' ')).collect();

    let list = rust_files(&["server/src/limits"]).concat();
    let mut problems = Vec::new();
    for limit in list.split("\n    Limit {").skip(1).map(Limit::parse) {
        let Limit { path, test } = limit;
        match (&tests_named(&files, test)[..], quotes.remove(path).map(str::trim)) {
            ([code], None) if limit.is_used_by(code, &settings) => {}
            ([code], Some(quote)) if code.contains(quote) => {}
            ([_], None) => problems.push(format!("{path}: use it in {test}, or quote that test in reached.txt")),
            ([_], Some(quote)) => problems.push(format!("{path}: {test} no longer has `{quote}`")),
            (found, _) => problems.push(format!("{path}: {} tests are called {test}", found.len())),
        }
    }

    problems.extend(quotes.keys().map(|path| format!("{path}: no such limit; remove it from reached.txt")));
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}
