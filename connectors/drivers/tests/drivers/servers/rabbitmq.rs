//! RabbitMQ.

use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use super::certificates::Certificates;
use super::{Process, folder, free_port, installed, unprivileged};

/// A RabbitMQ server, whose user is `guest` with the password `guest`.
pub struct RabbitMq {
    /// The server process. Its `port` has no TLS.
    pub process: Process,
    /// The TLS port, which requires a client certificate from the server's CA.
    pub tls_port: u16,
    /// The server's TLS certificates.
    pub certificates: Certificates,
    /// The command that stops `epmd`, Erlang's port mapper, which outlives the nodes.
    mapper: Command,
    _folder: TempDir,
}

impl RabbitMq {
    /// Starts a server.
    pub async fn start() -> Self {
        let folder = folder();
        let port = free_port();
        let tls_port = free_port();
        let certificates = Certificates::new(folder.path());
        let home: PathBuf = folder.path().to_owned();
        let config = format!(
            "listeners.tcp.1 = 127.0.0.1:{port}\nlisteners.ssl.1 = 127.0.0.1:{tls_port}\n\
             ssl_options.cacertfile = {0}/ca.pem\nssl_options.certfile = {0}/certificate.pem\n\
             ssl_options.keyfile = {0}/key.pem\nssl_options.verify = verify_peer\n\
             ssl_options.fail_if_no_peer_cert = true\ndisk_free_limit.absolute = 50MB\n",
            home.display()
        );
        std::fs::write(home.join("rabbitmq.conf"), config).expect("the folder is writable");
        std::fs::write(home.join("plugins"), "[].").expect("the folder is writable");
        let programs = installed("rabbitmq").join("usr/lib");
        let mapper_port = free_port().to_string();
        let node_port = free_port().to_string();
        let set_environment = {
            let programs = programs.clone();
            move |command: &mut Command| {
                let path = format!("{}/erlang/bin:/usr/bin:/bin", programs.display());
                command.env_clear().env("PATH", path).env("HOME", &home).current_dir(&home);
                command.env("ERL_EPMD_ADDRESS", "127.0.0.1").env("ERL_EPMD_PORT", &mapper_port);
                command.env("RABBITMQ_CONF_ENV_FILE", "/dev/null").env("RABBITMQ_DIST_PORT", &node_port);
                command.env("RABBITMQ_NODENAME", format!("test{port}@localhost"));
                command.env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", "-kernel inet_dist_use_interface {127,0,0,1}");
                command.env("RABBITMQ_CONFIG_FILE", home.join("rabbitmq.conf"));
                command.env("RABBITMQ_ENABLED_PLUGINS_FILE", home.join("plugins"));
                command.env("RABBITMQ_MNESIA_BASE", home.join("data")).env("RABBITMQ_LOG_BASE", home.join("logs"));
                command.env("RABBITMQ_PID_FILE", home.join("pid"));
                // Makes the script exec the server instead of staying its parent.
                command.env("RUNNING_UNDER_SYSTEMD", "1");
            }
        };
        let mut mapper = Command::new(programs.join("erlang/bin/epmd"));
        set_environment(&mut mapper);
        mapper.arg("-kill");
        let process = Process::start(folder.path(), port, move || {
            let mut command = unprivileged(&programs.join("rabbitmq/bin/rabbitmq-server"));
            set_environment(&mut command);
            command
        })
        .await;
        Self { process, tls_port, certificates, mapper, _folder: folder }
    }
}

impl Drop for RabbitMq {
    fn drop(&mut self) {
        self.process.kill();
        // `epmd` exits only after it has noticed that the node is gone.
        for _ in 0..50 {
            if self.mapper.output().is_ok_and(|output| output.status.success()) {
                return;
            }
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
    }
}
