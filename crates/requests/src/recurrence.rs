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
    /// Whether the second, minute and hour are all given.
    is_fixed: bool,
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
        // As in cron, day and weekday are alternatives only if neither begins with `*`.
        let mut days = fields.rsplit(' ').step_by(2).take(2);
        let needs_both = days.any(|field| field.starts_with('*'));
        let parser = CronParser::builder().year(Year::Disallowed).sloppy_ranges(true);
        let parser = parser.dom_and_dow(needs_both).fixed_time_rule(FixedTimeRule::NoWildcard);
        Ok(Self {
            cron: parser.build().parse(&fields).map_err(|why| unfit(&why.to_string()))?,
            is_fixed: fields != "@hourly"
                && !fields.rsplit(' ').skip(3).any(|it| it.contains(['*', '/'])),
            zone: TimeZone::get(zone)
                .map_err(|_| format!("{zone:?} is not a time zone like Europe/Berlin or UTC"))?,
        })
    }

    /// Returns the first time after `ms`, if there is one. Both are milliseconds since 1970.
    pub fn next_ms(&self, ms: u64) -> Option<u64> {
        let from =
            Timestamp::from_second((ms / 1_000) as i64).ok()?.to_zoned_datetime(self.zone.clone());
        let next = self.has_day().then(|| self.cron.find_next_occurrence(&from, false).ok())??;
        u64::try_from(next.timestamp().as_millisecond()).ok()
    }

    /// Returns true if it names fixed times of the day, and no interval.
    pub fn is_fixed(&self) -> bool {
        self.is_fixed
    }

    /// Returns true if some day matches, which is then at most 40 years away. Otherwise the search
    /// would visit 3,000 years.
    fn has_day(&self) -> bool {
        let pattern = &self.cron.pattern;
        let months = (1..=12).filter(|month| pattern.month_match(*month).unwrap_or(false));
        let mut seen = std::collections::BTreeSet::new();
        // Months with the same length and the same first weekday match alike.
        months.flat_map(|month| (2000..2028).map(move |year| (year, month))).any(|(year, month)| {
            let first = jiff::civil::date(year, month as i8, 1);
            let matches = |day: i8| {
                let weekday = first.weekday().wrapping_add(day - 1).to_sunday_zero_offset();
                let weekday = croner::Weekday::from_days_from_sunday(weekday as u32);
                pattern.day_match(year.into(), month, day as u32, weekday).unwrap_or(false)
            };
            seen.insert((first.days_in_month(), first.weekday() as i8))
                && (1..=first.days_in_month()).any(matches)
        })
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
    fn day_and_weekday_are_alternatives_only_if_neither_begins_with_a_star() {
        check("0 3 1 * */1", "2026-01-03T00:00Z", &["01T0200", "01T0200"]);
        check("0 3 */1 * 5", "2026-01-03T00:00Z", &["09T0200", "16T0200"]);
        check("0 3 1-7 * */7", "2026-01-03T00:00Z", &["04T0200", "01T0200"]);
        check("0 0 3 */2 * 1", "2026-01-03T00:00Z", &["05T0200", "19T0200"]);
        check("0 3 6 * 1", "2026-01-03T00:00Z", &["05T0200", "06T0200", "12T0200"]);
    }

    #[test]
    fn a_day_that_never_comes_is_known_without_a_search() {
        for (cron, has_day) in [
            ("0 0 31 2,4,6,9,11 *", false),
            ("0 0 30 2 */2", false),
            ("0 0 */30 2 1#2", false),
            ("0 0 29 2 */7", true),
            ("0 0 * 2 1#5", true),
            ("0 0 L 2 *", true),
        ] {
            let recurrence = Recurrence::new(cron, None).unwrap();
            assert_eq!(recurrence.has_day(), has_day, "{cron}");
            assert_eq!(recurrence.next_ms(0).is_some(), has_day, "{cron}");
        }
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
