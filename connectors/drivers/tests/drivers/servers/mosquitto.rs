//! Mosquitto, an MQTT broker.

use std::path::Path;

use tempfile::TempDir;

use super::certificates::Certificates;
use super::{Process, debian, folder, free_port, grant_access, run};

/// A Mosquitto broker that requires a password.
pub struct Mosquitto {
    /// The server process. Its `port` has no TLS.
    pub process: Process,
    /// The TLS port, which requires a client certificate from the server's CA.
    pub tls_port: u16,
    /// The server's TLS certificates.
    pub certificates: Certificates,
    folder: TempDir,
}

impl Mosquitto {
    /// The password of `tester`.
    pub const PASSWORD: &str = "mqtt-password";

    /// Starts a server.
    pub async fn start() -> Self {
        let folder = folder();
        let port = free_port();
        let tls_port = free_port();
        let certificates = Certificates::new(folder.path());
        let passwords = folder.path().join("passwords");
        run(debian("mosquitto", "usr/bin/mosquitto_passwd")
            .args(["-b", "-c"])
            .arg(&passwords)
            .args(["tester", Self::PASSWORD]));
        grant_access(&passwords);
        Self::write_rights(folder.path(), "readwrite");
        let config = format!(
            "acl_file {0}/rights\n\
             allow_anonymous false\npassword_file {0}/passwords\npersistence true\npersistence_location {0}/\n\
             autosave_interval 1\nautosave_on_changes true\nlistener {port} 127.0.0.1\nlistener {tls_port} 127.0.0.1\n\
             cafile {0}/ca.pem\ncertfile {0}/certificate.pem\nkeyfile {0}/key.pem\nrequire_certificate true\n",
            folder.path().display()
        );
        let file = folder.path().join("config");
        std::fs::write(&file, config).expect("the folder is writable");
        let process = Process::start(folder.path(), port, move || {
            let mut command = debian("mosquitto", "usr/sbin/mosquitto");
            command.arg("-c").arg(&file);
            command
        })
        .await;
        Self { process, tls_port, certificates, folder }
    }

    /// Takes from `tester` the right to publish, or gives it back.
    pub async fn set_read_only(&self, is_read_only: bool) {
        Self::write_rights(self.folder.path(), if is_read_only { "read" } else { "readwrite" });

        // It listens before it handles signals.
        self.process.wait_for_log(" running").await;
        self.process.reload("Reloading config").await;
    }

    fn write_rights(folder: &Path, rights: &str) {
        let file = folder.join("rights");
        std::fs::write(&file, format!("user tester\ntopic {rights} #\n")).expect("the folder is writable");
        grant_access(&file);
    }
}
