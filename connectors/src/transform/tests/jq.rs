//! Compares programs with the results of jq 1.8, which `record-jq` has written into `jq.txt`.

use super::*;

const CASES: &str = include_str!("jq.txt");

/// Returns the text that a program makes of an input, `unsupported`, or another failure.
fn result(code: &str, input: &'static str) -> String {
    let wrapped = format!("{{body: (.body | {code})}}");
    let Ok(transform) = Transform::compile(&wrapped) else { return "unsupported".to_owned() };

    match transform.run_blocking(&message(input)) {
        Ok(outputs) => String::from_utf8_lossy(&outputs[0].body).into(),
        Err(failure) if failure.to_string().ends_with("is not supported") => "unsupported".to_owned(),
        Err(failure) => failure.to_string(),
    }
}

#[test]
fn programs_give_the_result_of_jq_or_fail() {
    let mut input = "null";
    let mut wrong = Vec::new();
    for line in CASES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(next) = line.strip_prefix("< ") {
            input = next;
            continue;
        }

        let (code, expected) = line.split_once(" ## ").unwrap();
        let (code, expected) = code.strip_prefix("! ").map_or((code, expected), |code| (code, "unsupported"));
        let plain = format!("[{code}] | tojson");
        let guarded = format!(r#"try ({plain}) catch "error""#);
        // Some functions are strict only within `try`, which must not change any result of jq.
        let programs = match expected {
            "unsupported" => vec![plain],
            "error" => vec![guarded],
            _ => vec![plain, guarded],
        };

        for program in programs {
            let actual = result(&program, input);
            if actual != expected {
                wrong.push(format!("{line}\n  got {actual} from {program}"));
            }
        }
    }

    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
