//! Apache Kafka, one node without ZooKeeper.

use std::io::Write as _;
use std::process::{Command, Stdio};

use tempfile::TempDir;

use super::certificates::Certificates;
use super::{Process, folder, free_port, installed, run};

/// A Kafka broker.
pub struct Kafka {
    /// The process. Its `port` needs no authentication.
    pub process: Process,
    /// The SASL port: user `plain` authenticates with PLAIN, and user `scram` with SCRAM. OAUTHBEARER accepts any
    /// unsigned token that has not expired.
    pub sasl_port: u16,
    /// The TLS port, which requires a client certificate from the server's CA.
    pub tls_port: u16,
    /// The port that a proxy leads to.
    pub proxied_port: u16,
    /// The server's TLS certificates.
    pub certificates: Certificates,
    _folder: TempDir,
}

#[derive(PartialEq)]
enum Variant {
    Open,
    LikeMsk,
    Restricted,
}

impl Kafka {
    /// The password of both users.
    pub const PASSWORD: &str = "kafka-password";

    /// Starts a broker. It auto-creates topics with three partitions.
    pub async fn start() -> Self {
        Self::behind_proxy(free_port()).await
    }

    /// Starts a broker that advertises a proxy's port to the clients of its `proxied_port`.
    pub async fn behind_proxy(proxy_port: u16) -> Self {
        Self::with(proxy_port, Variant::Open).await
    }

    /// Starts a broker whose OAUTHBEARER login is that of Amazon MSK, for the secret key `secret` in us-east-1.
    pub async fn like_msk() -> Self {
        Self::with(free_port(), Variant::LikeMsk).await
    }

    /// Starts a broker that creates no topics by itself, and has access control lists.
    pub async fn restricted() -> Self {
        Self::with(free_port(), Variant::Restricted).await
    }

    async fn with(proxy_port: u16, variant: Variant) -> Self {
        let proxied_port = free_port();
        let folder = folder();
        let home = installed("kafka");
        let port = free_port();
        let control_port = free_port();
        let sasl_port = free_port();
        let tls_port = free_port();
        let certificates = Certificates::new(folder.path());
        let read = |path| std::fs::read_to_string(path).expect("the file was just written");
        let pair = read(&certificates.key) + &read(&certificates.certificate);
        std::fs::write(folder.path().join("pair.pem"), pair).expect("the folder is writable");
        let module = "org.apache.kafka.common.security";
        let data = folder.path().display();
        let password = Self::PASSWORD;
        let mut config = format!(
            "process.roles=broker,controller\n\
             node.id=1\n\
             controller.quorum.voters=1@127.0.0.1:{control_port}\n\
             listeners=OPEN://127.0.0.1:{port},LOGIN://127.0.0.1:{sasl_port},TLS://127.0.0.1:{tls_port},PROXIED://127.0.0.1:{proxied_port},CONTROL://127.0.0.1:{control_port}\n\
             advertised.listeners=OPEN://127.0.0.1:{port},LOGIN://127.0.0.1:{sasl_port},TLS://127.0.0.1:{tls_port},PROXIED://127.0.0.1:{proxy_port}\n\
             listener.security.protocol.map=OPEN:PLAINTEXT,LOGIN:SASL_PLAINTEXT,TLS:SSL,PROXIED:PLAINTEXT,CONTROL:PLAINTEXT\n\
             controller.listener.names=CONTROL\n\
             inter.broker.listener.name=OPEN\n\
             sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER\n\
             listener.name.login.oauthbearer.sasl.jaas.config={module}.oauthbearer.OAuthBearerLoginModule required \
             unsecuredLoginStringClaim_sub=\"broker\";\n\
             listener.name.login.plain.sasl.jaas.config={module}.plain.PlainLoginModule required \
             user_plain=\"{password}\";\n\
             listener.name.login.scram-sha-256.sasl.jaas.config={module}.scram.ScramLoginModule required;\n\
             listener.name.login.scram-sha-512.sasl.jaas.config={module}.scram.ScramLoginModule required;\n\
             ssl.keystore.type=PEM\n\
             ssl.keystore.location={data}/pair.pem\n\
             ssl.truststore.type=PEM\n\
             ssl.truststore.location={data}/ca.pem\n\
             ssl.client.auth=required\n\
             log.dirs={data}/data\n\
             num.partitions=3\n\
             message.max.bytes=1500000\n\
             offsets.topic.num.partitions=1\n\
             offsets.topic.replication.factor=1\n\
             transaction.state.log.num.partitions=1\n\
             transaction.state.log.replication.factor=1\n\
             transaction.state.log.min.isr=1\n\
             group.initial.rebalance.delay.ms=0\n"
        );
        let classes = format!("{}/lib/*:{data}", home.display());
        if variant == Variant::Restricted {
            config.push_str(
                "auto.create.topics.enable=false\nallow.everyone.if.no.acl.found=true\n\
                 authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n",
            );
        }
        if variant == Variant::LikeMsk {
            let source = folder.path().join("MskLogin.java");
            std::fs::write(&source, include_str!("MskLogin.java")).expect("the folder is writable");
            run(Command::new("javac").args(["-proc:none", "-cp", &classes]).arg(source));
            config.push_str("listener.name.login.oauthbearer.sasl.server.callback.handler.class=MskLogin\n");
        }
        let file = folder.path().join("config");
        std::fs::write(&file, config).expect("the folder is writable");
        let java = move |program: &str| -> Command {
            let mut command = super::java("256m");
            command.arg("-cp").arg(&classes).arg(program);
            command
        };
        let mut format = java("kafka.tools.StorageTool");
        format.args(["format", "-t", "AAAAAAAAAAAAAAAAAAAAAQ", "-c"]).arg(&file);
        for mechanism in ["SCRAM-SHA-256", "SCRAM-SHA-512"] {
            format.arg("--add-scram").arg(format!("{mechanism}=[name=scram,password={password}]"));
        }
        run(&mut format);
        let process = Process::start(folder.path(), port, move || {
            let mut command = java("kafka.Kafka");
            command.arg(&file);
            command
        })
        .await;
        Self { process, sasl_port, tls_port, proxied_port, certificates, _folder: folder }
    }

