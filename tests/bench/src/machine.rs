//! Describes the machine and conditions of a measurement.

use std::path::Path;
use std::process::Command;

/// Returns the facts needed to compare results, as a Markdown list.
pub(crate) fn conditions(directory: &Path, broker: &Path) -> String {
    let facts = [
        ("processor", processor()),
        ("memory", memory()),
        ("kernel", first_line("/proc/sys/kernel/osrelease")),
        ("file system", file_system(directory)),
        ("broker", format!("`{}` build, in a checkout of commit {}", profile_of(broker), commit())),
        ("load average before the run", first_line("/proc/loadavg")),
    ];

    facts.map(|(name, value)| format!("- {name}: {value}\n")).concat()
}

fn processor() -> String {
    let text = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let count = text.lines().filter(|line| line.starts_with("processor")).count();
    let model = text.lines().find(|line| line.starts_with("model name")).and_then(|line| line.split_once(':'));
    format!("{count} × {}", model.map_or("unknown", |(_, name)| name.trim()))
}

fn memory() -> String {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kibibytes: Option<u64> = total.and_then(|total| total.split_whitespace().next()?.parse().ok());
    kibibytes.map_or_else(unknown, |kibibytes| format!("{} MiB", kibibytes / 1024))
}

/// Returns the type and mount options of the file system that contains `directory`.
fn file_system(directory: &Path) -> String {
    let directory = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
    let mounts = std::fs::read_to_string("/proc/mounts").unwrap_or_default();
    let mounted = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let at = fields.next()?;
        directory
            .starts_with(at)
            .then(|| (at.len(), format!("{} ({})", fields.next().unwrap_or("?"), fields.next().unwrap_or("?"))))
    });
    mounted.max_by_key(|(length, _)| *length).map_or_else(unknown, |(_, text)| text)
}

fn commit() -> String {
    let output = Command::new("git").args(["-C", env!("CARGO_MANIFEST_DIR"), "rev-parse", "--short", "HEAD"]).output();
    let output = output.ok().filter(|output| output.status.success());
    output.map_or_else(unknown, |output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Returns the name of the program's directory, which Cargo names after the profile.
fn profile_of(broker: &Path) -> String {
    broker.parent().and_then(Path::file_name).map_or_else(unknown, |name| name.display().to_string())
}

fn first_line(path: &str) -> String {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    text.lines().next().map_or_else(unknown, ToOwned::to_owned)
}

fn unknown() -> String {
    "unknown".to_owned()
}
