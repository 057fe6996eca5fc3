//! Profiles the broker's cost per message: system calls, allocations, wake-ups, and the functions that take the time.
//!
//! The kernel does the counting: `perf stat` for system calls (tracepoints) and allocations (probes on the allocator's
//! functions), `/proc` for wake-ups, and `perf record` for functions. Each kind is
//! measured in a separate run, because a probe slows down the code that it counts. The figures are per message, so the
//! slowdown matters little. Profiling needs root and `perf` (Debian: linux-perf), modifies no program, and removes its
//! probes afterwards. It also needs function names, so build the broker with `CARGO_PROFILE_DIST_STRIP=none`.

use std::fmt::Write as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail};
use kubemq_cli::output;
use kubemq_load::{Mode, Progress, grouped_rate};
use kubemq_runtime::Runtime;
use tempfile::TempDir;

use crate::machine::conditions;
use crate::process::Server;
use crate::table::Plan;
use crate::workload::{Workload, workload};

/// The hot paths.
const WORKLOADS: [Workload; 5] = [
    workload("one synchronous sender", Mode::Upstream, 1),
    workload("upstream stream, 1024 in flight", Mode::Upstream, 1024),
    workload("publish + get + ack, 1024 in flight", Mode::EndToEnd, 1024),
    workload("unary send, 64 in flight", Mode::Unary, 64),
    Workload { body: 128, ..workload("events 1→1, 4096 in flight, 128 B", Mode::Events, 4096) },
];

/// The system calls that are counted individually, in addition to the total.
const SYSCALLS: [&str; 13] = [
    "epoll_wait",
    "futex",
    "read",
    "readv",
    "recvfrom",
    "recvmsg",
    "write",
    "writev",
    "sendto",
    "sendmsg",
    "pwrite64",
    "pwritev",
    "fdatasync",
];

/// The functions of mimalloc that Rust calls to allocate.
const ALLOCATIONS: [&str; 5] = ["mi_wmalloc_small", "mi_malloc", "mi_wzalloc_small", "mi_zalloc", "mi_realloc"];

/// How much shorter the counting is than the load, because perf needs a moment to start.
const MARGIN: Duration = Duration::from_millis(500);

/// How many functions are listed.
const MAX_FUNCTIONS: usize = 25;

/// Profiles the hot paths and returns the section of the results.
pub(crate) async fn run(plan: &Plan<'_>, runtime: &Runtime) -> anyhow::Result<String> {
    if plan.times.duration <= 2 * MARGIN {
        bail!("too short to count anything: raise --seconds");
    }
    let mut costs = Vec::new();
    for workload in WORKLOADS.iter().filter(|workload| workload.name.contains(plan.only)) {
        output::note(format_args!("{}", workload.name));
        costs.push(cost(workload, plan, runtime).await?);
    }
    Ok(render(&conditions(plan.directory, plan.broker), plan, &costs))
}

/// The cost of one message.
struct Cost {
    workload: &'static str,
    rate: f64,
    server_us: f64,
    calls: f64,
    /// System calls by name, the most frequent first.
    by_name: Vec<(String, f64)>,
    wake_ups: f64,
    preemptions: f64,
    allocations: f64,
    functions: Vec<String>,
}

async fn cost(workload: &Workload, plan: &Plan<'_>, runtime: &Runtime) -> anyhow::Result<Cost> {
    let names: Vec<String> = SYSCALLS.iter().map(|call| format!("syscalls:sys_enter_{call}")).collect();
    let mut events = vec!["raw_syscalls:sys_enter".to_owned()];
    events.extend(names.iter().cloned());
    let calls = run_under_perf(workload, plan, runtime, &["stat", "-x", ",", "-e", &events.join(",")]).await?;
    let counted = counts(&calls.perf_output);
    let per_message =
        |name: &str| counted.iter().find(|(event, _)| event == name).map_or(0.0, |(_, count)| count / calls.messages);
    let mut by_name: Vec<(String, f64)> =
        SYSCALLS.iter().zip(&names).map(|(call, event)| ((*call).to_owned(), per_message(event))).collect();
    by_name.sort_by(|one, other| other.1.total_cmp(&one.1));
    Ok(Cost {
        workload: workload.name,
        rate: calls.rate,
        server_us: calls.server_us,
        calls: per_message("raw_syscalls:sys_enter"),
        by_name,
        wake_ups: calls.switches.0,
        preemptions: calls.switches.1,
        allocations: allocations(workload, plan, runtime).await?,
        functions: functions(workload, plan, runtime).await?,
    })
}

