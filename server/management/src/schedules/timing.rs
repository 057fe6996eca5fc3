//! When a schedule is due: a cron expression in a time zone. Times are whole seconds since the Unix epoch.

use croner::Cron;
use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};

use super::definition::ScheduleError;

/// A parsed cron expression with its time zone.
#[derive(Clone, Debug)]
pub(super) struct Timing {
    cron: Cron,
    zone: TimeZone,
}

impl Timing {
    pub(super) fn new(cron: &str, zone: Option<&str>) -> Result<Self, ScheduleError> {
        let cron = super::cron::parse(cron).map_err(|problem| ScheduleError::new("cron", problem))?;
        // The bundled zones are the same on all nodes of one version, and exist in an image without system files.
        let zone = zone.map_or(Ok(TimeZone::UTC), |name| TimeZoneDatabase::bundled().get(name));
        let zone = zone.ok().filter(|zone| !zone.is_unknown()).ok_or_else(|| {
            ScheduleError::new("zone", "is not an IANA time zone, such as UTC, Europe/Berlin or America/New_York")
        })?;
        let timing = Self { cron, zone };
        if timing.next(0).is_none() {
            return Err(ScheduleError::new("cron", "matches no date; check the day and the month"));
        }
        Ok(timing)
    }

    /// Returns the first tick that is later than `after`.
    pub(super) fn next(&self, after: i64) -> Option<i64> {
        let start = Timestamp::from_second(after).ok()?.to_zoned_datetime(self.zone.clone());
        let next = self.cron.find_next_occurrence(&start, false).ok()?;
        Some(next.timestamp().as_second()).filter(|next| *next > after)
    }

    /// Returns the latest tick that is later than `after` and not later than `now`.
    pub(super) fn latest(&self, after: i64, now: i64) -> Option<i64> {
        // A bisection with `next`, because searching backward is a separate algorithm that might disagree with it.
        let mut latest = self.next(after).filter(|due| *due <= now)?;
        let mut upper = now;
        while latest < upper {
            let middle = latest + (upper - latest) / 2;
            match self.next(middle).filter(|due| *due <= now) {
                Some(due) => latest = due,
                None => upper = middle,
            }
        }
        Some(latest)
    }
}

/// Formats a tick in RFC 3339, in UTC.
#[must_use]
pub fn format_tick(due: i64) -> String {
    Timestamp::from_second(due).unwrap_or_default().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(time: &str) -> i64 {
        time.parse::<Timestamp>().unwrap().as_second()
    }

    /// Returns the ticks from 00:00 to 03:00 UTC on a day. Checks that every second in between agrees with them.
    fn ticks(cron: &str, zone: &str, day: &str) -> String {
        let timing = Timing::new(cron, Some(zone)).unwrap();
        let start = at(&format!("{day}T00:00:00Z")) - 1;
        let end = start + 1 + 3 * 3600;
        let all = std::iter::successors(timing.next(start), |due| timing.next(*due));
        let all: Vec<i64> = all.take_while(|due| *due <= end).collect();
        for now in (start..=end).filter(|now| [0, 1, 599].contains(&(now % 600))) {
            assert_eq!(timing.latest(start, now), all.iter().copied().rfind(|due| *due <= now), "{cron} at {now}");
            let next = timing.next(now).filter(|due| *due <= end);
            assert_eq!(next, all.iter().copied().find(|due| *due > now), "{cron} after {now}");
        }
        all.iter().map(|due| format_tick(*due)[11..16].to_owned()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_skipped_local_time_fires_once_after_the_gap() {
        // At 01:00 UTC, the clocks go from 02:00 to 03:00.
        for (cron, expected) in [
            ("30 2 * * *", "01:00"),
            ("30 2,14 * * *", "01:00"),
            ("*/20 2 * * *", "01:00"),
            ("0 2,3 * * *", "01:00"),
            ("0 */2 * * *", "01:00 02:00"),
            ("30 3 * * *", "01:30"),
            ("30 * * * *", "00:30 01:30 02:30"),
        ] {
            assert_eq!(ticks(cron, "Europe/Berlin", "2027-03-28"), expected, "{cron}");
        }
    }

    #[test]
    fn a_repeated_local_time_fires_once_unless_the_hour_is_a_wildcard() {
        // At 01:00 UTC, the clocks go from 03:00 back to 02:00.
        for (cron, expected) in [
            ("30 2 * * *", "00:30"),
            ("30 2,14 * * *", "00:30"),
            ("*/20 2 * * *", "00:00 00:20 00:40"),
            ("0 */2 * * *", "00:00 03:00"),
            ("30 * * * *", "00:30 01:30 02:30"),
            ("@hourly", "00:00 01:00 02:00 03:00"),
        ] {
            assert_eq!(ticks(cron, "Europe/Berlin", "2027-10-31"), expected, "{cron}");
        }
    }

    #[test]
    fn a_step_may_have_a_start() {
        assert_eq!(ticks("5/15 1 * * *", "UTC", "2027-01-01"), "01:05 01:20 01:35 01:50");
        assert_eq!(ticks("0 1/2 * * *", "UTC", "2027-01-01"), "01:00 03:00");
    }

    #[test]
    fn a_skipped_midnight_fires_on_its_day() {
        // At 03:00 UTC, the clocks went from 00:00 to 01:00.
        assert_eq!(ticks("@daily", "America/Sao_Paulo", "2018-11-04"), "03:00");
    }

    #[test]
    fn only_the_latest_of_many_missed_ticks_is_found() {
        let now = at("2031-05-06T07:08:09Z");
        for (cron, latest) in [("* * * * *", "2031-05-06T07:08:00Z"), ("0 0 29 2 *", "2028-02-29T00:00:00Z")] {
            let timing = Timing::new(cron, None).unwrap();
            assert_eq!(timing.latest(0, now).map(format_tick).as_deref(), Some(latest));
            assert_eq!(timing.latest(at(latest), now), None);
        }
    }

    #[test]
    fn invalid_expressions_and_zones_are_rejected() {
        for cron in
            ["", "* * * *", "* * * * * *", "60 * * * *", "*/0 * * * *", "0 0 30 2 *", "@reboot", "@x", "ä * * * *"]
        {
            assert_eq!(Timing::new(cron, None).unwrap_err().key, "cron", "{cron}");
        }
        for zone in ["", "Berlin", "+01:00", "Etc/Unknown", "../etc/passwd"] {
            assert_eq!(Timing::new("@daily", Some(zone)).unwrap_err().key, "zone", "{zone}");
        }
    }
}
