//! Programs that compile, but do not do what they seem to.

use super::*;

fn warnings(code: &str) -> Vec<String> {
    Transform::compile(code).unwrap_or_else(|error| panic!("{code}: {error}")).warnings().collect()
}

#[test]
fn warning_has_the_position_and_the_rewrite() {
    for (code, column, rewrite) in [
        (".a = .b // .c // 1", 9, "`.a = (.b // 1)`"),
        ("map(.a |= . // 1)", 13, "`.a |= (.b // 1)`"),
        (r#""\(.a += .b // 1)""#, 13, "`.a += (.b // 1)`"),
        (".a = if .b then .c | .d end // 1", 29, "`.a = (.b // 1)`"),
        (".a = reduce .[] as $x (0; .) // 1", 30, "`.a = (.b // 1)`"),
        ("if .b then .a = .b // 1 end", 20, "`.a = (.b // 1)`"),
        (r#".a | sub("a.*b"; ""; "gs")"#, 6, "`m`"),
        (r#"test(.pattern; "s")"#, 1, "`m`"),
        (r#"test("[a-z&&[^x]]")"#, 1, "`(?![aeiou])[a-z]`"),
    ] {
        let found = warnings(code);
        assert_eq!(found.len(), 1, "{code}: {found:?}");
        assert!(found[0].contains(&format!("line 1, column {column} ")), "{code}: {found:?}");
        assert!(found[0].contains(&format!("write {rewrite}")), "{code}: {found:?}");
    }
}

#[test]
fn program_that_does_what_it_seems_to_has_no_warning() {
    for code in [
        ".a = (.b // 1)",
        "(.a = .b[]) // .",
        ".a //= 1",
        ".a = 1 | .b // 1",
        ".a = 1, .b // 1",
        ".a = if .b then .c // 1 end",
        "if .b then .a = 1 else .c // 1 end",
        "if .b then .a = 1 end // 1",
        "def f: .a = 1; f // 1",
        r#".a = "https://example.com" # // 1"#,
        r#"test("a.b"; "ms")"#,
        r#"sub("a"; "s")"#,
        r#"test("[[:alpha:]\\[]")"#,
        r#"def test(a; b): .; test("a"; "s")"#,
    ] {
        assert_eq!(warnings(code), [""; 0], "{code}");
    }
}
