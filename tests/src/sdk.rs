//! Locates and installs the SDK test runners.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use crate::wait::now;

/// Timeout for an install. It allows for downloading and building everything from scratch on a busy machine.
const INSTALL_TIMEOUT_SECONDS: &str = "1800";

/// Returns the directory of the runners.
#[must_use]
pub fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("sdk")
}

/// Returns the directory for installed runners and their results, inside the build directory.
///
/// # Panics
///
/// Panics if the test binary is not in the build directory.
#[must_use]
pub fn work_directory() -> PathBuf {
    let here = std::env::current_exe().expect("the path of this test");
    here.ancestors().nth(3).expect("the build directory").join("sdk")
}

/// Returns whether `program` is on the `PATH`.
fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(program).is_file())
}

/// Returns whether `program` is missing, so that the calling test must leave out what needs it. `tests/run` then lists
/// the test as skipped.
///
/// # Panics
///
/// Panics if it is missing and the test was not started by `tests/run`, because nothing would report the skip.
#[must_use]
pub fn skips_without(program: &str) -> bool {
    if is_installed(program) {
        return false;
    }

    skip_for_lack_of(program);
    true
}

#[expect(clippy::disallowed_types, reason = "the harness runs outside the broker")]
pub(crate) fn skip_for_lack_of(program: &str) {
    let Some(list) = std::env::var_os("KUBEMQ_SKIPPED_TESTS") else { panic!("this test needs {program}: install it") };
    let line = format!("{} skipped: needs {program}\n", std::thread::current().name().unwrap_or("a test"));
    let mut list =
        std::fs::File::options().create(true).append(true).open(list).expect("to open the list of skipped tests");
    list.write_all(line.as_bytes()).expect("to record the skipped test");
}

/// Installs a runner and returns its directory.
///
/// # Panics
///
/// Panics when it cannot be installed.
pub fn install(runner: &str) -> PathBuf {
    // Several tests install the same runners.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _guard = ONE_AT_A_TIME.lock();
    let install_directory = work_directory().join(runner);
    std::fs::create_dir_all(&install_directory).expect("to create the runner's directory");
    let started = now();
    let script = directory().join(runner).join("install");
    let status = Command::new("timeout").arg(INSTALL_TIMEOUT_SECONDS).arg(script).arg(&install_directory).status();
    let status = status.unwrap_or_else(|error| panic!("could not install {runner}: {error}"));
    assert!(status.success(), "the runner {runner} could not be installed");
    #[expect(clippy::print_stderr, reason = "reports progress, because an install can take minutes")]
    {
        eprintln!("{runner}: installed in {:.0} s", now().since(started).as_secs_f64());
    }
    install_directory
}
