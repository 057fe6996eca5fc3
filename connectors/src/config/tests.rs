use std::path::{Path, PathBuf};

use super::*;
use crate::registry::ECHO_ONLY;

fn tree(text: &str) -> Tree {
    match kubemq_schema::file::parse(&format!("bindings: {text}"), Path::new("bindings.yaml")).unwrap() {
        Tree::Section(mut entries) => entries.remove(0).tree,
        other => panic!("{other:?}"),
    }
}

fn read_text(text: &str) -> Result<Vec<Binding>, Vec<String>> {
    read(
        &tree(text),
        &ECHO_ONLY,
        &ValueResolver::new([("CHANNEL".to_owned(), "orders".to_owned())].into(), PathBuf::new()),
    )
}

const ECHO: &str = "
- name: one
  source:
    kind: kubemq.queue
    properties:
      channel: orders
  target:
    kind: echo
";

#[test]
fn minimal_binding_gets_defaults() {
    let bindings = read_text(ECHO).unwrap();
    let binding = &bindings[0];
    assert_eq!((&*binding.name, binding.dead_letter_queue.as_str()), ("one", "one.dead-letters"));
    assert_eq!((binding.order.clone(), binding.concurrency, binding.max_receive_count), (None, None, 5));
    assert_eq!(binding.sources[0].values.text("channel"), "orders");
    assert_eq!(
        bindings,
        read_text(&ECHO.replace("orders", "env:CHANNEL")).unwrap(),
        "bindings are compared by their resolved values"
    );
    assert_ne!(bindings, read_text(&ECHO.replace("orders", "others")).unwrap());
}

#[test]
fn legacy_kind_names_are_accepted() {
    for kind in ["source.queue", "queue", "source.kubemq.queue", "KubeMQ.Queue", "kubemq.queue-stream"] {
        assert!(read_text(&ECHO.replace("kubemq.queue", kind)).is_ok(), "{kind}");
    }
    assert!(read_text(&ECHO.replace("kind: echo", "kind: target.echo")).is_ok());
    let old =
        ECHO.replace("channel: orders", "channel: orders\n      address: 'localhost:50000'\n      max_requeue: 5");
    assert!(read_text(&old).is_ok());
}

#[test]
fn each_error_is_reported_with_its_line() {
    for (from, to, expected) in [
        ("channel: orders", "chanel: orders", "unknown key `chanel` (line 6), did you mean `channel`?"),
        ("channel: orders", "group: a", "`channel` is missing"),
        ("kind: echo", "kind: ecko", "target kind `ecko` does not exist, did you mean `echo`?"),
        ("kind: echo", "kind: Target.cache.redis", "is not in this build, which lacks the feature `redis`"),
        ("kind: echo", "name: echo", "binding target error, kind cannot be empty"),
        ("name: one", "name: ''", "binding must have name"),
        ("name: one", "name: one\n  order: random", "`order: random` is not one of: strict, key:TAG, none"),
        ("name: one", "name: one\n  concurrency: ten", "`concurrency: ten` is not an integer"),
        ("name: one", "name: one\n  placement: every_node", "needs the source `http` or `storage.filesystem`"),
        ("name: one", "name: one\n  concurency: 2", "did you mean `concurrency`?"),
        ("name: one", "name: one\n  order: strict\n  concurrency: 2", "delivers one message at a time"),
        ("name: one", "name: one\n  properties:\n    retry_atempts: 2", "did you mean `retry_attempts`?"),
        ("orders", "env:NOT_THERE", "`channel` refers to the environment variable NOT_THERE, which is not set"),
        ("orders", "${X}", "`channel` refers to the environment variable X, which is not set"),
        ("channel: orders", "channel: orders\n      wait_timeout: 2d", "is not between 1 and 86400 (line 7)"),
        ("channel: orders", "channel: orders\n      Channel: a", "`Channel` is given twice, in lines 6 and 7"),
        ("kind: echo", "kind: echo\n    kind: echo", "`kind` is given twice, in lines 8 and 9"),
        ("kind: echo", "kind: echo\n  targets: {kind: echo}", "`targets` is given twice, in lines 7 and 9"),
        ("kind: echo", "kind: echo\n  name: two", "in lines 2 and 9; start each binding with a dash"),
        ("kind: echo", "kind: queue\n    properties: {channel: a, default_channel: b}", "is given twice"),
        (
            "channel: orders",
            "tls: true\n    connections: [{channel: a}]",
            "`tls` in `properties` does not apply to `connections`: set it in each connection (line 6)",
        ),
        ("orders", "file:/not/there", "`channel` cannot be read from the file /not/there"),
    ] {
        let problems = read_text(&ECHO.replace(from, to)).unwrap_err().join("\n");
        assert!(problems.contains(expected), "{to}: {problems}");
    }
    let twice = read_text(&format!("{ECHO}{ECHO}")).unwrap_err();
    assert_eq!(twice, ["binding `one`: duplicated binding names found: one (line 10)"]);
}

