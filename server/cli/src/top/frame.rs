//! One view of `kubemq top`: the figures of a sample, with rates since the sample before it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kubemq_api::{Channel, Finding, Overview, OverviewTotals, Severity};
use kubemq_cli_text::escape;
use serde::Serialize;

use super::screen::{Line, Size, Style};
use crate::output::{Failure, units};

/// The max number of problems on a screen.
const MAX_PROBLEMS: usize = 3;
/// The max number of lines for one of them.
const MAX_PROBLEM_LINES: usize = 2;
/// The width below which names are not shortened to make room for more columns.
const MIN_NAME_WIDTH: usize = 20;
/// The columns after the name. On a narrow screen the last ones are left out.
const COLUMNS: [&str; 12] = [
    "KIND",
    "READY",
    "IN/S",
    "OUT/S",
    "OLDEST",
    "CONSUMERS",
    "IN FLIGHT",
    "DELAYED",
    "SIZE",
    "BACKING OFF",
    "BEHIND KEY",
    "STORED",
];

/// The order of the channels.
#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
pub(super) enum Order {
    /// The most messages first
    #[default]
    Backlog,
    /// The busiest first
    Rate,
    /// The queue with the oldest message first
    Oldest,
    /// By name
    Name,
}

impl Order {
    pub(super) fn next(self) -> Self {
        match self {
            Self::Backlog => Self::Rate,
            Self::Rate => Self::Oldest,
            Self::Oldest => Self::Name,
            Self::Name => Self::Backlog,
        }
    }

    /// Returns the order in which to request the channels.
    pub(super) fn parameter(self) -> &'static str {
        match self {
            Self::Backlog | Self::Rate => "messages",
            Self::Oldest => "oldest",
            Self::Name => "name",
        }
    }
}

/// The broker's figures at one time.
pub(super) struct Sample {
    pub(super) overview: Overview,
    pub(super) channels: Vec<Channel>,
}

/// Messages per second. They are unknown without an earlier sample, and after a counter has started over.
#[derive(Clone, Copy, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Rates {
    sent_per_second: Option<f64>,
    delivered_per_second: Option<f64>,
}

#[derive(Serialize)]
struct Row<'a> {
    #[serde(flatten)]
    channel: &'a Channel,
    #[serde(flatten)]
    rates: Rates,
}

/// The figures that one refresh of `kubemq top` shows.
#[derive(Serialize)]
pub(super) struct Snapshot<'a> {
    time: &'a str,
    node: &'a str,
    leader: Option<&'a str>,
    nodes: u64,
    stale: bool,
    problems: &'a [Finding],
    totals: &'a OverviewTotals,
    #[serde(flatten)]
    rates: Rates,
    channels: Vec<Row<'a>>,
    #[serde(skip)]
    order: Order,
}