    /// Produces a line with Kafka's console producer, in the format `name:value,… TAB key TAB value`.
    pub fn write(&self, topic: &str, codec: &str, line: &str) {
        let mut command = self.tool("ConsoleProducer", topic);
        command.args(["--compression-codec", codec, "--reader-property", "parse.key=true"]);
        command.args(["--reader-property", "parse.headers=true"]).stdin(Stdio::piped());
        let mut producer = command.spawn().expect("java starts");
        let mut lines = producer.stdin.take().expect("stdin is piped");
        writeln!(lines, "{line}").expect("the producer reads its input");
        drop(lines);
        assert!(producer.wait().expect("the producer exits").success());
    }

    /// Reads a topic's first record with Kafka's console consumer, in the same format.
    pub fn read(&self, topic: &str) -> String {
        let mut command = self.tool("consumer.ConsoleConsumer", topic);
        command.args(["--from-beginning", "--max-messages", "1", "--timeout-ms", "60000"]);
        command.args(["--formatter-property", "print.key=true", "--formatter-property", "print.headers=true"]);
        let output = command.output().expect("java starts");
        String::from_utf8(output.stdout).expect("the output is UTF-8").trim_end().to_owned()
    }

    /// Denies everyone the right to write to a topic of a restricted broker, or removes that denial.
    pub fn set_denied(&self, topic: &str, is_denied: bool) {
        let change = if is_denied { "--add" } else { "--remove" };
        run(self.tool("AclCommand", topic).args([
            change,
            "--force",
            "--deny-principal",
            "User:*",
            "--operation",
            "Write",
        ]));
    }

    fn tool(&self, name: &str, topic: &str) -> Command {
        let mut command = Command::new("java");
        command.args(["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xmx128m", "-cp"]);
        command.arg(format!("{}/lib/*", installed("kafka").display())).arg(format!("org.apache.kafka.tools.{name}"));
        command.args(["--bootstrap-server", &format!("127.0.0.1:{}", self.process.port), "--topic", topic]);
        command
    }
}
