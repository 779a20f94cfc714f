//! Reads rates as people write them: `10/s`, `100/min`, `0.5/s`, `3/10s`, `5 per hour`.

/// Intervals are whole nanoseconds, so a shorter one could be wrong by more than 1 %.
const INTERVAL_NS_MIN: f64 = 100.0;

/// 366 days.
const INTERVAL_NS_MAX: f64 = 366.0 * 86_400e9;

/// Returns the nanoseconds between two messages, or 0 for `0` and `none`, which mean no limit. A
/// number alone is for a second.
pub fn interval_ns(rate: &str) -> Result<u64, String> {
    if rate.len() > 64 {
        return Err("a rate has at most 64 bytes: write one like 10/s".into());
    }
    if ["0", "none"].iter().any(|it| rate.trim().eq_ignore_ascii_case(it)) {
        return Ok(0);
    }
    let unfit = |why: String| format!("{rate:?} is not a rate like 10/s, 100/m or 3/10s: {why}");
    let parts = rate.split_once('/').or_else(|| rate.split_once(" per "));
    let (count, period) = parts.map_or((rate, "s"), |(count, period)| (count, period.trim()));
    let one = if period.starts_with(|it: char| it.is_ascii_digit()) { "" } else { "1" };
    let period = ringway_values::duration(&format!("{one}{period}")).map_err(unfit)?;
    let count = ringway_values::number(count).map_err(unfit)?;
    if count == 0.0 {
        return Err(unfit("pause the queue to stop it, or write none to remove the limit".into()));
    }
    let interval_ns = (period.as_nanos() as f64 / count).ceil();
    if !(INTERVAL_NS_MIN..=INTERVAL_NS_MAX).contains(&interval_ns) {
        return Err(unfit("the range is from one in a year to ten million in a second".into()));
    }
    Ok(interval_ns as u64)
}

#[cfg(test)]
mod tests {
    use super::interval_ns;

    #[test]
    fn rates_are_read_or_refused() {
        let milliseconds = [
            ("10/s", 100),
            (" 10 / second ", 100),
            ("10", 100),
            ("0.5/s", 2_000),
            ("120/m", 500),
            ("4/10s", 2_500),
            ("2 per hour", 1_800_000),
            ("0", 0),
            ("None", 0),
        ];
        for (rate, ms) in milliseconds {
            assert_eq!(interval_ns(rate), Ok(ms * 1_000_000), "{rate}");
        }
        for rate in ["", "0/s", "-1/s", "10/", "/s", "1/0s", "1/M", "1/2y", "20000000/s", "nan"] {
            assert!(interval_ns(rate).is_err(), "{rate}");
        }
    }
}
