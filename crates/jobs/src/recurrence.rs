//! The times of a schedule: a cron expression in a time zone.
//!
//! The rules of the zones are part of the program. So a shard reads no file for them, and all hosts
//! of a cluster agree.

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Year};
use jiff::Timestamp;
use jiff::tz::TimeZone;

/// Maximum bytes of a cron expression, and of the name of a zone.
const TEXT_BYTES_MAX: usize = 255;

/// A cron expression in a time zone.
#[derive(Debug)]
pub struct Recurrence {
    cron: Cron,
    zone: TimeZone,
}

impl Recurrence {
    /// Reads an expression and the name of a zone, or says what is wrong with them.
    pub fn new(cron: &str, zone: Option<&str>) -> Result<Self, String> {
        let zone = zone.unwrap_or("UTC").trim();
        if cron.len().max(zone.len()) > TEXT_BYTES_MAX {
            return Err("a cron expression or time zone has at most 255 bytes".into());
        }
        let unfit = |why: &str| {
            format!(
                "{cron:?} is not a cron expression ({why}): write minute, hour, day, month and \
                 weekday, like '0 3 * * *'"
            )
        };
        let fields = cron.split_whitespace().collect::<Vec<_>>().join(" ");
        if let Some(other) = fields.chars().find(|it| !it.is_ascii() || it.is_control()) {
            return Err(unfit(&format!("it contains U+{:04X}", u32::from(other))));
        }
        // A step counts within its field, so `*/90` would silently run every 60 minutes.
        for (field, most) in fields.rsplit(' ').zip([7, 12, 31, 24, 60, 60]) {
            let mut steps =
                field.split(',').filter_map(|it| it.split_once('/')?.1.parse::<u64>().ok());
            if steps.any(|step| step > most) {
                return Err(unfit(&format!("the step in {field} is at most {most}")));
            }
        }
        let parser = CronParser::builder().year(Year::Disallowed).sloppy_ranges(true);
        let parser = parser.fixed_time_rule(FixedTimeRule::NoWildcard).build();
        Ok(Self {
            cron: parser.parse(&fields).map_err(|why| unfit(&why.to_string()))?,
            zone: TimeZone::get(zone)
                .map_err(|_| format!("{zone:?} is not a time zone like Europe/Berlin or UTC"))?,
        })
    }

    /// Returns the first time after `ms`, if there is one. Both are milliseconds since 1970.
    pub fn next_ms(&self, ms: u64) -> Option<u64> {
        let from =
            Timestamp::from_second((ms / 1_000) as i64).ok()?.to_zoned_datetime(self.zone.clone());
        let next = self.cron.find_next_occurrence(&from, false).ok()?;
        u64::try_from(next.timestamp().as_millisecond()).ok()
    }
}

/// Returns a time in milliseconds since 1970 as a part of an id: `20260329T010000Z`.
pub fn time_name(ms: u64) -> String {
    let time = Timestamp::from_millisecond(ms as i64).unwrap_or(Timestamp::MAX);
    time.to_string().replace(['-', ':'], "")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares the next times in Berlin with days and times in UTC.
    fn check(cron: &str, from: &str, expected: &[&str]) {
        let recurrence = Recurrence::new(cron, Some("Europe/Berlin")).unwrap();
        let mut ms = from.parse::<Timestamp>().unwrap().as_millisecond() as u64;
        for time in expected {
            ms = recurrence.next_ms(ms).unwrap();
            assert_eq!(&time_name(ms)[6..13], *time, "{cron}");
        }
    }

    #[test]
    fn a_fixed_time_in_the_skipped_hour_runs_at_its_end() {
        check("30 2 * * *", "2026-03-28T00:00Z", &["28T0130", "29T0100", "30T0030"]);
        check("15,45 2 * * *", "2026-03-29T00:00Z", &["29T0100", "30T0015"]);
        check("30 * * * *", "2026-03-29T00:00Z", &["29T0030", "29T0130", "29T0230"]);
    }

    #[test]
    fn a_fixed_time_in_the_repeated_hour_runs_once() {
        check("30 2 * * *", "2026-10-24T12:00Z", &["25T0030", "26T0130"]);
        check("30 2 * * *", "2026-10-25T01:10Z", &["26T0130"]);
        check("30 2,14 * * *", "2026-10-25T00:00Z", &["25T0030", "25T1330"]);
        check("*/30 * * * *", "2026-10-25T00:00Z", &["25T0030", "25T0100", "25T0130", "25T0200"]);
    }

    #[test]
    fn expressions_are_read_as_people_write_them_or_refused() {
        check(" 0\t3\u{a0}* * mon-FRI\r\n", "2026-01-03T00:00Z", &["05T0200"]);
        check("@daily", "2026-01-03T00:00Z", &["03T2300"]);
        for cron in [
            "",
            "* * * *",
            "61 * * * *",
            "*/0 * * * *",
            "0 3 * * 1\u{2013}5",
            "@reboot",
            "*/90 * * * *",
        ] {
            assert!(Recurrence::new(cron, None).is_err(), "{cron}");
        }
        assert!(Recurrence::new("@daily", Some("Berlin")).is_err());
        assert_eq!(Recurrence::new("0 0 30 2 *", None).unwrap().next_ms(0), None);
    }
}