impl<'a> Snapshot<'a> {
    pub(super) fn new(before: Option<&Sample>, Sample { overview, channels }: &'a Sample, order: Order) -> Self {
        let elapsed = before.and_then(|before| units::seconds_between(&before.overview.now, &overview.now));
        let rate = |before: u64, now: u64| Some(now.checked_sub(before)? as f64 / elapsed.filter(|time| *time > 0.0)?);
        let rates = |before: Option<(u64, u64)>, now: (u64, u64)| Rates {
            sent_per_second: before.and_then(|before| rate(before.0, now.0)),
            delivered_per_second: before.and_then(|before| rate(before.1, now.1)),
        };
        let counters = |channel: &Channel| (channel.totals.sent, channel.totals.delivered);
        let earlier = before.into_iter().flat_map(|before| &before.channels);
        let earlier: BTreeMap<_, _> = earlier.map(|it| ((it.kind, it.name.as_str()), counters(it))).collect();
        let row = |channel: &'a Channel| Row {
            channel,
            rates: rates(earlier.get(&(channel.kind, channel.name.as_str())).copied(), counters(channel)),
        };
        let mut channels: Vec<Row<'a>> = channels.iter().map(row).collect();
        let traffic =
            |row: &Row<'_>| row.rates.sent_per_second.unwrap_or(0.0) + row.rates.delivered_per_second.unwrap_or(0.0);
        channels.sort_by_key(|row| (row.channel.name.as_str(), row.channel.kind));
        match order {
            Order::Backlog => {
                let backlog = |it: &Channel| it.ready + it.behind_key + it.limited + it.in_flight;
                channels.sort_by_key(|row| Reverse(backlog(row.channel)));
            }
            Order::Rate => {
                channels.sort_by(|a, b| traffic(b).total_cmp(&traffic(a)).then(b.channel.ready.cmp(&a.channel.ready)));
            }
            Order::Oldest => channels.sort_by_cached_key(|row| {
                let time = row.channel.oldest_at.as_ref().and_then(|time| time.parse::<jiff::Timestamp>().ok());
                (row.channel.kind, time.is_none(), time)
            }),
            Order::Name => {}
        }
        let totals = |it: &Overview| (it.totals.sent, it.totals.delivered);
        Self {
            time: &overview.now,
            node: &overview.node,
            leader: overview.leader.as_deref(),
            nodes: overview.nodes,
            stale: overview.stale,
            problems: &overview.problems,
            totals: &overview.totals,
            rates: rates(before.map(|before| totals(&before.overview)), totals(overview)),
            channels,
            order,
        }
    }

    /// Returns the lines of a screen, whose last line shows the keys or why the figures are not current.
    pub(super) fn page(&self, size: Size, outage: Option<&Failure>) -> Vec<Line> {
        let mut lines = self.lines(Some(Size { rows: size.rows.saturating_sub(1), ..size }));
        lines.resize_with(size.rows.saturating_sub(1), || line(Style::Plain, String::new()));
        lines.push(match outage {
            Some(failure) => {
                line(Style::Error, format!("Outdated, retrying: {}", failure.to_string().replace("\n ", "")))
            }
            None => line(Style::Plain, format!("q quit   s sort (by {:?})", self.order).to_lowercase()),
        });
        lines
    }

    /// Returns the lines that fit a size, or all of them.
    pub(super) fn lines(&self, size: Option<Size>) -> Vec<Line> {
        let Self { time, node, totals, rates, .. } = self;
        let leader = self.leader.map_or_else(|| "no leader".to_owned(), |leader| format!("leader {leader}"));
        let cluster = if self.nodes > 1 { format!("{} nodes, {leader}", self.nodes) } else { "standalone".to_owned() };
        let (sent, delivered) = (rate(rates.sent_per_second), rate(rates.delivered_per_second));
        let (channels, consumers) =
            (units::count(totals.channels, "channel"), units::count(totals.consumers, "consumer"));
        let OverviewTotals { ready, in_flight, backing_off, behind_key, delayed, dead_letters, bytes, .. } = totals;
        let backing_off = if *backing_off > 0 { format!(" {backing_off} backing off,") } else { String::new() };
        let behind_key = if *behind_key > 0 { format!(" {behind_key} behind their key,") } else { String::new() };
        let limited = if totals.limited > 0 { format!(" {} limited,", totals.limited) } else { String::new() };
        let dead_letters = units::count(*dead_letters, "dead letter");
        let bytes = match Some(totals.stored_bytes).filter(|stored| stored != bytes) {
            _ if totals.offloaded_bytes > 0 => {
                let local = units::size(totals.stored_bytes);
                format!("{local} local, {} offloaded", units::size(totals.offloaded_bytes))
            }
            Some(stored) => format!("{} stored as {}", units::size(*bytes), units::size(stored)),
            None => units::size(*bytes),
        };
        let mut lines = vec![
            line(Style::Title, format!("kubemq on {node} ({cluster})   {}", units::time(time))),
            line(Style::Plain, format!("Traffic: {sent}/s in, {delivered}/s out, {channels}, {consumers}")),
            line(
                Style::Plain,
                format!(
                    "Backlog: {ready} ready, {in_flight} in flight,{limited}{behind_key}{backing_off} {delayed} delayed, {dead_letters}, {bytes}"
                ),
            ),
            line(Style::Plain, String::new()),
        ];
        lines.extend(self.problem_lines(size.map(|size| size.columns)));
        lines.push(line(Style::Plain, String::new()));
        let rows = size.map_or(usize::MAX, |size| size.rows.saturating_sub(lines.len() + 1));
        lines.extend(self.table(rows, size.map(|size| size.columns)));
        lines
    }

    /// Returns the problems that fit a screen of this width, or all of them.
    fn problem_lines(&self, width: Option<usize>) -> Vec<Line> {
        let (shown, mut lines) = (width.map_or(usize::MAX, |_| MAX_PROBLEMS), Vec::new());
        for Finding { severity, summary, .. } in self.problems.iter().take(shown) {
            let (style, text) = match severity {
                Severity::Error => (Style::Error, format!("Error: {summary}")),
                Severity::Warning => (Style::Warning, format!("Warning: {summary}")),
            };
            lines.extend(wrap(&text, width.unwrap_or(usize::MAX)).into_iter().map(|text| line(style, text)));
        }
        match self.problems.len() {
            0 => lines.push(line(Style::Plain, "Nothing needs attention.".to_owned())),
            count if count > shown => lines.push(line(Style::Plain, format!("… and {} more", count - shown))),
            _ => {}
        }
        lines
    }

    fn table(&self, max_rows: usize, width: Option<usize>) -> Vec<Line> {
        if self.channels.is_empty() {
            return vec![line(Style::Plain, "There are no channels to show.".to_owned())];
        }
        let rows =
            self.channels.iter().take(max_rows).map(|row| (escape::one_line(&row.channel.name), self.cells(row)));
        let rows: Vec<_> = [("CHANNEL".into(), COLUMNS.map(str::to_owned))].into_iter().chain(rows).collect();
        let widest = |column: usize| rows.iter().map(|(_, cells)| cells[column].len()).max().unwrap_or(0);
        let mut widths: Vec<usize> = (0..COLUMNS.len()).map(widest).collect();
        let used = |widths: &[usize]| widths.iter().map(|width| width + 2).sum::<usize>();
        let mut name_width = rows.iter().map(|(name, _)| name.chars().count()).max().unwrap_or(0);
        if let Some(width) = width {
            while widths.len() > 2 && name_width.min(MIN_NAME_WIDTH) + used(&widths) > width {
                widths.pop();
            }
            name_width = name_width.min(width.saturating_sub(used(&widths)));
        }
        let mut lines = Vec::new();
        for (name, cells) in &rows {
            let mut text = format!("{:name_width$}  {:2$}", units::shorten(name, name_width), cells[0], widths[0]);
            text.extend(cells.iter().zip(&widths).skip(1).map(|(cell, &width)| format!("  {cell:>width$}")));
            lines.push(line(if lines.is_empty() { Style::Header } else { Style::Plain }, text));
        }
        lines
    }

    fn cells(&self, Row { channel, rates }: &Row<'_>) -> [String; COLUMNS.len()] {
        [
            channel.kind.name().to_owned(),
            channel.ready.to_string(),
            rate(rates.sent_per_second),
            rate(rates.delivered_per_second),
            channel.oldest_at.as_ref().and_then(|time| units::age(time, self.time)).unwrap_or_else(|| "-".to_owned()),
            channel.consumers.to_string(),
            channel.in_flight.to_string(),
            channel.delayed.to_string(),
            units::size(channel.bytes),
            channel.backing_off.to_string(),
            channel.behind_key.to_string(),
            units::size(channel.stored_bytes),
        ]
    }
}

