//! Guarantee: a setting is read as it was meant, or the check and the start say that it is not.

use std::path::Path;
use std::process::Command;

use kubemq_tests::operator::printed;
use kubemq_tests::process::binary;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, wait_until};

fn config(directory: &Path, action: &str) -> String {
    run_in(directory, &format!("config {action}"))
}

/// Runs a command in a directory, and returns all that it printed.
fn run_in(directory: &Path, line: &str) -> String {
    let mut command = Command::new(binary());
    command.args(line.split(' ')).current_dir(directory).env_clear().env("HOME", directory.join("home"));
    printed(&command.output().unwrap(), 0)
}

#[test]
fn the_check_names_what_has_no_effect_or_another_meaning() {
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
    write(
        "config.yaml",
        "store: {maxRetention: 1m, snapshotIdle: 7, retention: 'logs.#: age=1d'}
kafka: {port: 9093}
grpc: {port: 1}
connectors: {files: hooks.yaml, grpc: {port: 2}, skipInvalid: false, secretDir: x}
authorization: {enable: true, filePath: policy.json, url: 'http://127.0.0.1:1'}",
    );
    write("config.toml", "host = 'other'");
    write(
        "policy.json",
        r#"[{"ClientID": "a", "clientId": "b", "Channel": "orders.>", "Queues": true, "Read": true}]"#,
    );
    write(
        "hooks.yaml",
        "channels: [{kind: queues, pattern: orders, maxAge: 1d}]
bindings:
  - {name: a, target: {kind: echo}, source: {kind: queue, properties: {channel: a, wait_timeout: 77, max_requeue: 1}}}
  - {name: b, target: {kind: echo}, source: {kind: events, properties: {channel: a/+}}}",
    );

    let checked = config(directory.path(), "check");
    for expected in [
        "7 has no unit and is read in seconds",
        "the rule for `logs.#` may match no channel",
        "`kafka.port` has no effect without `kafka.enable`",
        "is the same setting",
        "if you mean `connectors.secretsDir`",
        "`authorization.url` has no effect",
        "config.toml is not used",
        "has the field \"clientId\" twice",
        "is read as a regular expression",
        "`channels` (line 1) has no effect",
        "77 has no unit",
        "`max_requeue` (line 3): it has no effect",
        "may receive nothing from `a/+`",
    ] {
        assert!(checked.contains(expected), "{expected}: {checked}");
    }
    assert_eq!(checked.matches("in a bindings file").count(), 1, "{checked}");

    let listed = config(directory.path(), "print");
    assert!(listed.lines().any(|line| line.starts_with("store.maxRetention") && line.contains(" 1m ")), "{listed}");
}

#[test]
fn a_duration_that_deletes_data_needs_a_unit() {
    let directory = tempfile::tempdir().unwrap();
    let check = |file: &str, variables: &[(&str, &str)]| {
        std::fs::write(directory.path().join("config.yaml"), file).unwrap();
        let mut command = Command::new(binary());
        command.args(["config", "check"]).current_dir(directory.path()).env_clear().envs(variables.iter().copied());
        let output = command.output().unwrap();

        assert!(!output.status.success(), "{file}");
        printed(&output, output.status.code().unwrap())
    };

    for (file, spelling) in [
        ("store: {maxRetention: 30}", "write 30m for minutes, 30h for hours or 30d for days"),
        ("store: {readerRetention: 43200}", "write 43200m"),
        ("store: {maxPurgeInactive: 1e3}", "write 1e3m"),
        ("store: {retention: 'a: age=30'}", "write 30s"),
        ("bucket: {deleteDelay: 7}", "7d for days"),
        ("backup: {interval: 1}", "1h for hours"),
        ("channels: [{kind: queues, pattern: a, maxAge: 30}]", "30d"),
    ] {
        let checked = check(file, &[]);
        assert!(checked.contains("needs a unit") && checked.contains(spelling), "{checked}");
    }
    assert!(check("store: {maxRetention: 0}", &[("STORE_MAX_RETENTION", "30")]).contains("write 30m"));

    let target = "{kind: cache.redis, properties: {url: 'redis://127.0.0.1:1', key: a, ttl: 30}}";
    let binding =
        format!("bindings: [{{name: a, source: {{kind: queue, properties: {{channel: a}}}}, target: {target}}}]");
    assert!(check(&binding, &[]).contains("`ttl`: 30 needs a unit"));
}

#[test]
fn a_tilde_is_the_home_directory_unless_data_is_stored_under_that_name() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("config.yaml"), "store: {storePath: ~/data}").unwrap();
    assert!(config(directory.path(), "print").contains("/home/data "));

    std::fs::create_dir_all(directory.path().join("~/data")).unwrap();
    let listed = config(directory.path(), "print");
    assert!(!listed.contains("/home/data ") && listed.contains("it already exists there"), "{listed}");
}

