//! Guarantee: a server starts on the kinds of directories that containers have: a volume owned by another user and by
//! one of the process's groups, and data that is part of the image.
//!
//! Only root can mount these. `tests/run` runs these tests where that is possible and otherwise lists them as skipped.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use kubemq_tests::client::bodies;
use kubemq_tests::process::Options;
use kubemq_tests::{Client, Server, connected_with};
use tempfile::TempDir;

/// The group of the volume.
const GROUP: u32 = 2000;

/// Returns a script that runs `mounts` in a private mount namespace, then execs the server through the given wrapper
/// command.
fn script(mounts: &str, wrapper: &str) -> Option<String> {
    Some(format!("exec unshare --mount sh -c '{mounts} && exec {wrapper} \"$@\"' sh \"$@\""))
}

/// Returns a directory that every user can access.
fn shared_directory() -> TempDir {
    let directory = tempfile::tempdir().expect("a temporary directory");
    std::fs::set_permissions(directory.path(), PermissionsExt::from_mode(0o755)).expect("to set its permissions");
    directory
}

/// Lists `dir` recursively.
fn list_recursively(dir: &Path) -> Vec<PathBuf> {
    let (mut found, mut dirs) = (Vec::new(), vec![dir.to_owned()]);
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).expect("a directory").flatten() {
            if entry.path().is_dir() {
                dirs.push(entry.path());
            }
            found.push(entry.path());
        }
    }
    found
}

#[tokio::test]
#[ignore = "needs root and loop devices"]
async fn group_volume_works_for_successive_users_and_excludes_others() {
    let directory = shared_directory();
    let (disk, volume) = (directory.path().join("disk"), directory.path().join("volume"));
    std::fs::create_dir(&volume).expect("a directory");
    let made = Command::new("mkfs.ext4").arg("-q").arg(&disk).arg("1G").status();
    assert!(made.as_ref().is_ok_and(std::process::ExitStatus::success), "mkfs.ext4: {made:?}");
    // Set up the volume as Kubernetes does for an `fsGroup`.
    let (disk, dir) = (disk.display(), volume.display());
    let mounts = format!("mount -o loop {disk} {dir} && chown 0:{GROUP} {dir} && chmod 2775 {dir}");
    for (start, user) in [65_534, 65_533].into_iter().enumerate() {
        let user = format!("setpriv --reuid {user} --regid {user} --groups {GROUP}");
        let options = Options { data: Some(volume.clone()), shell: script(&mounts, &user), ..Options::default() };
        let (mut server, client) = connected_with(options).await;
        client.fill("q", [start.to_string()]).await;
        let root = PathBuf::from(format!("/proc/{}/root", server.id()));
        for path in list_recursively(&root.join(volume.strip_prefix("/").expect("an absolute path"))) {
            let metadata = path.metadata().expect("a file");
            let is_ours = !path.ends_with("lost+found");
            let (mode, group) = (metadata.mode(), metadata.gid());
            assert!(!is_ours || (mode & 0o067, group) == (0o060, GROUP), "{mode:o}, group {group}: {}", path.display());
        }
        server.stop().await;
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn corrupt_index_in_an_image_layer_is_rebuilt() {
    let mut server = Server::start().await;
    Client::connect(&server.grpc()).await.fill("q", ["kept"]).await;
    server.stop().await;
    let image = server.data();
    let corrupt_file = image.join("index/conf");
    let mut bytes = std::fs::read(&corrupt_file).expect("the index");
    bytes[20] ^= 0xff;
    std::fs::write(&corrupt_file, bytes).expect("the index");

    let directory = shared_directory();
    let (data, upper) = (directory.path().join("data"), directory.path().join("upper"));
    std::fs::create_dir(&data).expect("a directory");
    std::fs::create_dir(&upper).expect("a directory");
    let (image, dir, upper) = (image.display(), data.display(), upper.display());
    let mounts = format!(
        "mount -t tmpfs tmpfs {upper} && mkdir {upper}/files {upper}/work && mount -t overlay overlay \
         -o redirect_dir=off,lowerdir={image},upperdir={upper}/files,workdir={upper}/work {dir}"
    );
    let server =
        Server::start_with(Options { data: Some(data.clone()), shell: script(&mounts, ""), ..Options::default() })
            .await;
    let client = Client::connect(&server.grpc()).await;
    assert_eq!(bodies(&client.take("q", 1).await), ["kept"]);
}
