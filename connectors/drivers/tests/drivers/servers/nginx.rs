//! nginx.

use tempfile::TempDir;

use super::{Process, debian, folder, free_port};

/// An nginx server.
pub struct Nginx {
    /// The server process.
    pub process: Process,
    _folder: TempDir,
}

impl Nginx {
    /// Starts a server. `http` returns the contents of the `http` block, given the port to listen on.
    pub async fn start(http: impl FnOnce(u16) -> String) -> Self {
        let folder = folder();
        let port = free_port();
        let kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let temporary = kinds.map(|kind| format!("{kind}_temp_path {kind};")).concat();
        // Without a master process, no worker outlives a kill.
        let main = "daemon off; master_process off; pid nginx.pid; events {}";
        let prefix = folder.path().to_owned();
        let file = folder.path().join("nginx.conf");
        std::fs::write(&file, format!("{main} http {{ access_log off; {temporary} {} }}", http(port)))
            .expect("the configuration can be written");
        let process = Process::start(folder.path(), port, move || {
            let mut command = debian("nginx", "usr/sbin/nginx");
            command.args(["-e", "stderr", "-p"]).arg(&prefix).arg("-c").arg(&file);
            command
        })
        .await;
        Self { process, _folder: folder }
    }
}
