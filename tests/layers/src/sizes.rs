//! Checks that no crate of the server, and neither of the core's main types, grows too large to be read.

use crate::workspace::{self, Modules};
use crate::{lines_without_tests, production_code};

const MAX_CRATE_LINES: usize = 26_000;
const MAX_METHODS: usize = 100;

/// Counts the lines of the Rust files in `src`, including comments and blank lines. Modules and other top-level items
/// that are marked `#[cfg(test)]` do not count.
fn lines(modules: &Modules) -> usize {
    modules.values().map(|source| lines_without_tests(source).count()).sum()
}

/// Counts the functions in the inherent `impl` blocks of a type, including private ones and constructors.
fn methods(modules: &Modules, name: &str) -> usize {
    let is_function = |line: &&str| {
        let item = line.strip_prefix("    ").filter(|item| !item.starts_with(' '));
        item.is_some_and(|item| item.split(' ').any(|word| word == "fn"))
    };

    let mut count = 0;
    for source in modules.values() {
        for block in production_code(source).split(&format!("impl {name} {{\n")).skip(1) {
            count += block.lines().take_while(|line| *line != "}").filter(is_function).count();
        }
    }
    count
}

#[test]
fn no_crate_of_the_server_is_too_large() {
    let members = workspace::members().into_iter().filter(|member| member.starts_with("server"));
    let sizes = members.map(|member| (lines(&workspace::modules(&member)), member));
    let too_large: Vec<_> = sizes.filter(|(lines, _)| *lines > MAX_CRATE_LINES).collect();

    assert!(too_large.is_empty(), "split the crates with more than {MAX_CRATE_LINES} lines: {too_large:?}");
}

#[test]
fn the_state_and_the_channel_have_few_methods() {
    let modules = workspace::modules("server/broker");
    for name in ["State", "Channel"] {
        let count = methods(&modules, name);
        assert!(count > 0, "the test did not find `{name}`");
        assert!(count <= MAX_METHODS, "`{name}` has {count} methods: give some to the part that they are about");
    }
}

#[test]
fn everything_but_tests_is_counted() {
    let modules = workspace::without_tests([
        ("lib.rs", "//! A crate.\n\nmod queue;\n#[cfg(test)]\nmod tests;"),
        ("queue.rs", "impl State {\n    fn a() {\n        fn inner() {}\n    }\n}\nimpl Other {\n    fn b() {}\n}"),
        ("events.rs", "impl State {\n    pub(crate) const fn c() {}\n}\n#[cfg(test)]\nimpl State {\n    fn d() {}\n}"),
        ("tests/mod.rs", "impl State {\n    fn e() {}\n}"),
    ]);

    assert_eq!(lines(&modules), 14);
    assert_eq!(methods(&modules, "State"), 2);
}
