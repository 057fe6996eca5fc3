//! `kubemq server --temporary`: a broker for an application's tests, which leaves nothing behind.

use std::io::Read as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use kubemq_tests::operator::printed;
use kubemq_tests::process::{binary, free_port};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, wait_until};
use serde_json::Value;
use tempfile::TempDir;

/// An application's directory, with a `TMPDIR` of its own.
struct Project {
    directory: TempDir,
    tmpdir: TempDir,
}

impl Project {
    fn new() -> Self {
        Self { directory: TempDir::new().unwrap(), tmpdir: TempDir::new().unwrap() }
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.directory.path().join(name), text).unwrap();
    }

    /// Returns the command of a temporary broker on free ports, which ends with the test.
    fn command(&self) -> Command {
        let mut command = Command::new(binary());
        command.args(["server", "--temporary", "--stop-on-stdin-close"]);
        command.args(["--grpc-port", "0", "--rest-port", "0", "--http-port", "0"]);
        command.current_dir(self.directory.path()).env_clear().env("TMPDIR", self.tmpdir.path());
        command
    }

    fn temporary_dirs(&self) -> Vec<PathBuf> {
        entries(self.tmpdir.path())
    }
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect()
}

struct Broker {
    process: Child,
    ready: Value,
    output: tempfile::NamedTempFile,
}

impl Broker {
    async fn start(command: &mut Command) -> Self {
        let output = tempfile::NamedTempFile::new().unwrap();
        let file = || output.as_file().try_clone().unwrap();
        let process = command.stdin(Stdio::piped()).stdout(file()).stderr(file()).spawn().unwrap();
        let mut broker = Self { process, ready: Value::Null, output };

        let ready = wait_until("the ready line", WAIT_TIMEOUT, async || {
            assert_eq!(broker.process.try_wait().unwrap(), None, "{}", broker.log());
            let log = broker.log();
            let mut lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            lines.find(|line| line["message"] == "ready")
        });
        broker.ready = ready.await;
        broker
    }

    fn log(&self) -> String {
        let mut log = String::new();
        self.output.reopen().unwrap().read_to_string(&mut log).unwrap();
        log
    }

    fn address(&self, port: &str) -> SocketAddr {
        self.ready[port].as_str().unwrap().parse().unwrap()
    }

    fn data(&self) -> PathBuf {
        self.ready["data"].as_str().unwrap().into()
    }

    async fn client(&self) -> Client {
        Client::connect(&self.address("grpc").to_string()).await
    }

    async fn signal(&mut self, name: &str) -> ExitStatus {
        assert!(Command::new("kill").args([name, &self.process.id().to_string()]).status().unwrap().success());
        self.exit().await
    }

