//! MariaDB, or MySQL itself.

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::certificates::Certificates;
use super::{Process, debian, folder, free_port, installed, run, unprivileged, uses_current_release};

const SOCKET: &str = "socket";

/// A server that requires a password and offers TLS on the same port.
pub struct Mysql {
    /// The server process.
    pub process: Process,
    /// The server's TLS certificates.
    pub certificates: Certificates,
    folder: TempDir,
}

impl Mysql {
    /// The password of `tester`.
    pub const PASSWORD: &str = "mysql-password";

    /// Starts a server with a database named `store`.
    pub async fn start() -> Self {
        let folder = folder();
        let port = free_port();
        let certificates = Certificates::new(folder.path());
        let socket = folder.path().join(SOCKET);
        let common = initialize(folder.path());
        let init_file = folder.path().join("first.sql");
        let password = Self::PASSWORD;
        let sql = format!(
            "create database if not exists store;\n\
             create user if not exists tester@'%' identified by '{password}';\ngrant all on *.* to tester@'%' with grant option;\n"
        );
        std::fs::write(&init_file, sql).expect("the folder is writable");
        let certificate = certificates.certificate.clone();
        let key = certificates.key.clone();
        let ca = certificates.ca_file.clone();
        let process = Process::start(folder.path(), port, move || {
            let mut command = server();
            command.args(&common).args(["--bind-address=127.0.0.1", "--innodb-buffer-pool-size=32M"]);
            command.arg(format!("--port={port}")).arg(format!("--socket={}", socket.display()));
            command.arg(format!("--init-file={}", init_file.display()));
            command.arg(format!("--ssl-cert={}", certificate.display())).arg(format!("--ssl-key={}", key.display()));
            command.arg(format!("--ssl-ca={}", ca.display()));
            command
        })
        .await;
        Self { process, certificates, folder }
    }

    /// Returns the path of the server's Unix socket.
    pub fn socket(&self) -> PathBuf {
        self.folder.path().join(SOCKET)
    }

    /// Returns the connection string for the given port.
    pub fn address(port: u16) -> String {
        format!("tester:{}@(127.0.0.1:{port})/store", Self::PASSWORD)
    }
}

fn server() -> Command {
    if uses_current_release() {
        return unprivileged(&installed("mysql").join("bin/mysqld"));
    }
    debian("mariadb", "usr/sbin/mariadbd")
}

/// Creates the data directory in a folder, and returns the first arguments for the server.
fn initialize(folder: &Path) -> Vec<String> {
    let mut common = vec!["--no-defaults".to_owned(), format!("--datadir={}/data", folder.display())];
    // A starting server deletes the temporary tables that it finds, also those of another.
    common.push(format!("--tmpdir={}", folder.display()));
    if uses_current_release() {
        common.push(format!("--basedir={}", installed("mysql").display()));
        common.extend(["--loose-mysqlx=OFF", "--performance-schema=OFF", "--skip-log-bin"].map(str::to_owned));
        run(server().args(&common).arg("--initialize-insecure"));
        return common;
    }
    let home = installed("mariadb").join("usr");
    common.extend([
        format!("--basedir={}", home.display()),
        format!("--lc-messages-dir={}", home.join("share/mysql").display()),
        format!("--plugin-dir={}", home.join("lib/mysql/plugin").display()),
    ]);
    run(debian("mariadb", "usr/bin/mariadb-install-db")
        .args(&common)
        .args(["--auth-root-authentication-method=normal", "--skip-test-db"])
        .env("PATH", format!("{0}/bin:{0}/sbin:/usr/bin:/bin", home.display())));
    common
}