/// The results of a load that ran under perf.
struct PerfRun {
    rate: f64,
    server_us: f64,
    /// The number of messages while perf was counting.
    messages: f64,
    /// Voluntary and involuntary context switches per message.
    switches: (f64, f64),
    /// The output of perf.
    perf_output: String,
}

/// Runs the load on a new broker, and attaches `perf` with these arguments after the warm-up.
async fn run_under_perf(
    workload: &Workload,
    plan: &Plan<'_>,
    runtime: &Runtime,
    arguments: &[&str],
) -> anyhow::Result<PerfRun> {
    let server = Server::broker(plan.broker, plan.directory, &runtime.clock)?;
    let seconds = plan.times.duration.checked_sub(MARGIN).unwrap_or_default().as_secs_f64();
    let (mut perf, mut before, mut after) = (None, None, None);
    let on_progress = |progress: &Progress| {
        if !progress.warming_up {
            after = Some((progress.elapsed, switches(server.id())));
        } else if progress.elapsed >= plan.times.warm_up {
            before = Some((progress.elapsed, switches(server.id())));
            perf = Some(start_perf(arguments, server.id(), seconds));
        }
    };
    let report = workload.run(&workload.load(&server, plan.times)?, runtime, on_progress).await?;
    let perf: Child = perf.context("the load had no warm-up")??;
    let perf_output = perf.wait_with_output().context("could not wait for perf")?;
    let perf_output = String::from_utf8_lossy(&perf_output.stderr).into_owned();
    let ((from, first), (to, last)) = before.zip(after).context("the load was too short")?;
    let messages = report.rate * (to - from).as_secs_f64();
    Ok(PerfRun {
        rate: report.rate,
        server_us: 1e6 * report.broker_cpu_seconds.unwrap_or(f64::NAN) / (report.rate * report.seconds),
        messages: report.rate * seconds,
        switches: ((last.0 - first.0) / messages, (last.1 - first.1) / messages),
        perf_output,
    })
}

fn start_perf(arguments: &[&str], process: u32, seconds: f64) -> anyhow::Result<Child> {
    let mut command = Command::new("perf");
    command.args(arguments).args(["-p", &process.to_string(), "--", "sleep", &seconds.to_string()]);
    command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().context("could not start perf (Debian: linux-perf)")
}

/// Returns the voluntary and involuntary context switches of all threads of a process.
fn switches(process: u32) -> (f64, f64) {
    let mut sums = (0.0, 0.0);
    let tasks = std::fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten();
    for task in tasks.flatten() {
        let text = std::fs::read_to_string(task.path().join("status")).unwrap_or_default();
        let number = |key: &str| {
            let value = text.lines().find_map(|line| line.strip_prefix(key));
            value.and_then(|value| value.trim().parse::<f64>().ok()).unwrap_or(0.0)
        };
        sums.0 += number("voluntary_ctxt_switches:");
        sums.1 += number("nonvoluntary_ctxt_switches:");
    }
    sums
}

/// Parses the output of `perf stat -x ,`: count, unit, event, and further fields.
fn counts(text: &str) -> Vec<(String, f64)> {
    let lines = text.lines().filter_map(|line| {
        let mut fields = line.split(',');
        let count = fields.next()?.trim().parse().ok()?;
        Some((fields.nth(1)?.to_owned(), count))
    });
    lines.collect()
}

/// Returns the number of allocations per message.
async fn allocations(workload: &Workload, plan: &Plan<'_>, runtime: &Runtime) -> anyhow::Result<f64> {
    let probes = Probes::set(&plan.broker.display().to_string());
    let events = ALLOCATIONS.map(|function| format!("kubemq:{function}")).join(",");
    let run = run_under_perf(workload, plan, runtime, &["stat", "-x", ",", "-e", &events]).await?;
    drop(probes);
    let counted = counts(&run.perf_output);
    if counted.is_empty() {
        bail!("perf counted no allocation: {}", run.perf_output.trim());
    }
    Ok(counted.iter().map(|(_, count)| count).sum::<f64>() / run.messages)
}

