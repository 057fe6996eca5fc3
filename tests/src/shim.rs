//! A wall clock and a disk that a test sets: small libraries that stand before functions of the system.

use std::collections::BTreeMap;
use std::process::Command;

use tempfile::TempDir;

/// Reads what the test has set.
const NUMBER: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

static long number(void) {
  char text[32] = "";
  int file = open(getenv("SHIM_NUMBER"), O_RDONLY | O_CLOEXEC);
  if (file < 0) return 0;
  long found = read(file, text, sizeof text - 1) > 0 ? atol(text) : 0;
  close(file);
  return found;
}
"#;

const WALL_CLOCK: &str = r#"
int clock_gettime(clockid_t clock, struct timespec *time) {
  int (*real)(clockid_t, struct timespec *) = dlsym(RTLD_NEXT, "clock_gettime");
  int result = real(clock, time);
  if (clock == CLOCK_REALTIME) time->tv_sec += number();
  return result;
}
"#;

const SLOW_DISK: &str = r#"
int fdatasync(int file) {
  int (*real)(int) = dlsym(RTLD_NEXT, "fdatasync");
  usleep(1000 * number());
  return real(file);
}
"#;

/// Returns a clock that shows another time than the machine's by so many seconds, until it is [set](Shim::set) anew.
#[must_use]
pub fn wall_clock(seconds: i64) -> Shim {
    Shim::build(WALL_CLOCK, seconds)
}

/// Returns a disk whose flushes take as many milliseconds longer as are [set](Shim::set), at first none.
#[must_use]
pub fn slow_disk() -> Shim {
    Shim::build(SLOW_DISK, 0)
}

/// A library for the program to be started with, and the number that it goes by.
pub struct Shim(TempDir);

impl Shim {
    /// Panics where there is no C compiler; what builds these tests needs one.
    fn build(function: &str, number: i64) -> Self {
        let shim = Self(tempfile::tempdir().expect("a temporary directory"));
        let source = shim.0.path().join("shim.c");
        std::fs::write(&source, [NUMBER, function].concat()).expect("to write the source");
        let library = shim.0.path().join("shim.so");
        let built = Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(library).arg(source).arg("-ldl").status();
        assert!(built.expect("to run cc").success(), "cc failed");
        shim.set(number);
        shim
    }

    /// Changes the number, also for a program that runs.
    ///
    /// # Panics
    ///
    /// Panics when the disk fails.
    pub fn set(&self, number: i64) {
        // In one step: whoever reads it sees the old number or the new one.
        let next = self.0.path().join("next");
        std::fs::write(&next, number.to_string()).expect("to write the number");
        std::fs::rename(next, self.0.path().join("number")).expect("to replace the number");
    }

    /// Returns the environment in which a program has this library.
    #[must_use]
    pub fn environment(&self) -> BTreeMap<String, String> {
        let path = |name| self.0.path().join(name).to_string_lossy().into_owned();
        [("LD_PRELOAD", "shim.so"), ("SHIM_NUMBER", "number")].map(|(name, file)| (name.to_owned(), path(file))).into()
    }
}
