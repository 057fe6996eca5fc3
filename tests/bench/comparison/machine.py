"""Commands, and what Linux reports about processes and disks."""

import contextlib
import os
import re
import subprocess
import tempfile
import time
from pathlib import Path

COMMAND_TIMEOUT_SECONDS = 120
QUIET_CHECKS = 20
QUIET_CHECK_SECONDS = 0.1
MAX_QUIET_CORES = 0.25
JOURNAL_IMAGE_MIB = 3072
TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")


class Failure(Exception):
    """A measurement could not be made."""


def run(*command):
    result = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=COMMAND_TIMEOUT_SECONDS)
    if result.returncode != 0:
        raise Failure(f"{command[0]} failed: {result.stderr[-500:].strip()}")
    return result.stdout.strip()


def wait_for(description, condition):
    """Returns the first true result of the condition."""
    deadline = time.monotonic() + COMMAND_TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        if result := condition():
            return result
        time.sleep(0.05)
    raise Failure(f"timed out waiting for {description}")


def cpu_seconds(task):
    """Returns the CPU time of a process or thread, given its directory in /proc."""
    fields = Path(task, "stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICKS_PER_SECOND


def written_bytes(pid):
    """Returns how much a process has written to disks."""
    return int(re.search(r"^write_bytes: (\d+)", Path(f"/proc/{pid}/io").read_text(), re.MULTILINE)[1])


def busy_seconds():
    """Returns the time that all cores have spent working or waiting for a disk."""
    user, nice, system, _idle, waiting = map(int, Path("/proc/stat").read_text().split()[1:6])
    return (user + nice + system + waiting) / TICKS_PER_SECOND


def wait_until_quiet():
    """Lets the work that a run has left behind finish before the next. Returns whether it did."""
    for _ in range(QUIET_CHECKS):
        before = busy_seconds()
        time.sleep(QUIET_CHECK_SECONDS)
        if busy_seconds() - before <= MAX_QUIET_CORES * QUIET_CHECK_SECONDS:
            return True
    return False


def block_device(directory):
    device = os.stat(directory).st_dev
    return Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve()


def flushes(directory):
    """Returns the cache flushes of the directory's disk, or 0 if Linux does not count them."""
    device = block_device(directory)
    disk = device.parent if (device / "partition").exists() else device
    return int((disk / "stat").read_text().split()[15]) if disk.exists() else 0


def has_journal(directory):
    return any(Path("/proc/fs/jbd2").glob(f"{block_device(directory).name}-*"))


def describe(directory):
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    processor = model[1] if model else os.uname().machine
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    file_system = run("findmnt", "--noheadings", "--output", "FSTYPE", "--target", directory)
    if file_system == "ext4" and not has_journal(directory):
        file_system += " without a journal"
    return f"{len(os.sched_getaffinity(0))} × {processor}, {memory:.0f} GiB, {file_system}"


@contextlib.contextmanager
def journaling_directory(parent):
    """Yields `parent` if it is on ext4 with a journal, or else mounts one on a loop device, which needs root."""
    if has_journal(parent):
        yield parent
        return

    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=parent)))
        # With holes in the image, each flush would also allocate blocks in the outer file system.
        image = directory / "image"
        run("dd", "if=/dev/zero", f"of={image}", "bs=1M", f"count={JOURNAL_IMAGE_MIB}", "oflag=direct", "conv=fsync")
        run("mkfs.ext4", "-q", "-j", "-E", "nodiscard,assume_storage_prezeroed=1", image)
        device = run("losetup", "--find", "--show", "--direct-io=on", image)
        stack.callback(run, "losetup", "--detach", device)

        mount = directory / "mount"
        mount.mkdir()
        run("mount", device, mount)
        stack.callback(run, "umount", mount)
        if not has_journal(mount):
            raise Failure("the new file system has no journal")
        yield mount
