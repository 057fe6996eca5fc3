//! Runs servers as processes: started in a new directory, ready when their port accepts connections, and killed when
//! dropped.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use tempfile::TempDir;

/// Timeout for a server to start.
const START: Duration = Duration::from_secs(90);

/// A running server and its helper processes.
pub(crate) struct Server {
    children: Vec<Child>,
    port: u16,
    /// Removed after the server has stopped.
    directory: TempDir,
}

impl Server {
    /// Creates a new directory under `parent` and picks a free port for a server.
    pub(crate) fn prepare(parent: &Path) -> anyhow::Result<Self> {
        let parent = parent.canonicalize().context("the data directory does not exist")?;
        let directory = TempDir::new_in(parent).context("could not create a data directory")?;
        Ok(Self { children: Vec::new(), port: free_port()?, directory })
    }

    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns the id of the process to measure, which is the one started last.
    pub(crate) fn id(&self) -> u32 {
        self.children.last().map_or(0, Child::id)
    }

    /// Writes a file into the server's directory and returns its path.
    pub(crate) fn file(&self, name: &str, text: &str) -> anyhow::Result<std::path::PathBuf> {
        let path = self.directory().join(name);
        std::fs::write(&path, text).with_context(|| format!("could not write {}", path.display()))?;
        Ok(path)
    }

    /// Starts `command` in the server's directory, with its output going to a file there.
    pub(crate) fn spawn(&mut self, command: &mut Command) -> anyhow::Result<()> {
        let output = std::fs::File::create(self.directory().join("output"))?;
        command.current_dir(self.directory()).stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        let name = command.get_program().display().to_string();
        self.children.push(command.spawn().with_context(|| format!("could not start {name}"))?);
        Ok(())
    }

    /// Sends a signal, such as `STOP`, to the process that was started last.
    pub(crate) fn signal(&self, name: &str) -> anyhow::Result<()> {
        let child = self.children.last().context("the server was not started")?;
        let status = Command::new("kill").args(["-s", name, &child.id().to_string()]).status();
        anyhow::ensure!(status.context("could not start kill")?.success(), "the server has exited");
        Ok(())
    }

    /// Waits until the port accepts connections.
    pub(crate) fn wait(&mut self) -> anyhow::Result<()> {
        let begin = Instant::now();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, self.port));
        while TcpStream::connect(address).is_err() {
            let ended = self.children.iter_mut().any(|child| !matches!(child.try_wait(), Ok(None)));
            if ended || begin.elapsed() > START {
                let output = std::fs::read_to_string(self.directory().join("output")).unwrap_or_default();
                let last: Vec<&str> = output.lines().rev().take(5).collect();
                bail!("the server did not start: {}", last.into_iter().rev().collect::<Vec<_>>().join(" / "));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        for child in self.children.iter_mut().rev() {
            // The process may have exited already.
            child.kill().ok();
            child.wait().ok();
        }
    }
}

/// Returns a port that is currently free.
pub(crate) fn free_port() -> anyhow::Result<u16> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("no port is free")?;
    Ok(listener.local_addr()?.port())
}
