//! Process metrics from the kernel, under the names that the standard Prometheus clients use.

use kubemq_listener::open_files;
use prometheus::proto::MetricFamily;

use super::families::{counter, gauge};

/// The tick rate of the kernel's CPU time accounting, which is fixed in its user-space ABI.
const TICKS_PER_SECOND: u64 = 100;

/// Returns the metrics, omitting any that the kernel does not provide.
pub(super) fn families() -> Vec<MetricFamily> {
    let mut families = Vec::new();
    if let Ok(status) = std::fs::read_to_string("/proc/self/status") {
        let field = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name))?;
            line.split_whitespace().next()?.parse::<u64>().ok()
        };
        if let Some(kibibytes) = field("VmRSS:") {
            families.push(gauge("process_resident_memory_bytes", "resident memory", &[], kibibytes * 1024));
        }
        if let Some(threads) = field("Threads:") {
            families.push(gauge("process_threads", "threads of the process", &[], threads));
        }
    }
    if let Some(seconds) = std::fs::read_to_string("/proc/self/stat").ok().as_deref().and_then(cpu_seconds) {
        families.push(counter("process_cpu_seconds_total", "CPU time used", &[], seconds));
    }
    if let Some(seconds) = start_time() {
        let help = "start time of the process, in seconds since the Unix epoch";
        families.push(gauge("process_start_time_seconds", help, &[], seconds));
    }
    if let Ok(open) = std::fs::read_dir("/proc/self/fd") {
        families.push(gauge("process_open_fds", "open file descriptors", &[], super::as_u64(open.count())));
    }
    families.push(gauge("process_max_fds", "maximum number of open file descriptors", &[], open_files::limit()));
    families
}

/// Returns the process's start time: the boot time plus an offset in ticks.
fn start_time() -> Option<u64> {
    let line = std::fs::read_to_string("/proc/self/stat").ok()?;
    let boot_time = std::fs::read_to_string("/proc/stat").ok()?;
    let boot_time = boot_time.lines().find_map(|line| line.strip_prefix("btime "))?;
    Some(boot_time.trim().parse::<u64>().ok()? + ticks_to_start(&line)? / TICKS_PER_SECOND)
}

/// Parses the start time, in ticks since boot, from a line of `/proc/self/stat`.
fn ticks_to_start(line: &str) -> Option<u64> {
    line.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()
}

/// Parses the sum of user and system time from a line of `/proc/self/stat`.
fn cpu_seconds(line: &str) -> Option<u64> {
    // The second field is a name in parentheses that may contain anything. User time is the 12th field after it.
    let fields = line.rsplit_once(')')?.1;
    let ticks: u64 = fields.split_whitespace().skip(11).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
    Some(ticks / TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_files_are_parsed() {
        let line = "42 (a name) with ) S 1 42 42 0 -1 4194560 100 0 0 0 250 151 0 0 20 0 4 0 12345 1000000 200 1 0";
        assert_eq!((cpu_seconds(line), ticks_to_start(line)), (Some(4), Some(12345)));
        let families = families();
        let names: Vec<_> = families.iter().map(MetricFamily::name).collect();
        let known = [
            "process_resident_memory_bytes",
            "process_threads",
            "process_cpu_seconds_total",
            "process_start_time_seconds",
            "process_open_fds",
            "process_max_fds",
        ];
        assert_eq!(names, known);
        assert!(families[0].get_metric()[0].get_gauge().get_value() > 100_000.0);
    }
}
