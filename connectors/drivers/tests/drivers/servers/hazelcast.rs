//! Hazelcast.

use tempfile::TempDir;

use super::{Process, folder, free_port, installed, java, run};

/// A single member of the cluster `dev`. The map `guarded` needs three members.
pub struct Hazelcast {
    /// The server process.
    pub process: Process,
    _folder: TempDir,
}

impl Hazelcast {
    /// Starts a server.
    pub async fn start() -> Self {
        let folder = folder();
        let port = free_port();
        let data = folder.path().to_owned();
        let file = folder.path().join("hazelcast.yaml");
        // By default it listens on every address, looks for other members and reports to its vendor.
        let settings = format!(
            "hazelcast:\n  \
             network:\n    \
             port: {{port: {port}, auto-increment: false}}\n    \
             join: {{auto-detection: {{enabled: false}}, multicast: {{enabled: false}}}}\n    \
             interfaces: {{enabled: true, interfaces: [127.0.0.1]}}\n  \
             split-brain-protection: {{three: {{enabled: true, minimum-cluster-size: 3}}}}\n  \
             map: {{guarded: {{split-brain-protection-ref: three}}}}\n"
        );
        std::fs::write(&file, settings).expect("the folder is writable");
        let process = Process::start(folder.path(), port, move || {
            let mut command = java("256m");
            command.args(["-Dhazelcast.phone.home.enabled=false", "-Dhazelcast.socket.bind.any=false"]);
            command.arg(format!("-Dhazelcast.config={}", file.display())).args(["-cp", &class_path()]);
            command.arg("com.hazelcast.core.server.HazelcastMemberStarter").current_dir(&data);
            command
        })
        .await;
        Self { process, _folder: folder }
    }

    /// Runs `HazelcastPeer.java`.
    pub fn run_java_client(&self) {
        run(java("128m")
            .args(["-cp", &class_path(), "HazelcastPeer", &self.process.port.to_string()])
            .current_dir("/"));
    }
}

fn class_path() -> String {
    format!("{0}/classes:{0}/lib/*", installed("hazelcast").display())
}
