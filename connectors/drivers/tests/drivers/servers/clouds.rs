//! Emulators of cloud services, and Consul. They keep their data in memory and listen only on loopback.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use super::{Process, folder, free_port, installed};

/// A running emulator.
pub struct Emulator {
    /// The port that it listens on at 127.0.0.1.
    pub port: u16,
    _process: Process,
    _folder: TempDir,
}

impl Emulator {
    /// The account that Azurite has built in.
    pub const AZURE_ACCOUNT: &str = "devstoreaccount1";
    /// Its key, which is published.
    pub const AZURE_KEY: &str =
        "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";
    /// Consul's ACL token with all permissions.
    pub const CONSUL_TOKEN: &str = "consul-token";

    /// `arguments` are separated by spaces, and have `PORT` for the port.
    async fn start(server: &str, program: &str, arguments: &str) -> Self {
        let folder = folder();
        let port = free_port();
        let program = installed(server).join(program);
        let arguments = arguments.replace("PORT", &port.to_string());
        let home = Path::to_owned(folder.path());
        let process = Process::start(folder.path(), port, move || {
            let mut command = Command::new(&program);
            command.current_dir(&home).args(arguments.split(' ')).env("AWS_EC2_METADATA_DISABLED", "true");
            command.env("NO_GCE_CHECK", "true").env("GCE_METADATA_HOST", "127.0.0.1:1");
            command
        })
        .await;
        Self { port, _process: process, _folder: folder }
    }

    /// Starts moto, which has all AWS services on one port.
    pub async fn aws() -> Self {
        Self::start("moto", "bin/moto_server", "-H 127.0.0.1 -p PORT").await
    }

    /// Starts Azurite's service `blob` or `queue`.
    pub async fn azure(service: &str) -> Self {
        let options = "--silent --disableTelemetry --skipApiVersionCheck --inMemoryPersistence";
        let arguments = format!("{options} --{service}Host 127.0.0.1 --{service}Port PORT");
        Self::start("azurite", &format!("node_modules/.bin/azurite-{service}"), &arguments).await
    }

    /// Starts an emulator of Google Cloud Storage.
    pub async fn cloud_storage() -> Self {
        let arguments = "-scheme http -host 127.0.0.1 -port PORT -backend memory -public-host 127.0.0.1:PORT";
        Self::start("gcs", "server", arguments).await
    }

    /// Starts an emulator of Pub/Sub, whose project `shop` has a topic and a subscription named `orders`.
    pub async fn pubsub() -> Self {
        Self::start("gcp", "gcp", "pubsub PORT").await
    }

    /// Starts an emulator of Bigtable.
    pub async fn bigtable() -> Self {
        Self::start("gcp", "gcp", "bigtable PORT").await
    }

    /// Starts a Consul server that requires a token, and accepts values of 2 MB.
    pub async fn consul() -> Self {
        let lan = free_port();
        let server = free_port();
        let arguments = format!(
            "agent -dev -bind 127.0.0.1 -client 127.0.0.1 -http-port PORT -dns-port -1 -grpc-port -1 -serf-wan-port -1 \
             -serf-lan-port {lan} -server-port {server} -hcl disable_update_check=true \
             -hcl limits={{kv_max_value_size=2000000}} \
             -hcl acl={{enabled=true,default_policy=\"deny\",tokens={{master=\"{}\"}}}}",
            Self::CONSUL_TOKEN
        );
        Self::start("consul", "bin/consul", &arguments).await
    }
}
