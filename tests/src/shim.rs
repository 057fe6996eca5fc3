//! `LD_PRELOAD` shims that let a test shift the wall clock, slow down or stop the disk, or break one link.

use std::collections::BTreeMap;
use std::process::Command;

use tempfile::TempDir;

/// C code that reads the number that the test has set.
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

const HUNG_DISK: &str = r#"
static int flush(const char *name, int file) {
  while (number()) usleep(10000);
  int (*real)(int) = dlsym(RTLD_NEXT, name);
  return real(file);
}
int fsync(int file) { return flush("fsync", file); }
int fdatasync(int file) { return flush("fdatasync", file); }
"#;

/// Fails the flushes of the threads whose names contain `THREAD`.
const FAILING_FLUSH: &str = r#"
#include <errno.h>
#include <string.h>
#include <sys/prctl.h>

int fdatasync(int file) {
  int (*real)(int) = dlsym(RTLD_NEXT, "fdatasync");
  char name[17] = "";
  prctl(PR_GET_NAME, name);
  if (!number() || !strstr(name, "THREAD")) return real(file);
  errno = ERROR_CODE;
  return -1;
}
"#;

/// The server reads with a direct system call, which only a seccomp filter can intercept.
const HUNG_READS: &str = r#"
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <ucontext.h>

static void on_read(int signal, siginfo_t *info, void *context) {
  mcontext_t *cpu = &((ucontext_t *)context)->uc_mcontext;
#ifdef __x86_64__
  long arguments[] = {cpu->gregs[REG_RDI], cpu->gregs[REG_RSI], cpu->gregs[REG_RDX], cpu->gregs[REG_R10]};
  long *result = (long *)&cpu->gregs[REG_RAX];
#else
  long *arguments = (long *)cpu->regs;
  long *result = arguments;
#endif
  while (number()) usleep(10000);

  struct iovec buffer = {(void *)arguments[1], arguments[2]};
  long bytes = preadv(arguments[0], &buffer, 1, arguments[3]);
  *result = bytes < 0 ? -errno : bytes;
}

__attribute__((constructor)) static void intercept_reads(void) {
  struct sigaction action = {.sa_sigaction = on_read, .sa_flags = SA_SIGINFO};
  sigaction(SIGSYS, &action, NULL);

  struct sock_filter steps[] = {
    BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0),
    BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_pread64, 0, 1),
    BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_TRAP),
    BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
  };
  struct sock_fprog filter = {4, steps};
  if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter)) abort();
}
"#;

const UNREACHABLE_PORT: &str = r#"
#include <errno.h>
#include <netinet/in.h>

static int is_unreachable(const struct sockaddr_in *peer) {
  if (peer->sin_family != AF_INET || ntohs(peer->sin_port) != number()) return 0;
  errno = EHOSTUNREACH;
  return 1;
}

int connect(int socket, const struct sockaddr *peer, socklen_t length) {
  int (*real)(int, const struct sockaddr *, socklen_t) = dlsym(RTLD_NEXT, "connect");
  return is_unreachable((const struct sockaddr_in *)peer) ? -1 : real(socket, peer, length);
}

ssize_t recv(int socket, void *buffer, size_t bytes, int flags) {
  ssize_t (*real)(int, void *, size_t, int) = dlsym(RTLD_NEXT, "recv");
  struct sockaddr_in peer = {0};
  socklen_t length = sizeof peer;
  getpeername(socket, (struct sockaddr *)&peer, &length);
  return is_unreachable(&peer) ? -1 : real(socket, buffer, bytes, flags);
}
"#;

/// Returns a shim that offsets the wall clock by `seconds`. Use [`Shim::set`] to change the offset.
#[must_use]
pub fn wall_clock(seconds: i64) -> Shim {
    Shim::build(WALL_CLOCK, seconds)
}

/// Returns a shim that delays each `fdatasync` by the number of milliseconds given to [`Shim::set`], initially zero.
#[must_use]
pub fn slow_disk() -> Shim {
    Shim::build(SLOW_DISK, 0)
}

/// Returns a shim under which no flush returns while the number given to [`Shim::set`] is not zero.
#[must_use]
pub fn hung_disk() -> Shim {
    Shim::build(HUNG_DISK, 0)
}

/// Returns a shim under which the flushes of the named thread fail while the number given to [`Shim::set`] is not zero.
/// `error` is a name such as `EIO`.
#[must_use]
pub fn failing_flush(thread: &str, error: &str) -> Shim {
    Shim::build(&FAILING_FLUSH.replace("THREAD", thread).replace("ERROR_CODE", error), 0)
}

/// Returns a shim under which no read of a stored file returns while the number given to [`Shim::set`] is not zero.
#[must_use]
pub fn hung_reads() -> Shim {
    Shim::build(HUNG_READS, 0)
}

/// Returns a shim that breaks the server's connections to the port given to [`Shim::set`].
#[must_use]
pub fn unreachable_port() -> Shim {
    Shim::build(UNREACHABLE_PORT, 0)
}

/// A library to preload into the server, and the number that controls it.
pub struct Shim(TempDir);

impl Shim {
    /// Panics without a C compiler, which building these tests requires anyway.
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

    /// Changes the number. A running server sees the change too.
    ///
    /// # Panics
    ///
    /// Panics on an I/O error.
    pub fn set(&self, number: i64) {
        // Replace the file atomically, so that a reader sees either the old or the new number.
        let next = self.0.path().join("next");
        std::fs::write(&next, number.to_string()).expect("to write the number");
        std::fs::rename(next, self.0.path().join("number")).expect("to replace the number");
    }

    /// Returns the environment variables that preload this library.
    #[must_use]
    pub fn environment(&self) -> BTreeMap<String, String> {
        let path = |name| self.0.path().join(name).to_string_lossy().into_owned();
        [("LD_PRELOAD", "shim.so"), ("SHIM_NUMBER", "number")].map(|(name, file)| (name.to_owned(), path(file))).into()
    }
}
