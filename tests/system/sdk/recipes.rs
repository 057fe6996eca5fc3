//! The recipes in the manual's page on rules, each with its own configuration and the Python SDK.

use std::process::Command;

use futures_util::future::join_all;
use kubemq_tests::manual::examples;
use kubemq_tests::sdk::{install, skips_without};
use kubemq_tests::wait::runtime;
use kubemq_tests::{Options, Server};

const PAGE: &str = include_str!("../../../deploy/manual/rules.md");

#[tokio::test]
#[ignore = "needs the Python SDK: run `tests/run sdk`"]
async fn the_recipes_print_what_the_manual_says() {
    if skips_without("python3") {
        return;
    }
    let python = install("python").join("bin/python");
    let recipes: Vec<&str> = PAGE.split("\n### ").filter(|section| section.contains("```python")).collect();
    assert_eq!(recipes.len(), 5);
    let run = async |recipe: &str| {
        let [config, program, expected] = ["yaml", "python", "text"].map(|language| examples(recipe, language)[0]);
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("kubemq.yaml");
        // The test cannot wait for the night.
        std::fs::write(&file, config.replace("30 2 * * *", "* * * * *")).unwrap();
        let arguments = vec!["--config".to_owned(), file.display().to_string()];
        let server = Server::start_with(Options { arguments, ..Options::default() }).await;
        let mut command = Command::new("timeout");
        command.arg("180").arg(&python).arg("-c").arg(program.replace("50000", &server.grpc_port().to_string()));
        let output = runtime().tasks.spawn_blocking("recipe", move || command.output()).await.unwrap().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), expected, "{output:?}");
        assert!(output.status.success(), "{output:?}");
    };
    join_all(recipes.into_iter().map(run)).await;
}
