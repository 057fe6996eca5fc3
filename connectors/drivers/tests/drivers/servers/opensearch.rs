//! OpenSearch, which implements Elasticsearch's API.

use tempfile::TempDir;

use super::{Process, folder, free_port, installed, java};

/// An OpenSearch node, without authentication or TLS.
pub struct OpenSearch {
    /// The server process.
    pub process: Process,
    _folder: TempDir,
}

impl OpenSearch {
    /// Starts a server.
    pub async fn start() -> Self {
        let folder = folder();
        let port = free_port();
        let home = installed("opensearch");
        let data = folder.path().to_owned();
        let process = Process::start(folder.path(), port, move || {
            let mut command = java("384m");
            command.arg("-Xms256m");
            command.arg(format!("-Dlog4j2.configurationFile={}", home.join("log4j2.properties").display()));
            command.arg("-cp").arg(format!("{0}/classes:{0}/lib/*", home.display()));
            command.arg("OpenSearch").arg(data.join("data")).arg(port.to_string()).current_dir(&data);
            command
        })
        .await;
        Self { process, _folder: folder }
    }
}
