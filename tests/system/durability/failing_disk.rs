//! Guarantee: when an fsync fails, the node acknowledges nothing further and exits with an error. Everything that it
//! acknowledged before is intact once the disk has recovered.
//!
//! The disk is a loop device on a sparse file that cannot grow to its nominal size, so it accepts writes and then fails
//! to persist them. Only root can create one. `tests/run` runs this test where that is possible and otherwise lists it
//! as skipped.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;

use kubemq_tests::client::{bodies, message};
use kubemq_tests::process::Options;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, connected_with};
use tempfile::TempDir;

/// The exit code for a failure of the node's state or disk.
const FATAL_EXIT_CODE: i32 = 70;

/// A disk that accepts writes but fails to persist them once its backing store is full.
struct FailingDisk(TempDir);

impl FailingDisk {
    fn new() -> Self {
        let disk = Self(tempfile::tempdir().expect("a temporary directory"));
        std::fs::create_dir(disk.memory()).expect("a directory");
        std::fs::create_dir(disk.mounted()).expect("a directory");
        run("mount", ["-t", "tmpfs", "-o", "size=24m", "kubemq-test"], [disk.memory()]);
        run("truncate", ["-s", "1G"], [disk.file()]);
        run("mkfs.ext4", ["-q"], [disk.file()]);
        run("mount", ["-o", "loop"], [disk.file(), disk.mounted()]);
        disk
    }

    /// Lets the backing file grow, and discards the writes that it did not persist.
    fn heal(&self) {
        self.unmount();
        run("mount", ["-o", "remount,size=1G"], [self.memory()]);
        // The journal was aborted, so the file system may mount read-only at first. Mounting it repairs it.
        for _ in 0..10 {
            run("mount", ["-o", "loop"], [self.file(), self.mounted()]);
            if std::fs::write(self.mounted().join("well"), "").is_ok() {
                return;
            }
            self.unmount();
        }
        panic!("the disk is still read-only");
    }

    /// A mount namespace that another test has created meanwhile has a copy of the mount, which would keep the failed
    /// file system alive. Removing the mount point unmounts those copies too.
    fn unmount(&self) {
        run("umount", [], [self.mounted()]);
        std::fs::remove_dir(self.mounted()).expect("to remove the mount point");
        std::fs::create_dir(self.mounted()).expect("a directory");
    }

    fn memory(&self) -> PathBuf {
        self.0.path().join("memory")
    }

    fn file(&self) -> PathBuf {
        self.memory().join("disk")
    }

    fn mounted(&self) -> PathBuf {
        self.0.path().join("mounted")
    }
}

impl Drop for FailingDisk {
    fn drop(&mut self) {
        for dir in [self.mounted(), self.memory()] {
            // The directory is not mounted if the test failed early.
            Command::new("umount").arg("--lazy").arg(dir).status().ok();
        }
    }
}

fn run<const N: usize>(program: &str, arguments: [&str; N], paths: impl IntoIterator<Item = impl AsRef<OsStr>>) {
    let status = Command::new(program).args(arguments).args(paths).status();
    assert!(status.as_ref().is_ok_and(std::process::ExitStatus::success), "{program}: {status:?}");
}

fn body(number: usize) -> String {
    format!("{number} {}", "x".repeat(65_536))
}

#[tokio::test]
#[ignore = "needs root and loop devices"]
async fn failed_fsync_stops_the_node_and_loses_nothing_acknowledged() {
    let disk = FailingDisk::new();
    let data = Some(disk.mounted().join("data"));
    let options = Options { data, errors_expected: true, ..Options::of(&["store.segmentSize=1MiB"]) };
    let (mut server, client) = connected_with(options).await;
    let mut acknowledged = 0;
    while let Ok(response) = client.api.clone().send_queue_message(message("q", body(acknowledged))).await
        && !response.get_ref().is_error
    {
        acknowledged += 1;
    }
    let status = server.wait_exit(WAIT_TIMEOUT).await;
    assert_eq!(status.code(), Some(FATAL_EXIT_CODE), "{}", server.log());
    assert!(server.log().contains("no more writes are acknowledged"), "{}", server.log());
    assert!(acknowledged > 100, "{acknowledged}");

    disk.heal();
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    for number in 0..acknowledged {
        let taken = client.receive("q", 1, 5).await;
        assert_eq!(bodies(&taken.messages), [body(number)], "{number} of {acknowledged}: {}", server.log());
    }
}