/// Probes on the allocation functions, removed when dropped.
struct Probes;

impl Probes {
    fn set(program: &str) -> Self {
        for function in ALLOCATIONS {
            // A probe left over from an earlier run works as well.
            quietly(&["probe", "-q", "-x", program, "--add", &format!("kubemq:{function}={function}")]);
        }
        Self
    }
}

impl Drop for Probes {
    fn drop(&mut self) {
        for function in ALLOCATIONS {
            quietly(&["probe", "-q", "--del", &format!("kubemq:{function}")]);
        }
    }
}

fn quietly(arguments: &[&str]) {
    // A failure here shows up later, when nothing is counted.
    Command::new("perf").args(arguments).stdout(Stdio::null()).stderr(Stdio::null()).status().ok();
}

/// Returns the functions in which the broker spends its time, with their percentages, the largest first.
async fn functions(workload: &Workload, plan: &Plan<'_>, runtime: &Runtime) -> anyhow::Result<Vec<String>> {
    let directory = TempDir::new().context("could not create a directory")?;
    let file = directory.path().join("perf.data");
    let path = file.display().to_string();
    run_under_perf(workload, plan, runtime, &["record", "-q", "-F", "999", "-o", &path]).await?;
    let output = Command::new("perf")
        .args(["report", "--stdio", "--no-children", "--percent-limit", "0.7", "--sort", "symbol", "-i"])
        .arg(Path::new(&path))
        .output()
        .context("could not start perf")?;
    let text = String::from_utf8_lossy(&output.stdout);
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    // Strip the two empty columns after the name.
    let lines = lines.map(|line| line.trim_end_matches([' ', '-']).to_owned());
    Ok(lines.take(MAX_FUNCTIONS).collect())
}

fn render(conditions: &str, plan: &Plan<'_>, costs: &[Cost]) -> String {
    let mut text = String::from("# Profile\n\n");
    writeln!(
        text,
        "Generated by `kubemq-bench profile`. Shows the broker's cost per message with durability `group`, counted \
         for {} s. Wake-ups are voluntary context switches of the broker's threads.\n",
        plan.times.duration.checked_sub(MARGIN).unwrap_or_default().as_secs_f64()
    )
    .ok();
    text.push_str(conditions);
    text.push_str(
        "\n\
         | Workload | Messages/s | CPU | System calls | Wake-ups | Preemptions | Allocations |\n\
         |---|---|---|---|---|---|---|\n",
    );
    for cost in costs {
        let named = cost.by_name.iter().filter(|(_, count)| *count >= 0.0005);
        let named: Vec<String> = named.map(|(name, count)| format!("{name} {count:.3}")).collect();
        writeln!(
            text,
            "| {} | {} | {:.2} µs | {:.3} ({}) | {:.3} | {:.3} | {:.2} |",
            cost.workload,
            grouped_rate(cost.rate),
            cost.server_us,
            cost.calls,
            named.join(", "),
            cost.wake_ups,
            cost.preemptions,
            cost.allocations
        )
        .ok();
    }
    for cost in costs.iter().filter(|cost| !cost.functions.is_empty()) {
        writeln!(text, "\n{}: hottest functions\n\n```\n{}\n```", cost.workload, cost.functions.join("\n")).ok();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_read_by_event() {
        let text =
            "1234,,raw_syscalls:sys_enter,100,100.00,,\n<not supported>,,cycles,0,0.00,,\n7,,kubemq:mi_malloc,1,1,,\n";
        assert_eq!(counts(text), [("raw_syscalls:sys_enter".to_owned(), 1234.0), ("kubemq:mi_malloc".to_owned(), 7.0)]);
    }

    #[test]
    fn a_running_process_has_been_switched() {
        assert!(switches(std::process::id()).0 + switches(std::process::id()).1 > 0.0);
        assert_eq!(switches(u32::MAX), (0.0, 0.0));
    }
}
