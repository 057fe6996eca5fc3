//! Guarantee: the commands shown in README.md and the manual work as described.

use std::path::{Path, PathBuf};
use std::process::Command;

use kubemq_tests::http::http_get;
use kubemq_tests::manual::examples;
use kubemq_tests::process::{binary, free_port};
use kubemq_tests::sdk::skips_without;
use kubemq_tests::wait::{WAIT_TIMEOUT, runtime};
use kubemq_tests::{Options, Server, wait_until};

const README: &str = include_str!("../../../README.md");

/// Runs a block of shell commands against `server`, asserts that it succeeds, and returns its standard output.
async fn run(server: &Server, directory: &Path, block: &str) -> String {
    let path = format!("{}:{}", binary().parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut command = Command::new("bash");
    command.args(["-euo", "pipefail", "-c", block]).current_dir(directory);
    command.env("PATH", path).env("KUBEMQ_ADDRESS", server.grpc()).env("no_proxy", "*");
    let output = runtime().tasks.spawn_blocking("example", move || command.output().unwrap()).await.unwrap();
    assert!(output.status.success(), "{block}{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn commands_in_the_pages_work() {
    let server = Server::start().await;
    let directory = tempfile::tempdir().unwrap();
    let pages = [
        README,
        include_str!("../../../deploy/manual/schedules.md"),
        include_str!("../../../deploy/manual/quotas.md"),
        include_str!("../../../deploy/manual/command-line.md"),
    ];
    let blocks = pages.into_iter().flat_map(|page| examples(page, "sh"));
    // Installation commands and the server command, which never exits, are tested elsewhere.
    let blocks: Vec<&str> =
        blocks.filter(|block| block.starts_with("kubemq ") && !block.starts_with("kubemq server")).collect();
    assert!(!blocks.is_empty());
    for block in blocks {
        run(&server, directory.path(), block).await;
    }
}

#[tokio::test]
async fn the_first_binding_in_the_readme_stores_an_http_post() {
    let (_reservation, port) = free_port();
    let readme = README.replace(":8083", &format!(":{port}"));
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("bindings.yaml");
    std::fs::write(&file, examples(&readme, "yaml")[0]).unwrap();
    let arguments = vec!["--bindings".to_owned(), file.display().to_string()];
    let server = Server::start_with(Options { arguments, ..Options::default() }).await;
    wait_until("the binding to listen", WAIT_TIMEOUT, async || http_get(&format!("127.0.0.1:{port}"), "/").ok()).await;
    let block = examples(&readme, "sh").into_iter().find(|block| block.starts_with("curl ")).unwrap();
    let output = run(&server, directory.path(), block).await;
    assert!(output.contains(r#"{"id": 2}"#), "{output}");
}

#[tokio::test]
async fn the_first_calls_of_the_management_api_work() {
    let (server, directory) = (Server::start().await, tempfile::tempdir().unwrap());
    let page = include_str!("../../../deploy/manual/api.md").replace("localhost:8080", &server.http());
    let output = run(&server, directory.path(), examples(&page, "sh")[0]).await;
    assert_eq!(output.matches(r#""ready":1"#).count(), 2, "{output}");
}

/// Runs a script of the repository on a directory, and returns whether it succeeded and what it printed.
fn run_script(script: &str, directory: &Path) -> (bool, String) {
    let output = Command::new(repository().join(script)).arg(directory).output().unwrap();
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

#[test]
fn no_link_in_the_repository_is_dead() {
    let (succeeded, output) = run_script("tests/links", &repository());
    assert!(succeeded, "{output}");
}

#[cfg(target_os = "linux")]
#[test]
fn no_link_in_the_documentation_of_the_packages_is_dead() {
    let directory = tempfile::tempdir().unwrap();
    for script in ["deploy/documentation", "tests/links"] {
        let (succeeded, output) = run_script(script, directory.path());
        assert!(succeeded, "{output}");
    }
}

#[test]
fn the_link_check_finds_missing_files_and_anchors() {
    let directory = tempfile::tempdir().unwrap();
    let page = "# A `b`, c\n[live](#a-b-c) [live](a.md#a-b-c) [dead](#d) [dead](b.md) [dead](../a.md)\n```\n# D\n```\n";
    std::fs::write(directory.path().join("a.md"), page).unwrap();
    let (succeeded, output) = run_script("tests/links", directory.path());
    assert!(!succeeded && output.ends_with("5 links, 3 dead\n"), "{output}");
}

#[test]
fn the_index_and_the_sidebar_list_every_page_of_the_manual() {
    let index = include_str!("../../../deploy/manual/README.md");
    let sidebar = include_str!("../../../deploy/manual/SUMMARY.md");

    for entry in std::fs::read_dir(repository().join("deploy/manual")).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        if matches!(name.strip_suffix(".md"), None | Some("README" | "SUMMARY")) {
            continue;
        }

        let link = format!("]({name})");
        assert!(index.contains(&link), "add {name} to deploy/manual/README.md");
        assert!(sidebar.contains(&link), "add {name} to deploy/manual/SUMMARY.md");
    }
}

#[test]
fn the_command_reference_is_current() {
    // A later release runs these tests against its own program, which may have more flags.
    if std::env::var_os("KUBEMQ_BIN").is_some() || skips_without("python3") {
        return;
    }

    let output = Command::new(repository().join("deploy/site/commands")).arg(binary()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let page = std::fs::read(repository().join("deploy/manual/commands.md")).unwrap();
    let is_current = page == output.stdout;
    assert!(is_current, "the page is stale: deploy/site/commands target/debug/kubemq > deploy/manual/commands.md");
}

/// Returns the pages that have examples.
pub(super) fn pages() -> Vec<String> {
    let root = repository();
    let manual = std::fs::read_dir(root.join("deploy/manual")).unwrap().map(|entry| entry.unwrap().path());
    let manual = manual.filter(|path| path.extension().is_some_and(|extension| extension == "md"));
    let others = ["README.md", "connectors/BEHAVIOR.md", "connectors/TRANSFORMS.md"];
    let pages = manual.chain(others.map(|path| root.join(path)));
    pages.map(|page| std::fs::read_to_string(page).unwrap()).collect()
}

/// Covers the commands that cannot run here, because they need a cluster or another machine.
#[tokio::test]
async fn every_command_in_the_manual_has_valid_flags() {
    let (server, directory, pages) = (Server::start().await, tempfile::tempdir().unwrap(), pages());
    let lines = pages.iter().flat_map(|page| examples(page, "sh")).flat_map(str::lines);
    let lines: Vec<&str> = lines.filter(|line| line.starts_with("kubemq ") && !line.ends_with('\\')).collect();
    assert!(lines.len() >= 10, "{lines:?}");
    for line in lines {
        // The output of a nested command stands for one word.
        let line = match (line.split_once("$("), line.rsplit_once(')')) {
            (Some((before, _)), Some((_, after))) => format!("{before}word{after}"),
            _ => line.to_owned(),
        };
        // The end of a channel pattern is no redirection.
        let line = line.replace(".>", ".all").replace("2>", ">");
        let command = line.split(['#', '>', '<', '|', '&']).next().unwrap().replace('$', "");
        run(&server, directory.path(), &format!("{command} --help")).await;
    }
}

#[tokio::test]
async fn every_configuration_in_the_manual_passes_its_check() {
    let (directory, pages) = (tempfile::tempdir().unwrap(), pages());
    let file = directory.path().join("example.yaml");
    std::fs::write(directory.path().join("admin.password"), "a-password-of-the-reader").unwrap();

    let mut checked = 0;
    let blocks = pages.iter().flat_map(|page| examples(page, "yaml"));
    // That example is a definitions file, which other tests apply.
    for block in blocks.filter(|block| *block != super::definitions::example()) {
        std::fs::write(&file, block).unwrap();
        let mut command = Command::new(binary());
        command.args(["config", "check"]).arg(&file).env("DATABASE_URL", "postgres://shop@127.0.0.1:1/shop");
        let output = runtime().tasks.spawn_blocking("check", move || command.output().unwrap()).await.unwrap();
        let lacks_driver = String::from_utf8_lossy(&output.stderr).contains("is not in this build");
        assert!(output.status.success() || lacks_driver, "{block}{output:?}");
        checked += 1;
    }
    assert!(checked >= 5);
}