fn line(style: Style, text: String) -> Line {
    Line { style, text }
}

/// Breaks a text at spaces into at most [`MAX_PROBLEM_LINES`] lines.
fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        let is_full = lines.len() == MAX_PROBLEM_LINES;
        match lines.last_mut() {
            Some(last) if is_full || last.chars().count() + word.chars().count() < width => {
                *last += &format!(" {word}")
            }
            Some(_) => lines.push(format!("  {word}")),
            None => lines.push(word.to_owned()),
        }
    }
    lines.iter().map(|line| units::shorten(line, width)).collect()
}

fn rate(per_second: Option<f64>) -> String {
    match per_second {
        None => "-".to_owned(),
        Some(rate) if rate > 0.0 && rate < 10.0 => format!("{rate:.1}"),
        Some(rate) => format!("{rate:.0}"),
    }
}

#[cfg(test)]
mod tests {
    use kubemq_api::ChannelTotals;

    use super::*;

    fn sample(second: u32, channels: &[(&str, u64)]) -> Sample {
        let channel = |&(name, sent): &(&str, u64)| Channel {
            name: name.to_owned(),
            totals: ChannelTotals { sent, ..ChannelTotals::default() },
            ..Channel::default()
        };
        let overview = Overview { now: format!("2026-01-01T00:00:0{second}Z"), ..Overview::default() };
        Sample { overview, channels: channels.iter().map(channel).collect() }
    }

    #[test]
    fn rates_come_from_two_samples_and_the_view_fits_any_screen() {
        let long = "x".repeat(200);
        let before = sample(0, &[("slow", 10), ("fast", 10), ("restarted", 50)]);
        let now = sample(2, &[("slow", 12), ("fast", 110), ("restarted", 1), (&long, 7)]);
        let frame = Snapshot::new(Some(&before), &now, Order::Rate);
        let rates: Vec<_> = frame.channels.iter().map(|row| row.rates.sent_per_second).collect();
        assert_eq!(rates, [Some(50.0), Some(1.0), None, None]);
        assert_eq!(wrap("one two three four five", 9), ["one two", "  three …"]);
        for (columns, rows) in [(1, 1), (40, 9), (80, 24), (300, 100)] {
            let page = frame.page(Size { columns, rows }, None);
            assert_eq!(page.len(), rows);
            let mut table = page.iter().skip(6).filter(|line| line.text.contains("queues"));
            assert!(table.all(|line| line.text.chars().count() <= columns), "{columns}");
        }
    }
}
