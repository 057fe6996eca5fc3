//! PgBouncer.

use tempfile::TempDir;

use super::postgres::Postgres;
use super::{Process, debian, folder, free_port};

/// A pooler in transaction mode, whose clients all share one server session.
pub struct PgBouncer {
    /// The pooler's process.
    pub process: Process,
    _folder: TempDir,
}

impl PgBouncer {
    /// Starts a pooler in front of a server, with further lines of settings.
    pub async fn start(server: &Postgres, settings: &str) -> Self {
        let folder = folder();
        let port = free_port();
        let users = folder.path().join("users");
        let file = folder.path().join("pgbouncer.ini");
        std::fs::write(&users, format!("\"postgres\" \"{}\"\n", Postgres::PASSWORD)).expect("the folder is writable");
        let text = format!(
            "[databases]\npostgres = host=127.0.0.1 port={}\n\
             [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = trust\n\
             auth_file = {}\npool_mode = transaction\ndefault_pool_size = 1\n{settings}\n",
            server.process.port,
            users.display()
        );
        std::fs::write(&file, text).expect("the folder is writable");
        let process = Process::start(folder.path(), port, move || {
            let mut command = debian("pgbouncer", "usr/sbin/pgbouncer");
            command.arg(&file);
            command
        })
        .await;
        Self { process, _folder: folder }
    }
}