#[tokio::test]
async fn tildes_marks_and_numbers_keep_their_meaning() {
    let home = tempfile::tempdir().unwrap();
    let text = r#"
schedules:
  - {name: s, cron: "@yearly", paused: yes, channel: q, message: {body: "file:~/body", tags: {color: 0x00ff00}}}
bindings:
  - name: files
    source: {kind: queue, properties: {channel: orders}}
    target: {kind: storage.filesystem, properties: {base_path: ~/receipts, filename: "{body.id}.json"}}"#;
    std::fs::write(home.path().join("kubemq.yaml"), text).unwrap();
    std::fs::write(home.path().join("body"), "x").unwrap();
    std::fs::create_dir(home.path().join("receipts")).unwrap();
    let shell = Some(format!(r#"HOME='{}' exec "$@""#, home.path().display()));
    let arguments = vec!["--config=~/kubemq.yaml".to_owned()];
    let server = Server::start_with(Options { arguments, shell, ..Options::default() }).await;

    let order = "\u{feff}{\"id\": 7}\r\n";
    server.fill("orders", &[order]).await;
    let receipt = async || std::fs::read_to_string(home.path().join("receipts/7.json")).ok().filter(|it| it == order);
    wait_until("the receipt", WAIT_TIMEOUT, receipt).await;

    server.manage(&["schedules", "fire", "s"]).await;
    assert_eq!(Client::connect(&server.grpc()).await.take("q", 1).await[0].tags["color"], "0x00ff00");
}

#[test]
fn a_value_that_is_not_read_as_it_looks_causes_a_warning() {
    let directory = tempfile::tempdir().unwrap();

    for (text, expected) in [
        (
            "authentication: {enable: false, jwtConfig: {key: [hush1, hush2]}}",
            "joined into one secret: put the whole list in quotes",
        ),
        ("cluster: {secret: [hush1, hush2]}", "joined into one secret: `cluster.secret`"),
        ("security: {realm: shop}", "use `--config`"),
        ("store: {storePath: ~}", "a lone ~"),
        ("store: {storePath: $HOME/data}", "a path cannot have variables"),
    ] {
        std::fs::write(directory.path().join("config.yaml"), text).unwrap();
        let checked = config(directory.path(), "check");
        assert!(checked.contains(expected) && !checked.contains("hush"), "{text}: {checked}");
    }
}

#[test]
fn a_correct_file_causes_no_warning() {
    let directory = tempfile::tempdir().unwrap();
    let text = "grpc: {bindAddress: 127.0.0.1}
log: {level: 0x2}
authentication: {enable: false, jwtConfig: {signatureType: HS256}}
channels: [{kind: queues, pattern: a, backoff: {first: 1s, factor: 0x2}}]
bindings: [{name: a, source: {kind: events, properties: {channel: a}}, target: {kind: echo}}]";
    std::fs::write(directory.path().join("config.yaml"), text).unwrap();

    for line in ["config check", "bindings check config.yaml"] {
        let checked = run_in(directory.path(), line);
        assert!(!checked.contains("warning"), "{line}: {checked}");
    }
}

#[tokio::test]
async fn commands_that_contact_no_peer_need_no_node_name() {
    let directory = tempfile::tempdir().unwrap();
    let text = "cluster: {peers: 'n0=127.0.0.1:1,n1=127.0.0.1:2,n2=127.0.0.1:3'}
authentication: {enable: true, jwtConfig: {key: hush, signatureType: HS256}}";
    std::fs::write(directory.path().join("config.yaml"), text).unwrap();

    let server = Server::start().await;
    server.fill("orders", &["x"]).await;
    server.manage(&["backup", "save", directory.path().join("saved").to_str().unwrap()]).await;

    for line in ["backup restore saved --data drill", "doctor --data drill --files-only", "token create ann"] {
        run_in(directory.path(), line);
    }
    assert!(run_in(directory.path(), "doctor export --data drill").contains("orders"));
}

#[test]
fn unquoted_hex_keeps_its_decimal_value_and_causes_a_warning() {
    let directory = tempfile::tempdir().unwrap();
    let text = "store: {storePath: 0xabcdef}
authentication: {enable: true, jwtConfig: {key: 0xfedcba, signatureType: HS256}}
bindings: [{name: '0x1f', source: {kind: events, properties: {channel: 0x1f}}, target: {kind: echo}}]";
    std::fs::write(directory.path().join("config.yaml"), text).unwrap();

    let shown = config(directory.path(), "print");
    assert!(shown.contains("11259375"), "{shown}");

    let checked = config(directory.path(), "check");
    for key in ["`storePath` (line 1)", "`key` (line 2)", "`channel` (line 3)"] {
        assert_eq!(checked.matches(&format!("{key} is read as a number")).count(), 1, "{checked}");
    }
    assert!(!checked.contains("`name`") && !checked.contains("fedcba"), "{checked}");
}

#[test]
fn a_list_in_brackets_is_rejected_unless_a_file_has_it() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("config.yaml"), "amqp: {enable: true, virtualHosts: [a, b]}").unwrap();
    config(directory.path(), "check");

    let mut with_flag = Command::new(binary());
    with_flag.args(["config", "check", "--set", "amqp.virtualHosts=[a,b]"]).env_clear();
    let mut with_variable = Command::new(binary());
    with_variable.args(["config", "check"]).env_clear().env("KUBEMQ_AMQP_VIRTUAL_HOSTS", r#"["a", "b"]"#);

    for mut command in [with_flag, with_variable] {
        let text = printed(&command.current_dir(directory.path()).output().unwrap(), 1);
        assert!(text.contains("amqp.virtualHosts") && text.contains("without brackets"), "{text}");
    }
}
