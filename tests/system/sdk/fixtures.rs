//! The pytest fixture and the Go `TestMain` in `deploy/examples/testing`.

use std::path::Path;
use std::process::Command;

use kubemq_tests::operator::printed;
use kubemq_tests::process::binary;
use kubemq_tests::sdk::{install, skips_without};

/// Runs `arguments` in the example for `language`, with the program under test on the `PATH`. Returns the output.
fn run(language: &str, arguments: &[&str]) -> String {
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/examples/testing").join(language);
    let directory = tempfile::tempdir().unwrap();
    let tmpdir = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(binary().canonicalize().unwrap(), directory.path().join("kubemq")).unwrap();
    let path = format!("{}:{}", directory.path().display(), std::env::var("PATH").unwrap());

    let mut command = Command::new("timeout");
    command.arg("1800").args(arguments).current_dir(example);
    command.env("PATH", path).env("TMPDIR", tmpdir.path()).env("LOG_FORMAT", "pretty");
    let output = printed(&command.output().unwrap(), 0);

    let left: Vec<_> = std::fs::read_dir(tmpdir.path()).unwrap().collect();
    assert!(left.is_empty(), "{left:?}");
    output
}

#[test]
#[ignore = "needs pytest and the Python SDK: run `tests/run sdk`"]
fn the_pytest_fixture_gives_each_test_a_broker() {
    if skips_without("python3") {
        return;
    }
    let python = install("python").join("bin/python");

    let output = run("python", &[python.to_str().unwrap(), "-B", "-m", "pytest", "-p", "no:cacheprovider"]);

    assert!(output.contains("2 passed"), "{output}");
}

#[test]
#[ignore = "needs Go and its SDK: run `tests/run sdk`"]
fn the_go_test_main_gives_its_package_a_broker() {
    if skips_without("go") {
        return;
    }

    let output = run("go", &["go", "test", "-count=1", "-v"]);

    assert!(output.contains("--- PASS: TestAnOrderArrives"), "{output}");
}
