//! Counts and rates of a load as people type them: `10k`, `2.5M`, `100/s`, `6000/min`.

use ringway_command::values;

/// Reads a number for each second.
pub fn rate(text: &str) -> Result<f64, String> {
    let (amount, unit) = text.split_once('/').unwrap_or((text, "s"));
    let unit = unit.trim().to_lowercase();
    let time = values::duration(&unit).or_else(|_| values::duration(&format!("1{unit}")));
    if amount.trim().ends_with('m') {
        return Err(format!("'{text}' is ambiguous: write M for millions, or /min for a minute"));
    }
    match time.ok().filter(|time| !time.is_zero() && unit.ends_with(char::is_alphabetic)) {
        Some(time) => Ok(values::number(&with_exponent(amount))? / time.as_secs_f64()),
        None => Err(format!("'{text}' is not a rate: write one like 100/s, 10k or 2.5M")),
    }
}

/// Reads a whole number.
pub fn count<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    values::count_as(&with_exponent(text))
}

/// Writes `10k` as `10e3`. Any other text stays as it is, so that an error quotes it.
fn with_exponent(text: &str) -> String {
    let scaled = [('k', 3), ('K', 3), ('M', 6), ('G', 9)].map(|(letter, exponent)| {
        let number = values::number(text.trim().strip_suffix(letter)?).ok()?;
        Some(format!("{number}e{exponent}"))
    });
    scaled.into_iter().flatten().next().unwrap_or_else(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_has_many_spellings_and_one_meaning() {
        for text in ["1100", "1.1k", "1.1 K/s", "0.0011M", "1_100 / sec", "66k/min", "11k/10s"] {
            assert_eq!(rate(text), Ok(1100.0), "{text}");
        }
        for text in ["k", "5m", "10,000", "10.000k", "10/", "10/0s", "10/2", "10 MB/s", "inf"] {
            assert!(rate(text).is_err_and(|why| why.contains("write")), "{text}");
        }
        assert_eq!((count("10k"), count::<u32>("0.0005k").is_err()), (Ok(10_000_u32), true));
    }
}
