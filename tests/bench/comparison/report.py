"""The tables, as Markdown. `results` maps rows to what the runner returned for them."""

import re

from . import figures
from .broker import ROOT
from .machine import Failure
from .peers import BY_SYSTEM
from .rows import AMQP_ROWS, BROKER_ROWS, CLIENT_ROWS, JOB_ROWS, PEERS, THROUGHPUT, WORKER

PAGE = ROOT / "deploy/manual/performance.md"
DETAILS_PAGE = ROOT / "tests/bench/RESULTS.md"
MAX_WARM_COMPILER_SHARE = 0.15
START_MARKER = "<!-- Start of the results that tests/bench/compare generates. -->\n"
CLIENTS_MARKER = "<!-- Start of the results for many clients that tests/bench/compare generates. -->\n"
JOBS_MARKER = "<!-- Start of the results for background jobs that tests/bench/compare generates. -->\n"
AMQP_MARKER = "<!-- Start of the results for AMQP clients that tests/bench/compare generates. -->\n"
COSTS_MARKER = "<!-- Start of the costs that tests/bench/compare generates. -->\n"
END_MARKER = "<!-- End of the generated results. -->\n"


def table(caption, header, lines):
    if not lines:
        return ""
    text = f"{caption}\n\n| {' | '.join(header)} |\n|---|{'--:|' * (len(header) - 1)}\n"
    return text + "".join(f"| {' | '.join(line)} |\n" for line in lines) + "\n"


def cell(samples, figure):
    if not samples or figure not in samples[0]:
        return "–"
    value = figures.mean(samples, figure)
    if figure == "broker_us":
        return f"{value:.2f} µs"
    if figure == "memory_bytes":
        return f"{value / 2**20:.1f} MiB"
    return f"{float(f'{value:.3g}'):,.0f}/s" if figure == "rate" else f"{value / 1000:.2f} ms"


def pair_cells(row, sides):
    figure = row.load.figure
    ratios = [own[figure] / other[figure] for own, other in zip(*sides)]
    return [cell(sides[0], figure), cell(sides[1], figure), figures.ratio(ratios)]


def runs(result, kind):
    return f"{len(result[kind][0])} × {result['seconds'][kind]:g} s"


def with_pairs(results, kind):
    return [(row, result) for row, result in results.items() if result[kind][0]]


def against_peers(results, kind, caption):
    lines = []
    for row, result in with_pairs(results, kind):
        if row.peers:
            own, other, ratio = pair_cells(row, result[kind])
            lines.append([row.title, runs(result, kind), own, f"{result['other']}: {other}", ratio])
    return table(caption, ["Work", "Pairs", "This broker", "Other broker", "Ratio"], lines)


def against_itself(results):
    lines = [
        [row.title, *pair_cells(row, result["short"])] for row, result in with_pairs(results, "short") if not row.peers
    ]
    caption = "**This broker against itself.** Identical brokers show how much of a difference is noise."
    return table(caption, ["Work", "First", "Second", "Ratio"], lines)


def steadiness(results):
    lines = []
    for row, result in with_pairs(results, "long"):
        own = result["long"][0]
        counts = [str(min(sample[name] for sample in own)) for name in ("snapshots", "reclaimed_segments")]
        slowest = [f"{figures.slowest_second(side):.2f}" if row.load == THROUGHPUT else "–" for side in result["long"]]
        lines.append([row.title, *counts, *slowest])
    caption = "**Within a long run:** how often this broker cleaned up its log, and how steady the rate was. "
    caption += "Of several runs, the lowest figure is shown."
    header = ["Work", "Snapshots", "Segments reclaimed", "Slowest second ÷ median", "The other broker's"]
    return table(caption, header, lines)


def screenings(results):
    titles = [BY_SYSTEM[system].title for system in PEERS]
    lines = [
        [row.title, *(cell(result["screening"].get(title), row.load.figure) for title in titles)]
        for row, result in results.items()
        if result["screening"]
    ]
    return table(
        "**All other brokers,** in the screening. Two short runs give only a rough figure.", ["Work", *titles], lines
    )


def java_caveat(results):
    """Names the rows in which Kafka was not warm."""
    lines = []
    for row, result in results.items():
        samples = result["screening"].get("Kafka")
        if result["other"] == "Kafka":
            samples = result["long"][1] or result["short"][1]
        if samples:
            share = figures.per_message(samples, "compiler_seconds") / figures.per_message(samples, "broker_seconds")
            if share > MAX_WARM_COMPILER_SHARE:
                lines.append(f"{row.title} ({100 * share:.0f} %)")
    if not lines:
        return ""
    return f"Java was still compiling Kafka in these rows, with this share of its CPU time: {'; '.join(lines)}.\n\n"


def conditions(results):
    setups = {(result["build"], result["commit"], result["machine"]) for result in results.values()}
    if len(setups) != 1:
        raise Failure(f"the rows must be of one build, commit and machine; repeat those that differ: {setups}")

    build, commit, machine = setups.pop()
    versions = sorted({" ".join(version) for result in results.values() for version in result["versions"].items()})
    return f"- Build: {build}, commit {commit}\n- Machine: {machine}\n- Other brokers: {', '.join(versions)}\n\n"


def cost_cells(row, samples):
    # A message from the backlog has no time of sending.
    has_latencies = row.load != WORKER and not (row.load.backlog and row.load.work == "end-to-end")
    latencies = [cell(samples, figure) if has_latencies else "–" for figure in ("p50_us", "p99_us")]
    counters = ("broker_seconds", "compiler_seconds", "client_seconds")
    times = [microseconds(samples, counter) for counter in counters]
    batch = 1 if row.load == WORKER else samples[0]["batch"]
    return [str(batch), *latencies, *times, f"{figures.per_message(samples, 'flushes'):.3f}"]


