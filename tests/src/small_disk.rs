//! A small disk that a test can safely fill up: a tmpfs, or a loop device with a real file system, in a private mount
//! namespace.
//!
//! A helper process holds the namespace and exits with the test, which removes the disk. Other processes reach the disk
//! through the helper's `/proc/PID/root`, so a server on it can be killed and restarted. Requires `unshare`, `mount`,
//! and either root or permission to create user namespaces. A loop device requires root.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, ensure};
use tempfile::TempDir;

use crate::sdk::{skip_for_lack_of, skips_without};

const MIB: u64 = 1 << 20;
const BLOCK_BYTES: u64 = 4096;
/// The file that takes the free space.
const FILLER: &str = "filler";
/// The size of a loop device. XFS needs 300 MiB.
const DEVICE_BYTES: u64 = 320 * MIB;
/// Mounts a tmpfs of `$1` bytes at `$0`.
const MOUNT_TMPFS: &str = r#"mount -t tmpfs -o "size=$1,nr_inodes=4096" tmpfs "$0""#;

/// A file system on which a disk can be filled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystem {
    /// tmpfs.
    Tmpfs,
    /// ext4.
    Ext4,
    /// XFS.
    Xfs,
    /// btrfs.
    Btrfs,
}

/// Turns each `async fn(SmallDisk)` into a module with one test for each file system, on a disk that 64 MiB fill.
/// Brackets after a name choose the file systems.
#[macro_export]
macro_rules! test_on_file_systems {
    ($test:ident) => {
        $crate::test_on_file_systems!($test [tmpfs: Tmpfs, ext4: Ext4, xfs: Xfs, btrfs: Btrfs]);
    };
    ($test:ident [$($name:ident: $file_system:ident),+]) => {
        mod $test {
            use $crate::small_disk::{FileSystem, SmallDisk};

            $(
                #[tokio::test]
                #[ignore = "needs to mount a file system: tests/run all"]
                async fn $name() {
                    if let Some(disk) = SmallDisk::with_file_system(FileSystem::$file_system, 64 << 20) {
                        super::$test(disk).await;
                    }
                }
            )+
        }
    };
}

/// A size-limited file system in a private mount namespace.
#[derive(Debug)]
pub struct SmallDisk {
    holder: Child,
    path: PathBuf,
    // Must be dropped after the holder.
    _mount_point: TempDir,
}

impl SmallDisk {
    /// Creates a tmpfs of the given size.
    ///
    /// # Errors
    ///
    /// Fails if this machine or user cannot mount one.
    pub fn new(bytes: u64) -> anyhow::Result<Self> {
        let as_root = Self::mount(MOUNT_TMPFS, bytes, &["--mount"]);
        as_root.or_else(|_| Self::mount(MOUNT_TMPFS, bytes, &["--user", "--map-root-user", "--mount"]))
    }

    /// Creates a disk that a server fills with about `bytes`. Returns `None`, and lists the test as skipped, if this
    /// machine lacks the file system or its tools.
    ///
    /// # Panics
    ///
    /// Panics if the disk cannot be mounted for another reason.
    #[must_use]
    pub fn with_file_system(file_system: FileSystem, bytes: u64) -> Option<Self> {
        let (name, options) = match file_system {
            FileSystem::Tmpfs => return Some(Self::new(bytes).expect("to mount a tmpfs")),
            FileSystem::Ext4 => ("ext4", "-b 4096 -m 0 -N 4096"),
            FileSystem::Xfs => ("xfs", ""),
            FileSystem::Btrfs => ("btrfs", ""),
        };
        if skips_without(&format!("mkfs.{name}")) {
            return None;
        }

        // The image lies in the directory that the mount then hides.
        let script = format!(
            r#"truncate -s "$1" "$0/image" && mkfs.{name} -q {options} "$0/image" >&2 && mount -o loop "$0/image" "$0""#
        );
        let disk = Self::mount(&script, DEVICE_BYTES, &["--mount"]);

        // The attempt has loaded the kernel's module, if there is one.
        let known = std::fs::read_to_string("/proc/filesystems").unwrap_or_default();
        if !known.split_whitespace().any(|word| word == name) {
            skip_for_lack_of(&format!("a kernel with {name}"));
            return None;
        }

        // The server keeps a twentieth of this larger disk free.
        let disk = disk.expect("to mount a loop device");
        disk.fill("ballast", bytes + DEVICE_BYTES / 20).expect("to reduce the free space");
        Some(disk)
    }

    /// Runs `script`, which gets the mount point and the size.
    fn mount(script: &str, bytes: u64, namespaces: &[&str]) -> anyhow::Result<Self> {
        // The holder's input closes at the end of the test.
        let script = format!("{script} && echo mounted && exec cat");
        let mount_point = TempDir::new()?;
        let mut command = Command::new("unshare");
        command.args(namespaces).args(["sh", "-c", &script]).arg(mount_point.path()).arg(bytes.to_string());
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
        self.fill(FILLER, bytes)?;

        if bytes == 0 {
            // Some file systems hold back space that only a write finds. This ends with an error.
            let output = format!("of={}", self.path.join(FILLER).display());
            Command::new("dd").args(["if=/dev/zero", "bs=4k", "oflag=append", "conv=notrunc", &output]).output()?;
        }
        Ok(())
    }

    /// Extends the file `name` until only `bytes` are free, or the file system takes no more.
    fn fill(&self, name: &str, bytes: u64) -> anyhow::Result<()> {
        let path = self.path.join(name);
        // btrfs counts preallocated space only after its next commit.
        Command::new("sync").arg("--file-system").arg(&self.path).output()?;
        let mut max_step = self.free_bytes()?;

        // A running server may allocate a file between measuring and filling, and so may the file system.
        loop {
            let step = self.free_bytes()?.saturating_sub(bytes).min(max_step);
            if step < BLOCK_BYTES {
                return Ok(());
            }

            let offset = std::fs::metadata(&path).map_or(0, |file| file.len());
            let range = ["--offset", &offset.to_string(), "--length", &step.to_string()];
            if !Command::new("fallocate").args(range).arg(&path).output()?.status.success() {
                max_step = step / 2;
            }
        }
    }

    fn free_bytes(&self) -> anyhow::Result<u64> {
        self.count_bytes("%a %S")
    }

    /// Returns the size of the file system.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn total_bytes(&self) -> anyhow::Result<u64> {
        self.count_bytes("%b %S")
    }

    /// Multiplies the number of blocks and the block size that `stat` prints in this format.
    fn count_bytes(&self, format: &str) -> anyhow::Result<u64> {
        let output = Command::new("stat").args(["--file-system", "--format", format]).arg(&self.path).output()?;
        let numbers = String::from_utf8(output.stdout)?;
        let (blocks, size) = numbers.trim().split_once(' ').context("`stat` did not report the blocks")?;

        Ok(blocks.parse::<u64>()? * size.parse::<u64>()?)
    }

    /// Removes the filler file.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn remove_filler(&self) -> anyhow::Result<()> {
        Ok(std::fs::remove_file(self.path.join(FILLER))?)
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
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        self.holder.kill().ok();
        self.holder.wait().ok();
    }
}
