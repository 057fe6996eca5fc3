//! No program hangs the broker, exhausts its memory or overflows a stack.

use futures_util::FutureExt as _;

use super::*;

#[test]
fn each_limit_of_a_transform_fails_only_its_message() {
    let deep = |levels: usize| format!("{}{}", "[".repeat(levels), "]".repeat(levels));
    for (code, body, error) in [
        (r#"("x" * 100000) as $x | until($x != $x; .)"#, "", "it took more than 5000000 steps"),
        (r#".body = "x" * 200000000"#, "", "it allocated more than 128 MiB"),
        ("def f: 1 + f; f", "", "its recursion is too deep"),
        (".body |= until(false; [.])", "", "a value is nested more than 128 levels deep"),
        (".", deep(128).as_str(), "a value is nested more than 128 levels deep"),
        (".", deep(1_000_000).as_str(), "a value is nested more than 128 levels deep"),
        ("limit(10001; repeat(.))", "", "it has more than 10000 outputs"),
        (r#".body = "x" * 20000000 | limit(10; repeat(.))"#, "", "it allocated more than 128 MiB"),
    ] {
        let guarded = format!(r#"if .id == "good" then . else try ({code}) catch empty end"#);
        let transform = Transform::compile(&guarded).unwrap();
        let failure = transform.run_blocking(&message(body.to_owned())).unwrap_err();
        assert_eq!(failure.to_string(), format!("the transform failed: {error}"), "{code}");
        let good = Message { id: "good".into(), ..message(deep(127)) };
        assert_eq!(transform.run_blocking(&good).unwrap(), [good]);
    }
    assert_eq!(run("{body: range(10000)}", &message("")).unwrap().len(), MAX_OUTPUTS);
}

/// Runs on a stack of the size that a worker of the runtime has.
fn exceeds(code: &str, budget: Budget) -> Option<Exceeded> {
    let transform = Transform::compile(code).unwrap_or_else(|error| panic!("{code}: {error}"));
    budget::with_stack(2 << 20, || transform.run_within(budget, &message("")).err()).unwrap()
}

#[test]
fn every_way_to_do_unbounded_work_draws_on_the_budget() {
    // These values take little memory, but have 2^60 leaves.
    let shared =
        "def arrays60: reduce range(60) as $i (0; [., .]); def objects60: reduce range(60) as $i (0; {a: ., b: .});";
    for code in [
        "def f: f; f",
        "null | path(recurse(.a)) | empty",
        "null | pick(.[repeat(0)]) | empty",
        "arrays60 | pick(..)",
        "def f: ., f | .; last(f)",
        "def f: (1, 2) | f; f",
        "def f($x): f($x); f(1)",
        "def f: f; f |= 1",
        "def f: .[0] | f; null | f = 1",
        "def f: .[0] | f; null | del(f)",
        "def f: .[0:] | (.[0], f); [1] | del(f)",
        "def f: del(select(f)); f",
        "[1] | del(.[repeat(0)])",
        "[range(1000)] | del(.[range(1000):])",
        "arrays60 | del(..)",
        "last(range(1e18))",
        "last(range(0; 1; 1e-30))",
        "[repeat(1)]",
        "last(skip(1e18; repeat(1)))",
        "reduce repeat(1) as $x (0, 1; .)",
        "last(foreach repeat(1) as $x (0; 1, 2))",
        "null | .[1000000000] = 1",
        "null | setpath([range(2000) | 0]; 1)",
        r#""x" | until(false; . + .)"#,
        "[1] | until(false; . + .)",
        r#""ab" * 1e30"#,
        r#""x" * 500000 | explode"#,
        r#""x" * 500000 | . / """#,
        r#"("x" * 100000) as $x | [range(100) | 0] | join($x)"#,
        r#""x" * 100000 | indices(.[50000:])"#,
        r#""\"" | until(false; tojson)"#,
        r#"0 | strftime("%255Y" * 10000)"#,
        r#""[" * 1000 | fromjson"#,
        "[range(1000)] | . - .",
        "[range(1000)] | contains(.)",
        "[range(30) | [0, 1]] | [combinations]",
        "arrays60 | tojson",
        "arrays60 | . == .",
        "arrays60 | contains(.)",
        "arrays60 | last(..)",
        "arrays60 | flatten",
        "arrays60 | walk(.)",
        "arrays60 | last(paths)",
        "arrays60 | [., .] | unique",
        "objects60 | . * .",
        "objects60 | error",
        ".body = objects60",
    ] {
        let exceeded = exceeds(&format!("{shared} {code}"), Budget::SHORT);
        assert!(exceeded.is_some_and(|exceeded| exceeded != Exceeded::Panicked), "{code}: {exceeded:?}");
    }
}

#[test]
fn suspended_evaluations_are_limited() {
    let budget = Budget { steps: usize::MAX, ..Budget::SHORT };
    assert_eq!(exceeds("def f: (., .) | f; f", budget), Some(Exceeded::Recursion));
}

#[test]
fn regular_expressions_are_bounded() {
    let budget = Budget { steps: 200_000, ..Budget::SHORT };
    for code in [
        r#""a" * 100000 | test("(a|b){900}c")"#,
        r#""a" * 50 | test("(a*)*\\1b")?"#,
        r#""a" * 50 | test("(?=(a*)*b)")?"#,
    ] {
        assert_eq!(exceeds(code, budget), Some(Exceeded::Steps), "{code}");
    }

    for (code, error) in [
        (r#"test("a" * 2000)"#, "longer than 1024 bytes"),
        (r#"test("(a{1000})" + "{1000}")"#, "exceeds size limit"),
        (r#"test("()" * 40)"#, "more than 32 groups"),
        (r#"test("(" + "a")"#, "invalid regular expression: unclosed group"),
        (r#"test("a"; "g" + "q")"#, "the flags"),
    ] {
        let text = run(&format!(".body |= ({code})"), &message("")).unwrap_err();
        assert!(text.contains(error), "{code}: {text}");
    }
}

#[test]
fn everyday_patterns_take_fewer_steps_than_their_text_adds_to_the_limit() {
    for (code, piece) in [
        (r#"test(".*healthcheck.*")"#, "the order was sent "),
        (r#"test(".*?order.*was.*lost"; "i")"#, "the order was sent "),
        (r#"test("^(\\w+\\s?)*!$")"#, "the order was sent "),
        (r#"test("(.|\\n)*\\bEND\\b(?!:)")"#, "für Müller\n"),
        (r#"sub(".*: "; "")"#, "the order was sent "),
        (r#"capture("(?<key>[^=]+)=(?<value>.*)")"#, "the order was sent "),
        (r#"gsub("[a-zA-Z0-9._]+@[a-z.]+"; "hidden")"#, "eyJhbGci0"),
        (r#"gsub("\\w{1,64}@"; "hidden")"#, "eyJhbGci0"),
        (r#"gsub(".*:|order"; "")"#, "the order was sent "),
        (r#"test("(a*)*b")"#, "a"),
    ] {
        let text = piece.repeat(20_000 / piece.len());
        let full = Budget::full(text.len());
        let budget = Budget { steps: full.steps - MAX_STEPS, ..full };

        let transform = Transform::compile(&format!(".body |= [{code}]")).unwrap();
        let ran = transform.run_within(budget, &message(text));
        assert!(matches!(ran, Ok((Ok(_), _))), "{code}: {ran:?}");
    }
}

#[test]
fn repeated_class_takes_no_memory_for_each_character() {
    let budget = Budget { steps: MAX_STEPS, ..Budget::SHORT };
    assert_eq!(exceeds(r#""a" * 100000 | test(".*b")"#, budget), None);
}

#[test]
fn programs_that_would_overflow_the_stack_of_the_compiler_are_handled() {
    let filled = |piece: &str, end: &str| piece.repeat((MAX_PROGRAM_BYTES - end.len()) / piece.len()) + end;
    let nested = |open: &str, close: &str| format!("{}.{}", open.repeat(2000), close.repeat(2000));
    for code in [filled("(", ""), nested("[", "]"), nested("\"\\(", ")\""), filled(".a", ""), filled(" ", ".") + " "] {
        assert!(Transform::compile(&code).is_err(), "{}", &code[..20]);
    }
    for code in [filled("-", "1"), filled("1+", "1"), filled("try ", ".")] {
        assert_eq!(exceeds(&code, Budget::SHORT), Some(Exceeded::Recursion), "{}", &code[..20]);
    }

    for code in [filled(".|", "."), filled("1 as $x|", ".")] {
        assert_eq!(exceeds(&code, Budget::SHORT), None, "{}", &code[..20]);
    }
}

#[test]
fn large_message_is_within_the_limits() {
    let line = r#"{"sku":"A-10293","quantity":2,"price":12.50}"#;
    let body = format!(r#"{{"id":1,"lines":[{}]}}"#, [line; 5000].join(","));
    assert_eq!(bodies(".body |= (.lines | map(.quantity * .price) | add)", body.clone()), ["125000"]);
    assert_eq!(bodies(".body = .body.lines[]", body).len(), 5000);
    let binary = Bytes::from(vec![0; MAX_ALLOCATED_BYTES + 1]);
    assert_eq!(bodies(".tags.a = 1", binary.clone())[0].as_ptr(), binary.as_ptr());
}

#[test]
fn step_limit_grows_with_the_body() {
    let code = r#"("x" * 320000) as $x | .body = all(range(600); $x == $x)"#;
    assert!(run(code, &message("")).unwrap_err().contains("steps"));
    assert_eq!(bodies(code, "x".repeat(100_000)), ["true"]);
    assert_eq!(Budget::full(usize::MAX).steps, Budget::full(8 << 20).steps);
}

#[test]
fn replacing_and_collecting_take_work_in_proportion_to_their_input() {
    let mail = r#"<td class="x">some text in a table cell</td>"#.repeat(2000);
    assert_eq!(bodies(r#".body |= gsub("<[^>]*>"; "")"#, mail), ["some text in a table cell".repeat(2000)]);

    for step in [".a += [$i]", ".a[$i | tostring] = 1", r#"setpath(["a", $i]; 1)"#, ".a |= . + [$i]"] {
        assert_eq!(bodies(&format!(".body = (reduce range(5000) as $i (null; {step}) | .a | length)"), ""), ["5000"]);
    }
}

#[test]
fn del_takes_steps_in_proportion_to_its_input() {
    let many = ".body = ([range(20000)] | del(.[] | select(. > 1)), del(.[range(2; 20000)]), del(.[2:]))";
    assert_eq!(bodies(many, ""), ["[0,1]"; 3]);
    let transform = Transform::compile("del(.body.a, .body.b.c)").unwrap();
    let (outputs, steps) = transform.run_within(Budget::SHORT, &message(r#"{"a":1,"b":{"c":2,"d":3}}"#)).unwrap();
    assert_eq!(outputs.unwrap()[0].body, r#"{"b":{"d":3}}"#);
    assert!(steps < 1000, "{steps}");
}

#[tokio::test]
async fn long_runs_wait_for_a_thread_and_short_ones_do_not() {
    let transform = Arc::new(Transform::compile(r#".body |= "x" * ."#).unwrap());
    let [short, long] = ["3", "100000000"].map(|body| Arc::new(message(body)));
    let all_threads = LONG_RUNS.acquire_many(MAX_LONG_RUNS as u32).await.unwrap();
    let mut waiting = transform.run(&long);
    assert!((&mut waiting).now_or_never().is_none() && transform.long_run.try_lock().is_err());
    assert_eq!(transform.run(&short).await.unwrap().messages[0].body, "xxx");
    drop(all_threads);
    let first = waiting.await.unwrap();
    assert_eq!(first.messages[0].body.len(), 100_000_000);

    // The outputs of a second run do not fit beside those of the first.
    let mut second = transform.run(&long);
    while transform.growth.available_permits() > 0 {
        assert!((&mut second).now_or_never().is_none());
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    drop(first);
    assert!(second.await.unwrap().reservation.is_some());
}