    async fn exit(&mut self) -> ExitStatus {
        wait_until("the broker to exit", WAIT_TIMEOUT, async || self.process.try_wait().unwrap()).await
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

#[tokio::test]
async fn temporary_brokers_run_side_by_side_on_loopback_and_leave_nothing_behind() {
    let project = Project::new();
    let mut brokers = Vec::new();
    for _ in 0..3 {
        brokers
            .push(Broker::start(project.command().args(["--set", "kafka.enable=true", "--set", "kafka.port=0"])).await);
    }

    for (number, broker) in brokers.iter().enumerate() {
        for port in ["grpc", "rest", "http", "kafka"] {
            assert!(broker.address(port).ip().is_loopback(), "{}", broker.ready);
        }
        let client = broker.client().await;
        client.assert_empty("orders").await;
        client.fill("orders", [number.to_string()]).await;
    }
    assert_eq!(project.temporary_dirs().len(), 3);

    assert!(brokers[0].signal("-TERM").await.success());
    assert!(brokers[1].signal("-INT").await.success());
    drop(brokers[2].process.stdin.take());
    assert!(brokers[2].exit().await.success());

    assert_eq!(project.temporary_dirs(), Vec::<PathBuf>::new());
    assert_eq!(entries(project.directory.path()), Vec::<PathBuf>::new());
}

#[tokio::test]
async fn the_next_start_removes_only_the_directory_of_a_killed_broker() {
    let project = Project::new();
    let running = Broker::start(&mut project.command()).await;
    let mut killed = Broker::start(&mut project.command()).await;
    killed.signal("-KILL").await;
    assert!(killed.data().exists());

    let kept = project.tmpdir.path().join("kubemq-data");
    kubemq_tests::operator::copy_directory(&killed.data(), &kept);
    std::os::unix::fs::symlink(&kept, project.tmpdir.path().join("kubemq-temporary-link")).unwrap();
    let starting = project.tmpdir.path().join("kubemq-temporary-starting");
    std::fs::create_dir(&starting).unwrap();
    std::fs::write(starting.join("lock"), "").unwrap();

    let _next = Broker::start(&mut project.command()).await;

    assert!(!killed.data().exists());
    assert!(kept.join("FORMAT").exists());
    assert!(starting.exists());
    running.client().await.fill("orders", ["undisturbed"]).await;
}

#[tokio::test]
async fn the_file_and_the_variables_of_an_application_are_ignored() {
    let project = Project::new();
    project.write("config.yaml", "log: {level: info}\ndatabase: {url: shop.db}\n");
    let variables = [("LOG_FORMAT", "pretty"), ("CONFIG", "config.yaml"), ("KUBEMQ_HOST", "named")];

    let broker = Broker::start(project.command().envs(variables)).await;

    assert_eq!(broker.ready["host"], "named");
    assert_eq!(broker.ready["durability"], "interval (1000 ms)");
    let warned = async || broker.log().contains("LOG_FORMAT, CONFIG in the environment: ignored").then_some(());
    wait_until("the warning", WAIT_TIMEOUT, warned).await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_file_of_a_real_broker_leads_to_no_data_cluster_or_network() {
    let project = Project::new();
    let (_reservation, port) = free_port();
    let source = format!("{{kind: http, properties: {{listen: '0.0.0.0:{port}', methods: post, path: /}}}}");
    project.write(
        "real.yaml",
        &format!(
            "host: a\ndurability: group\nstore: {{storePath: real}}\ngrpc: {{bindAddress: '::'}}\n\
             api: {{bindAddress: 0.0.0.0}}\ncluster: {{peers: 'a=127.0.0.1:1,b=127.0.0.1:2,c=127.0.0.1:3'}}\n\
             bindings: [{{name: hook, source: {source}, target: {{kind: queue, properties: {{channel: q}}}}}}]\n"
        ),
    );

    let broker = Broker::start(project.command().args(["--config", "real.yaml"])).await;

    broker.client().await.fill("orders", ["no majority is needed"]).await;
    assert_eq!(broker.ready["durability"], "group");
    assert_eq!(project.temporary_dirs(), [broker.data()]);
    assert!(!project.directory.path().join("real").exists());
    assert!(broker.address("grpc").ip().is_loopback());
    assert!(broker.address("http").ip().is_loopback());
    for key in ["store.storePath", "cluster.peers", "grpc.bindAddress", "api.bindAddress"] {
        let warning = format!("`{key}` (file real.yaml) is ignored");
        wait_until(&warning, WAIT_TIMEOUT, async || broker.log().contains(&warning).then_some(())).await;
    }

    let connect = |host| std::net::TcpStream::connect((host, port)).ok();
    wait_until("the binding to listen", WAIT_TIMEOUT, async || connect("127.0.0.1")).await;
    // Linux routes this address to a socket that listens on all interfaces.
    #[cfg(target_os = "linux")]
    assert!(connect("127.0.0.2").is_none());
}

#[test]
fn a_temporary_broker_that_cannot_start_says_why_and_leaves_nothing_behind() {
    let project = Project::new();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken_port = format!("kafka.port={}", taken.local_addr().unwrap().port());
    let rows: [(&[&str], i32, &str); 4] = [
        (&["--data", "real"], 2, "cannot be used with"),
        (&["--peers", "a=127.0.0.1:1"], 2, "cannot be used with"),
        (&["--set", "store.storePath=real"], 1, "cannot be used with --temporary"),
        (&["--set", "kafka.enable=true", "--set", &taken_port], 1, "is in use"),
    ];

    for (arguments, code, expected) in rows {
        let message = printed(&project.command().args(arguments).output().unwrap(), code);
        assert!(message.contains(expected), "{message}");
        assert_eq!(project.temporary_dirs(), Vec::<PathBuf>::new());
    }

    let message = printed(&project.command().env("TMPDIR", "missing").output().unwrap(), 70);
    assert!(message.contains("set TMPDIR"), "{message}");
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "needs to mount a file system: tests/run all"]
async fn a_temporary_broker_carries_sustained_traffic_in_64_mb() {
    const DISK_BYTES: u64 = 64_000_000;
    const BATCH_MESSAGES: usize = 64;
    const MESSAGE_BYTES: usize = 8192;
    /// This allows up to 10 MiB per second. A much faster burst would fill the disk between two cleanups.
    const BATCH_INTERVAL: std::time::Duration = std::time::Duration::from_millis(50);

    let disk = kubemq_tests::small_disk::SmallDisk::new(DISK_BYTES).unwrap();
    let project = Project::new();
    let mut broker = Broker::start(project.command().env("TMPDIR", disk.path())).await;
    let client = broker.client().await;

    for _ in 0..3 * DISK_BYTES / (BATCH_MESSAGES * MESSAGE_BYTES) as u64 {
        let passing = async {
            client.fill("through", (0..BATCH_MESSAGES).map(|_| vec![7; MESSAGE_BYTES])).await;
            client.take("through", BATCH_MESSAGES).await;
        };
        tokio::join!(passing, kubemq_tests::sleep(BATCH_INTERVAL));
    }

    assert!(broker.signal("-TERM").await.success());
    assert_eq!(entries(disk.path()), Vec::<PathBuf>::new());
}
