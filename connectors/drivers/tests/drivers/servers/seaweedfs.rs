//! SeaweedFS, an S3-compatible service.

use std::process::Command;

use tempfile::TempDir;

use super::{Process, folder, free_port, installed};

/// A server with enough space for one bucket.
pub struct SeaweedFs {
    /// The process. Its `port` is the S3 port.
    pub process: Process,
    _folder: TempDir,
}

impl SeaweedFs {
    /// The id of an access key with all permissions.
    pub const KEY: &str = "test-key";
    /// The secret access key.
    pub const SECRET: &str = "test-secret";

    /// Starts a server. It listens a few seconds before it accepts writes.
    pub async fn start() -> Self {
        let folder = folder();
        let port = free_port();
        let identities = serde_json::json!({"identities": [{
            "name": "test",
            "credentials": [{"accessKey": Self::KEY, "secretKey": Self::SECRET}],
            "actions": ["Admin", "Read", "Write", "List", "Tagging"],
        }]});
        let config = folder.path().join("s3.json");
        std::fs::write(&config, identities.to_string()).expect("the folder is writable");
        let data = folder.path().join("data");
        std::fs::create_dir(&data).expect("the folder can be created");
        let ports = [
            "master.port",
            "master.port.grpc",
            "volume.port",
            "volume.port.grpc",
            "filer.port",
            "filer.port.grpc",
            "s3.port.grpc",
        ]
        .map(|name| format!("-{name}={}", free_port()));
        let process = Process::start(folder.path(), port, move || {
            let mut command = Command::new(installed("seaweedfs").join("bin/weed"));
            command.args(["server", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-filer", "-s3", "-s3.iam=false"]);
            // The tests need neither telemetry nor the port for Iceberg.
            command.args(["-master.telemetry=false", "-s3.port.iceberg=0"]);
            command.args(["-master.volumeSizeLimitMB=64", "-volume.max=20"]);
            command.args(&ports).arg(format!("-s3.port={port}"));
            command.arg(format!("-dir={}", data.display())).arg(format!("-s3.config={}", config.display()));
            command
        })
        .await;
        Self { process, _folder: folder }
    }
}
