mod bounds;
mod jq;
mod language;
mod manual;
mod warnings;

use bytes::Bytes;

use super::*;
use crate::FailureClass;

fn message(body: impl Into<Bytes>) -> Message {
    Message {
        id: "m1".into(),
        channel: "orders".into(),
        sequence: 7,
        sent_at: 9,
        client: "shop".into(),
        metadata: r#"{"a": 1}"#.into(),
        tags: [("region".to_owned(), "us".to_owned())].into(),
        body: body.into(),
        ..Message::default()
    }
}

fn run(code: &str, message: &Message) -> Result<Vec<Message>, String> {
    let transform = Transform::compile(code).unwrap_or_else(|error| panic!("{code}: {error}"));
    transform.run_blocking(message).map_err(|failure| {
        assert_eq!(failure.class(), FailureClass::Permanent);
        failure.to_string()
    })
}

fn bodies(code: &str, body: impl Into<Bytes>) -> Vec<Bytes> {
    let outputs = run(code, &message(body)).unwrap_or_else(|error| panic!("{code}: {error}"));
    outputs.into_iter().map(|output| output.body).collect()
}

#[test]
fn what_a_program_does_not_change_keeps_its_bytes() {
    let samples: [&[u8]; 12] = [
        b" {\n \"a\" : 1.10, \"a\": \"\\u00e9\\/\", \"big\": 1e400 } ",
        b"[ ]",
        b"\"quoted \\u0041\"",
        b" 12 ",
        b"-0",
        b"1.0",
        b" null",
        b"true\n",
        b"",
        b"{not json",
        b"\xff\x00\xfe",
        b"[\"\xff\"]",
    ];
    for body in samples {
        let source = message(body);
        assert_eq!(run(".", &source).unwrap(), std::slice::from_ref(&source));
        assert_eq!(bodies(".tags.seen = true | {id, tags, body}", body), [body]);
    }
}