def costs(results):
    lines = []
    for row, result in results.items():
        own, other = result["long"] if result["long"][0] else result["short"]
        others = result["screening"] | {result["other"]: other}
        for title, samples in [("This broker", own), *sorted(others.items())]:
            lines.append([f"`{row.name}`", title, *cost_cells(row, samples)])
    caption = (
        "From each broker's longest runs. CPU times are in µs per message, and the disk's flushes are per message."
    )
    header = [
        "Row",
        "Broker",
        "Batch",
        "p50",
        "p99",
        "Broker's CPU",
        "Of it, Java's compilers",
        "Client's CPU",
        "Flushes",
    ]
    return table(caption, header, lines)


def microseconds(samples, counter):
    return f"{1e6 * figures.per_message(samples, counter):,.1f}"


def clients_summary(results):
    if not results:
        return ""

    peers = []
    threads = []
    for row, result in results.items():
        sides = result["short"]
        own, other, ratio = pair_cells(row, sides)
        broker = " / ".join(microseconds(side, "broker_seconds") for side in sides)
        if row.peers:
            client = " / ".join(microseconds(side, "client_seconds") for side in sides)
            # The first word leaves out JetStream, which these rows do not use.
            other = f"{result['other'].split()[0]}: {other}"
            peers.append([row.title, runs(result, "short"), own, other, ratio, broker, client])
        else:
            busiest = microseconds(sides[0], "busiest_thread_seconds")
            threads.append([row.title, runs(result, "short"), own, other, ratio, broker, busiest])

    return (
        table(
            "**Against other brokers.** CPU times are in µs per message, for this broker / the other.",
            ["Work", "Pairs", "This broker", "Other broker", "Ratio", "Broker's CPU", "Client's CPU"],
            peers,
        )
        + table(
            "**With the defaults of eight cores,** against one worker thread on the same machine.",
            ["Work", "Pairs", "Up to eight", "One", "Ratio", "Broker's CPU", "Busiest of the eight"],
            threads,
        )
        + java_caveat(results)
        + conditions(results)
    )


def jobs_summary(results):
    if not results:
        return ""

    lines = [[row.title, runs(result, "short"), *pair_cells(row, result["short"])] for row, result in results.items()]
    caption = "**Background jobs,** with Go clients. For a time, a ratio below 1 is better."
    return table(caption, ["Work", "Pairs", "First", "Second", "Ratio"], lines) + conditions(results)


def only(rows, results):
    return {row: result for row, result in results.items() if row in rows}


def summary(results):
    return (
        brokers_summary(only(BROKER_ROWS, results))
        + clients_summary(only(CLIENT_ROWS, results))
        + jobs_summary(only(JOB_ROWS, results))
        + clients_summary(only(AMQP_ROWS, results))
    )


def brokers_summary(results):
    if not results:
        return ""

    return (
        against_peers(results, "long", "**Long runs.** For a p99, a ratio below 1 is better.")
        + against_peers(results, "short", "**Short runs,** with the 95 % confidence interval of each ratio.")
        + steadiness(results)
        + against_itself(results)
        + screenings(results)
        + java_caveat(results)
        + conditions(results)
    )


def two_programs(results):
    lines = [
        [f"`{row.name}`", runs(result, kind), *pair_cells(row, result[kind])]
        for kind in ("short", "long")
        for row, result in with_pairs(results, kind)
    ]
    ratios = table("The program against its baseline.", ["Row", "Pairs", "Program", "Baseline", "Ratio"], lines)
    return (
        ratios + steadiness(results) + costs({row: result | {"other": "Baseline"} for row, result in results.items()})
    )


def manual_cells(row, result):
    """Returns a row's line in the manual. It shows the long runs only if they are enough for an interval."""
    kind = "long" if len(result["long"][0]) >= figures.MIN_PAIRS_FOR_INTERVAL else "short"
    own, other, ratio = pair_cells(row, result[kind])
    work = row.title.partition(" ÷ ")[0]
    peer = result["other"].split()[0]
    ratio_without_interval = re.sub(r" \(.*\)", "", ratio)
    return [work, own, f"{peer}: {other}", ratio_without_interval]


def update_manual(results):
    """Replaces the lines of the manual's table that have a saved row. The page chooses which workloads it shows."""
    text = PAGE.read_text()
    for row, result in results.items():
        if row.peers:
            cells = manual_cells(row, result)
            text = re.sub(rf"(?m)^\| {re.escape(cells[0])} \|.*$", f"| {' | '.join(cells)} |", text)
    PAGE.write_text(text)


def replace_section(start_marker, text):
    before, _, rest = DETAILS_PAGE.read_text().partition(start_marker)
    _, marker, after = rest.partition(END_MARKER)
    if not marker:
        raise Failure(f"{DETAILS_PAGE} has lost the comments that mark its generated part")
    DETAILS_PAGE.write_text(f"{before}{start_marker}\n{text}{END_MARKER}{after}")


def write(results):
    """Replaces the sections that have saved rows, and those rows in the manual."""
    if brokers := only(BROKER_ROWS, results):
        details = costs({row: result for row, result in brokers.items() if row.peers}) + conditions(brokers)
        replace_section(START_MARKER, brokers_summary(brokers))
        replace_section(COSTS_MARKER, details)
    if clients := only(CLIENT_ROWS, results):
        replace_section(CLIENTS_MARKER, clients_summary(clients))
    if jobs := only(JOB_ROWS, results):
        replace_section(JOBS_MARKER, jobs_summary(jobs))
    if amqp := only(AMQP_ROWS, results):
        replace_section(AMQP_MARKER, clients_summary(amqp))
    update_manual(results)