#[test]
fn durations_may_have_units() {
    let bindings = read_text(&ECHO.replace("channel: orders", "channel: ${CHANNEL}\n      wait_timeout: 2m")).unwrap();
    let values = &bindings[0].sources[0].values;
    assert_eq!((values.text("channel"), values.number("wait_timeout")), ("orders", 120));
}

#[test]
fn mistakes_at_the_top_level_are_errors() {
    let read = |text: &str| {
        let tree = kubemq_schema::file::parse(text, Path::new("bindings.yaml")).unwrap();
        let file = read_file(&tree, &ECHO_ONLY, &ValueResolver::default(), |name| name == "grpc");
        file.map(|file| (file.bindings.len(), file.warnings.concat())).map_err(|problems| problems.concat())
    };
    let rows = [
        (format!("binding:{ECHO}"), "unknown top-level key `binding` (line 1), did you mean `bindings`?"),
        (format!("bindings:{ECHO}more:{ECHO}"), "unknown top-level key `more` (line 9); list the bindings under"),
        (format!("bindings:{ECHO}bindings:{ECHO}"), "`bindings` is given twice, in lines 1 and 9"),
        (format!("bindings:{ECHO}concurrency: 4"), "`concurrency` belongs to a binding in `bindings`: indent it"),
        ("zebra: 1".to_owned(), "unknown top-level key `zebra`"),
    ];
    for (text, expected) in rows {
        assert!(read(&text).is_err_and(|problems| problems.contains(expected)), "{text}: {:?}", read(&text));
    }
    let merged = ECHO.replace("channel: orders", "<<: *shared");
    let text = format!("apiPort: 1\ngrpc: {{port: 1}}\nshared: &shared {{channel: a}}\nbindings:{merged}");
    assert_eq!(read(&text), Ok((1, String::new())));
    assert_eq!(read("version: 1\nbindings: []"), Ok((0, "the top-level key `version` has no effect (line 1)".into())));
}

#[test]
fn values_can_be_read_from_files() {
    let file = std::env::temp_dir().join(format!("kubemq-value-{}", std::process::id()));
    std::fs::write(&file, "orders\n").unwrap();
    let bindings = read_text(&ECHO.replace("orders", &format!("file:{}", file.display())));
    std::fs::remove_file(&file).unwrap();
    assert_eq!(bindings.unwrap()[0].sources[0].values.text("channel"), "orders");
}

#[test]
fn secrets_are_not_shown() {
    let text = ECHO.replace("channel: orders", "channel: orders\n      auth_token: hidden");
    let bindings = read_text(&text).unwrap();
    assert_eq!(bindings[0].sources[0].masked["auth_token"], "***");
    assert!(!format!("{:?}", bindings[0].sources).contains("hidden"));
}

#[test]
fn each_source_kind_declares_its_on_error_values() {
    let read = |kind: &str, on_error: &str| {
        let text =
            ECHO.replace("kubemq.queue", kind).replace("- name: one", &format!("- name: one\n  on_error: {on_error}"));
        read_text(&text).map(|bindings| bindings[0].on_error).map_err(|problems| problems.join("\n"))
    };
    assert_eq!(read_text(ECHO).unwrap()[0].on_error, OnError::DeadLetter);
    assert_eq!(read("kubemq.queue", "Requeue"), Ok(OnError::Requeue));
    let store_error = read("kubemq.events-store", "requeue").unwrap_err();
    assert!(
        store_error.ends_with(
            "is not supported by the source kubemq.events-store; use one of: dead_letter, block, skip (line 3)"
        ),
        "{store_error}"
    );
    let query_error = read("kubemq.query", "skip").unwrap_err();
    assert!(query_error.contains("which reports failures to the sender"), "{query_error}");
}

#[test]
fn transform_is_compiled_and_a_changed_one_restarts_its_binding() {
    let with = |value: &str| read_text(&format!("{ECHO}  transform: {value}\n"));
    assert!(with("''").unwrap()[0].transform.is_none() && with("'.'").unwrap()[0].transform.is_some());
    assert_ne!(with("'.'").unwrap(), with("empty").unwrap());
    for (value, error) in [
        ("'.body | lenght'", "at line 1, column 9 of the program: there is no function `lenght/0` (line 9)"),
        ("{body}", "put the program in quotes"),
        ("'literal:'", "expected term"),
    ] {
        let errors = with(value).unwrap_err();
        assert!(errors.len() == 1 && errors[0].contains(error), "{errors:?}");
    }
}

#[test]
fn on_unclear_error_is_accepted_with_the_values_of_earlier_releases() {
    for (value, is_valid) in [("wait", true), ("look_ahead", true), ("guess", false)] {
        assert_eq!(read_text(&format!("{ECHO}  on_unclear_error: {value}\n")).is_ok(), is_valid, "{value}");
    }
}

#[test]
fn debezium_gets_a_warning_if_it_writes_to_a_channel() {
    for (target, expected) in [("echo", false), ("kubemq.queue\n    properties: {channel: rows}", true)] {
        let text = format!("{ECHO}  transform: debezium\n").replace("echo", target);
        let warnings = crate::check::warnings(&read_text(&text).unwrap()[0]);
        assert_eq!(warnings.concat().contains("no later binding decodes"), expected, "{target}");
    }
}