#[test]
fn numbers_keep_their_digits_and_members_their_order_in_a_changed_body() {
    let numbers =
        "[123456789012345678901234567890123456789012345,9007199254740993,1.10,-0,0.10000000000000000001,1E+400]";
    let body = format!(r#"{{"z":{numbers},"gone":0,"half":"\ud83d \ud83d\ude00\u0001\n","a":null}}"#);
    let expected = format!(r#"{{"z":{numbers},"half":"\ud83d 😀\u0001\n","a":null,"new":1.50}}"#);
    assert_eq!(bodies("del(.body.gone, .body.absent.x) | .body.new = 1.50", body), [expected]);
    assert_eq!(bodies(".body += 1", "9007199254740992"), ["9007199254740993"]);
    assert_eq!(bodies("select(.body == 89014103211118510721)", "89014103211118510720"), [""; 0]);
    assert_eq!(bodies(".body = 1.00", "1.0"), ["1.00"], "an equal number is still a change");
}

#[test]
fn only_valid_json_is_parsed() {
    let valid = [r#"{"a":[{}, [], -1.5e-3, "\"\\\b\u12aB"]}"#, "0", "\t\r\n[true,false,null] "];
    let invalid = "01|1.|.5|-|1e|+1|[1,]|[,]|{\"a\"}|{\"a\":1,}|{a:1}|[1] 2|\"a|\"\n\"|\"\\x\"|\"\\u12\"|\"\\u+123\"|\"\\u12é\"|tru|nan|[";
    for text in valid.into_iter().chain(invalid.split('|')) {
        let is_text = bodies(r#".body |= (type == "string")"#, text) == ["true"];
        assert_eq!(is_text, !valid.contains(&text), "{text}");
        assert_eq!(is_text, serde_json::from_str::<serde_json::Value>(text).is_err(), "{text}");
    }
}

#[test]
fn json_may_start_with_a_byte_order_mark() {
    let body = "\u{feff}{\"a\": 1}";
    assert_eq!(bodies("select(.body.a? == 1)", body), [body]);
    assert_eq!(bodies(".body.a += 1", body), [r#"{"a":2}"#]);
}

#[test]
fn binary_body_is_a_string_that_json_takes_only_in_base64() {
    let body = &b"\xff\x00"[..];
    assert_eq!(bodies(".body |= {data: @base64}", body), [r#"{"data":"/wA="}"#]);
    assert_eq!(bodies(".body |= (.data | @base64d)", r#"{"data":"/wA="}"#), [body]);
    for code in [".body |= {data: .}", ".tags.data = .body", ".metadata = .body"] {
        assert!(run(code, &message(body)).unwrap_err().ends_with("encode it with `@base64`"), "{code}");
    }
}

#[test]
fn one_output_keeps_its_id_and_several_are_numbered() {
    let ids = |code| -> Vec<String> { run(code, &message("[1,2,3]")).unwrap().into_iter().map(|it| it.id).collect() };
    assert_eq!(ids(".body = .body[0]"), ["m1"]);
    assert_eq!(ids(".body = .body[]"), ["m1:1", "m1:2", "m1:3"]);
    assert_eq!(ids(".body = .body[] | if .body == 2 then .id = .body end"), ["m1:1", "2", "m1:3"]);
    assert_eq!(ids("empty"), [""; 0]);
}

#[test]
fn several_outputs_know_their_position_whatever_their_ids_are() {
    let numbers = |body: &'static str| -> Vec<usize> {
        run(r#".id = "a" | .body = .body[]"#, &message(body)).unwrap().iter().map(|it| it.output_number).collect()
    };
    assert_eq!(numbers("[5]"), [0]);
    assert_eq!(numbers("[5,5]"), [1, 2]);
}

#[test]
fn ids_for_other_brokers_are_numbered_too() {
    for name in ["Nats-Msg-Id", "nats.h.Nats-Msg-Id", "servicebus.message_id", "amqp.h._AMQ_DUPL_ID"] {
        let mut source = message("[1,2]");
        source.tags.insert(name.to_owned(), "x".to_owned());
        let values = |code: &str, tag: &str| -> Vec<String> {
            run(code, &source).unwrap().iter().map(|output| output.tags[tag].clone()).collect()
        };
        assert_eq!(values(".body = .body[]", name), ["x:1", "x:2"]);
        assert_eq!(values(".body = .body[]", "region"), ["us", "us"]);
        assert_eq!(values(".body = .body[0]", name), ["x"]);
        assert_eq!(values(".body = .body[] | .tags[] = .body", name), ["1", "2"]);
    }
}

#[test]
fn output_sets_the_parts_of_a_message() {
    let mut source = message("{}");
    source.tags.insert(crate::path::TAG.into(), "there/orders".into());
    let code = r#"{channel: "eu", metadata: {b: 2}, tags: {n: 1.50, yes: true, gone: null}, body: "text"}"#;
    let tags = [("n", "1.50"), ("yes", "true"), (crate::path::TAG, "there/orders")];
    let expected = Message {
        output_channel: Some("eu".into()),
        metadata: r#"{"b":2}"#.into(),
        tags: tags.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        ..message("text")
    };
    assert_eq!(run(code, &source).unwrap(), [expected]);
    let bare = Message { metadata: String::new(), tags: [].into(), ..message("null") };
    assert_eq!(run("{body: null}", &message("{}")).unwrap(), [bare]);
}

#[test]
fn output_has_the_time_of_its_kafka_record_also_without_its_tags() {
    let tags = [("kafka.timestamp_ms".to_owned(), "1709251199000".to_owned())].into();
    let source = Message { sent_at: 0, tags, ..message("{}") };
    let template = crate::template::Template::parse("{date}").unwrap();
    let date = |code: &str| template.render(&run(code, &source).unwrap()[0], str::to_owned).unwrap();
    assert_eq!(date("{body}"), "2024-02-29");
    assert_eq!(date(r#".tags["kafka.timestamp_ms"] = 1709251200000"#), "2024-03-01");
}

#[test]
fn output_that_is_no_message_is_an_error() {
    for (code, error) in [
        (".body.total", "an output is 5, not a message"),
        (".body", "an output has the key `total`"),
        ("{id}", "an output has no `body`"),
        (".id = .body.absent", "the `id` of an output is null"),
        (".channel = .body.absent", "the `channel` of an output is null"),
        (".tags = []", "`tags` of an output is an array"),
        (".tags.a = {}", "a tag of an output is an object"),
        (".body = (-1 | sqrt)", "JSON cannot express a number"),
        (".body.total.x", r#"cannot index 5 with the string "x""#),
        (".body.total /= 0", "cannot divide by zero"),
        (r#"., error("no \(.id)")"#, "no m1"),
        ("error({code: 7})", r#"{"code":7}"#),
    ] {
        let text = run(code, &message(r#"{"total":5}"#)).unwrap_err();
        assert!(text.starts_with(&format!("the transform failed: {error}")), "{code}: {text}");
    }
    assert!(run(r#"error("x" * 100000)"#, &message("")).unwrap_err().len() < 600);
}

#[test]
fn program_that_does_not_compile_is_reported_with_its_position() {
    for (code, line, column, error) in [
        ("select(.body.total > )", 1, 22, "expected term, but found `)`"),
        (".body |\n  {\"é\": lenght}", 2, 9, "there is no function `lenght/0`"),
        (".a = $x", 1, 6, "there is no variable `$x`"),
        ("if . then 1", 1, 12, "expected else or end, but the program ends"),
        ("\"open", 1, 6, "expected closing quote"),
        ("", 1, 1, "expected term"),
        (". | halt", 1, 5, "`halt` is not allowed"),
        ("halt_error(1)", 1, 1, "`halt_error` is not allowed"),
        ("[inputs]", 1, 2, "`inputs` is not allowed"),
        ("input", 1, 1, "`input` is not allowed"),
        ("env.HOME", 1, 1, "`env` is not allowed"),
        ("$ENV", 1, 1, "`$ENV` is not allowed"),
        ("import \"a\" as a; .", 1, 1, "`import` is not allowed"),
        ("# why\ninclude \"a\"; .", 2, 1, "`include` is not allowed"),
        ("def f(g): f(g | .); f(.)", 1, 11, "`f` calls itself"),
        ("def f(g): def h: \"\\({a: f(g)})\"; h; f(.)", 1, 25, "`f` calls itself"),
        (r#".id | sub("(?<=@+).*"; "x")"#, 1, 7, "invalid regular expression: each branch of a lookbehind"),
        (r#"test("^\\w{3,90000}@")"#, 1, 1, "invalid regular expression: it exceeds size limit"),
        (r#"split("(") | test("a"; "q")"#, 1, 14, "invalid regular expression: the flags"),
        ("tostream", 1, 1, "there is no function `tostream/0`"),
    ] {
        let text = Transform::compile(code).unwrap_err().to_string();
        assert!(
            text.starts_with(&format!("at line {line}, column {column} of the program: {error}")),
            "{code}: {text}"
        );
    }
}
