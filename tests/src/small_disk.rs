//! A small disk that a test can safely fill up: a tmpfs in a private mount namespace.
//!
//! A helper process holds the namespace and exits with the test, which removes the disk. Other processes reach the disk
//! through the helper's `/proc/PID/root`, so a server on it can be killed and restarted. Requires `unshare`, `mount`,
//! and either root or permission to create user namespaces.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, ensure};
use tempfile::TempDir;

/// Mounts the file system, prints `mounted`, and waits until its input closes at the end of the test.
const MOUNT_SCRIPT: &str = r#"mount -t tmpfs -o "size=$1,nr_inodes=4096" tmpfs "$0" && echo mounted && exec cat"#;

/// A size-limited file system in a private mount namespace.
#[derive(Debug)]
pub struct SmallDisk {
    holder: Child,
    path: PathBuf,
    // Must be dropped after the holder.
    _mount_point: TempDir,
}

impl SmallDisk {
    /// Creates a disk of the given size.
    ///
    /// # Errors
    ///
    /// Fails if this machine or user cannot mount one.
    pub fn new(bytes: u64) -> anyhow::Result<Self> {
        let as_root = Self::mount(bytes, &["--mount"]);
        as_root.or_else(|_| Self::mount(bytes, &["--user", "--map-root-user", "--mount"]))
    }

    fn mount(bytes: u64, namespaces: &[&str]) -> anyhow::Result<Self> {
        let mount_point = TempDir::new()?;
        let mut command = Command::new("unshare");
        command.args(namespaces).args(["sh", "-c", MOUNT_SCRIPT]).arg(mount_point.path()).arg(bytes.to_string());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut holder = command.spawn().context("could not run `unshare`")?;
        let mut confirmation = [0; 7];
        let mounted = holder.stdout.as_mut().is_some_and(|output| output.read_exact(&mut confirmation).is_ok());
        let inside = mount_point.path().strip_prefix("/").unwrap_or(mount_point.path());
        let path = Path::new("/proc").join(holder.id().to_string()).join("root").join(inside);
        let disk = Self { holder, path, _mount_point: mount_point };
        ensure!(mounted, "this user may not mount a file system in a private namespace");
        Ok(disk)
    }

    /// Returns its root directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Fills the disk with an unrelated file until only `bytes` are free. [`Self::remove_filler`] frees the space
    /// again.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn leave_free(&self, bytes: u64) -> anyhow::Result<()> {
        // A running server may allocate a file between measuring and filling.
        for _ in 0..5 {
            if self.try_leave_free(bytes)? {
                return Ok(());
            }
            // A failed `fallocate` keeps the blocks that it got.
            self.remove_filler()?;
        }
        anyhow::bail!("the disk could not be filled")
    }

    fn try_leave_free(&self, bytes: u64) -> anyhow::Result<bool> {
        let free = Command::new("stat").args(["--file-system", "--format", "%a %S"]).arg(&self.path).output()?;
        let numbers = String::from_utf8(free.stdout)?;
        let (blocks, size) = numbers.trim().split_once(' ').context("`stat` did not report the free blocks")?;
        let taken = (blocks.parse::<u64>()? * size.parse::<u64>()?).saturating_sub(bytes);
        let filled =
            Command::new("fallocate").arg("--length").arg(taken.to_string()).arg(self.filler_path()).status()?;
        Ok(filled.success())
    }

    /// Removes the filler file.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn remove_filler(&self) -> anyhow::Result<()> {
        Ok(std::fs::remove_file(self.filler_path())?)
    }

    /// Uses up the inodes with empty files, until the returned directory is dropped.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn use_up_inodes(&self) -> anyhow::Result<TempDir> {
        let dir = TempDir::new_in(&self.path)?;
        let error = (0..u16::MAX).find_map(|number| std::fs::write(dir.path().join(number.to_string()), "").err());

        ensure!(error.is_some_and(|error| error.kind() == std::io::ErrorKind::StorageFull), "inodes are left");
        Ok(dir)
    }

    fn filler_path(&self) -> PathBuf {
        self.path.join("filler")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        self.holder.kill().ok();
        self.holder.wait().ok();
    }
}
