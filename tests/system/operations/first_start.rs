//! The first start on a developer's machine, among the files and variables of an application.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::process::binary;
use kubemq_tests::{Options, Server, shell};

fn on(data: &Path) -> Options {
    Options { data: Some(data.to_owned()), ..Options::default() }
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap()
}

#[tokio::test]
async fn hidden_files_do_not_block_an_empty_directory() {
    let data = tempfile::tempdir().unwrap();
    let names = [".gitkeep", ".gitignore", ".DS_Store"];
    for name in names {
        std::fs::write(data.path().join(name), "mine").unwrap();
    }

    let _server = Server::start_with(on(data.path())).await;

    for name in names {
        assert_eq!(read(&data.path().join(name)), "mine");
    }
}

#[tokio::test]
async fn only_its_owner_can_enter_a_new_data_directory() {
    let parent = tempfile::tempdir().unwrap();
    let data = parent.path().join("data");

    let _server = Server::start_with(on(&data)).await;

    assert_eq!(data.metadata().unwrap().permissions().mode() & 0o777, 0o700);
}

#[tokio::test]
async fn a_project_is_not_mistaken_for_an_empty_directory() {
    for subdirectory in ["src", ".git"] {
        let project = tempfile::tempdir().unwrap();
        std::fs::create_dir(project.path().join(subdirectory)).unwrap();
        std::fs::write(project.path().join(".env"), "").unwrap();

        let failure = Server::expect_startup_failure(on(project.path())).await;
        assert!(failure.output.contains("is not a kubemq data directory"), "{}", failure.output);

        std::fs::remove_file(project.path().join(".env")).unwrap();
        let _server = Server::start_with(on(project.path())).await;
        assert!(!project.path().join(".gitignore").exists(), "it would hide the whole project");
    }
}

#[tokio::test]
async fn a_new_or_restored_directory_ignores_itself_in_git() {
    let server = Server::start().await;
    assert_eq!(read(&server.data().join(".gitignore")), "*\n");

    let backups = tempfile::tempdir().unwrap();
    let backup = backups.path().join("one.backup").display().to_string();
    server.manage(&["backup", "save", &backup]).await;
    let restored = tempfile::tempdir().unwrap();
    std::fs::write(restored.path().join(".gitkeep"), "").unwrap();

    printed(&kubemq(&["backup", "restore", &backup, "--data", restored.path().to_str().unwrap()]).await, 0);

    assert_eq!(read(&restored.path().join(".gitignore")), "*\n");
    assert!(restored.path().join(".gitkeep").exists());
}

#[tokio::test]
async fn the_config_file_of_an_application_gets_advice_that_works() {
    let file = "printf 'server: {port: 3000}\\nlog: {level: info}\\n' > config.yaml; exec \"$@\"";
    let options = Options { shell: Some(file.to_owned()), ..Options::default() };

    let failure = Server::expect_startup_failure(options.clone()).await;
    assert_eq!(failure.status.code(), Some(1));
    assert!(failure.output.contains("`--config /dev/null`"), "{}", failure.output);

    Server::start_with(Options { arguments: ["--config", "/dev/null"].map(str::to_owned).into(), ..options }).await;
}

#[test]
fn only_variables_that_cause_an_error_and_may_be_foreign_get_advice() {
    let directory = tempfile::tempdir().unwrap();
    let check = |name: &str, value: &str| {
        let mut command = Command::new(binary());
        command.args(["config", "check"]).current_dir(directory.path());
        command.env_clear().env("LOG_LEVEL", "debug").env(name, value);
        printed(&command.output().unwrap(), 1)
    };

    let foreign = [
        ("LOG_FORMAT", "pretty"),
        ("API_PORT", ":3000"),
        ("CLUSTER_SIZE", "4"),
        ("AUTHENTICATION_ENABLE", "true"),
        ("CONFIG", "settings/test.yaml"),
    ];
    for (name, value) in foreign {
        let message = check(name, value);
        assert!(message.contains(&format!("`env -u {name} kubemq")), "{message}");
        assert_eq!(message.matches("another program").count(), 1, "{message}");
    }

    let message = check("KUBEMQ_LOG_FORMAT", "pretty");
    assert!(!message.contains("another program"), "{message}");
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "needs to mount a file system: tests/run all"]
async fn a_small_disk_gets_advice_that_works() {
    // The first disk cannot hold a segment, and the second cannot hold the reserve.
    for megabytes in [64, 300] {
        let disk = kubemq_tests::small_disk::SmallDisk::new(megabytes * 1_000_000).unwrap();
        let options = on(&disk.path().join("data"));

        match Server::try_start(options.clone()).await {
            Ok(server) => server.wait_for_log("lower store.segmentSize").await,
            Err(failure) => assert!(failure.output.contains("--set store.segmentSize=2MiB"), "{}", failure.output),
        }

        let arguments = ["--set", "store.segmentSize=2MiB"].map(str::to_owned).into();
        Server::start_with(Options { arguments, ..options }).await.fill("orders", &["one"]).await;
    }
}

/// The tests and the program are built with the same profile, unless another program is named.
#[tokio::test]
async fn a_debug_build_says_so_once_at_its_start_and_in_bench() {
    if std::env::var_os("KUBEMQ_BIN").is_some() {
        return;
    }
    let expected = usize::from(cfg!(debug_assertions));
    let mut server = Server::start().await;

    let output = shell::run(&server, &["bench", "queue", "--duration", "0.1", "--warmup", "0"], "").await;
    assert_eq!(String::from_utf8_lossy(&output.stderr).matches("unoptimized").count(), expected, "{output:?}");

    server.stop().await;
    assert_eq!(server.log().matches("unoptimized").count(), expected, "{}", server.log());
}
