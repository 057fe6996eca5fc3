//! The background jobs of 200 tenants: the scenario of `tests/sdk/jobs` with each SDK, and the manual's page on jobs.
//!
//! Each test outlasts a lease on purpose, so CI runs none of them.

use std::process::Command;

use kubemq_tests::process::binary;
use kubemq_tests::sdk::{directory, install, skips_without};
use kubemq_tests::walkthrough::Reader;

const PAGE: &str = include_str!("../../../deploy/manual/jobs.md");

/// Runs the scenario with a runner that `needs` a program, and puts the tenant into `key`.
fn run_scenario(runner: &str, needs: &str, key: &str, arguments: &[&str]) {
    if skips_without("python3") || skips_without(needs) {
        return;
    }

    let mut command = Command::new(directory().join("jobs"));
    command.arg(binary()).arg(key).arg(directory().join(runner).join("start")).arg(install(runner)).args(arguments);

    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "needs the Go SDK: run `tests/run sdk`"]
fn go_runs_the_jobs_of_200_tenants() {
    run_scenario("go1", "go", "tags.tenant", &[]);
}

#[test]
#[ignore = "needs the Python SDK: run `tests/run sdk`"]
fn python_runs_the_jobs_of_200_tenants() {
    run_scenario("python", "python3", "tags.tenant", &["sync"]);
}

#[test]
#[ignore = "needs the JavaScript SDK: run `tests/run sdk`"]
fn javascript_runs_the_jobs_of_200_tenants() {
    run_scenario("js1", "npm", "metadata", &[]);
}

#[tokio::test]
#[ignore = "needs the Python SDK: run `tests/run sdk`"]
async fn the_page_on_jobs_prints_what_it_shows() {
    if skips_without("python3") || skips_without("curl") || skips_without("jq") {
        return;
    }

    let installation = PAGE.lines().find(|line| line.contains("pip install")).unwrap();
    let activation = format!("PATH={}/bin:$PATH", install("python").display());
    Reader::new().follow(&PAGE.replace(installation, &activation)).await;
}
