//! Values as people write them. Flags, variables, files and HTTP all read them here, so that a text
//! has one meaning. The Python client follows the same rules: its tests read `examples.txt` too.
//!
//! An error is a sentence that quotes the text and says what to write instead.

pub mod file;

use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The largest number up to which floating-point numbers are exact.
const EXACT_MAX: f64 = (1_u64 << 53) as f64;

/// Reads a length of time: `50us`, `1.5h`, `1m 30s`.
pub fn duration(text: &str) -> Result<Duration, String> {
    let unfit = |why: &str| {
        refusal(text, &format!("is not a duration ({why})"), "write one like 50us, 15s or 2m")
    };
    // `1H30M` can only mean minutes.
    let mut units = text.split(|it: char| !it.is_alphabetic()).filter(|unit| !unit.is_empty());
    let mut before = "";
    if units.any(|unit| std::mem::replace(&mut before, unit) != "H" && unit == "M") {
        return Err(refusal(text, "is ambiguous", "write m for minutes, or month for months"));
    }
    // `humantime` would read `1 30s` as 130 seconds.
    let is_digit = |it: char| it.is_ascii_digit() || it == '.';
    let mut neighbours = text.split_whitespace().zip(text.split_whitespace().skip(1));
    if neighbours.any(|(first, next)| first.ends_with(is_digit) && next.starts_with(is_digit)) {
        return Err(unfit("a number has no unit"));
    }
    humantime::parse_duration(&text.trim().to_lowercase()).map_err(|why| unfit(&why.to_string()))
}

/// The whole milliseconds of a duration, rounded up: 0 often means "never" or "no limit".
pub fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// Reads a number of bytes: `4096`, `64KiB`, `1.5GB`.
pub fn size(text: &str) -> Result<u64, String> {
    let plain = without_separators(text).replace(char::is_whitespace, " ");
    // Without a unit, only a count is a size: `1.000` could be one byte or a thousand.
    count(text).or_else(|_| match plain.ends_with(char::is_alphabetic).then(|| plain.parse()) {
        Some(Ok(bytesize::ByteSize(u64::MAX))) => Err(refusal(text, "is too large", "write less")),
        Some(Ok(bytesize::ByteSize(bytes))) => Ok(bytes),
        _ => Err(refusal(text, "is not a size in bytes", "write one like 64KiB, 256MiB or 1GiB")),
    })
}

/// Reads a whole number from 0 on: `10000`, `10_000`, `1e4`, `10000.0`.
pub fn count(text: &str) -> Result<u64, String> {
    if let Ok(number) = text.parse() {
        return Ok(number);
    }
    let plain = unambiguous(text)?;
    let number = plain.parse().ok().or_else(|| plain.parse().ok().and_then(whole));
    number.ok_or_else(|| refusal(text, "is not a whole number", "write one from 0 on, like 1000"))
}

/// Reads a [`count`] that has to fit into a smaller type.
pub fn count_as<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    T::try_from(count(text)?).map_err(|_| refusal(text, "is too large", "write less"))
}

/// Returns a reader of a [`count`] within a range. It has no upper end if that is `u64::MAX`.
pub fn count_within<T: TryFrom<u64>>(
    range: RangeInclusive<u64>,
) -> impl Fn(&str) -> Result<T, String> + Clone {
    move |text| match (range.contains(&count(text)?), range.start(), *range.end()) {
        (true, ..) => count_as(text),
        (false, least, u64::MAX) => Err(format!("write at least {least}")),
        (false, least, most) => Err(format!("write {least} to {most}")),
    }
}

/// Reads a number that may have a fraction: `0.5`, `10_000`, `1e4`.
pub fn number(text: &str) -> Result<f64, String> {
    let number = unambiguous(text)?.parse().ok().filter(|number: &f64| number.is_finite());
    number.ok_or_else(|| refusal(text, "is not a number", "write one like 1000 or 0.5"))
}

/// Reads a percentage, with or without its sign: `2.5`, `10%`. Its point is never ambiguous.
pub fn percent(text: &str) -> Result<f64, String> {
    let number = without_separators(text.trim().trim_end_matches('%')).parse();
    number.map_err(|_| refusal(text, "is not a percentage", "write one like 10 or 2.5"))
}

/// Returns a number without its separators, unless its point may be one of them: in many countries
/// `10.000` is ten thousand.
fn unambiguous(text: &str) -> Result<String, String> {
    let plain = without_separators(text);
    match plain.split_once('.').map(|(whole, rest)| (whole.parse().unwrap_or(0), rest)) {
        Some((1..=999, "000")) => {
            Err(refusal(text, "is ambiguous", "write the number without a point"))
        }
        _ => Ok(plain),
    }
}

/// The whole number that a floating-point number is exactly, if there is one.
pub fn whole(number: f64) -> Option<u64> {
    (number.fract() == 0.0 && (0.0..=EXACT_MAX).contains(&number)).then_some(number as u64)
}

/// Reads yes or no.
pub fn switch(text: &str) -> Result<bool, String> {
    let is_among = |words: [&str; 6]| words.iter().any(|it| it.eq_ignore_ascii_case(text.trim()));
    if is_among(["true", "yes", "on", "1", "t", "y"]) {
        return Ok(true);
    }
    if is_among(["false", "no", "off", "0", "f", "n"]) {
        return Ok(false);
    }
    Err(refusal(text, "is neither yes nor no", "write true or false"))
}

/// Reads a time: `2026-12-24T08:00:00+01:00`, also with a space for the `T` or without seconds.
/// Without a zone it is in UTC. A name such as `[Europe/Berlin]` may follow the offset, as in
/// RFC 9557. The offset decides.
pub fn moment(text: &str) -> Result<SystemTime, String> {
    let example = "write one like 2026-11-21T10:00:00Z";
    read_moment(text).map(|(time, _)| time).ok_or_else(|| refusal(text, "is not a time", example))
}

/// Reads a time that must name its zone.
pub fn moment_with_zone(text: &str) -> Result<SystemTime, String> {
    let example = "write one with its zone, such as 2026-12-24T08:00:00+01:00";
    let time = read_moment(text).and_then(|(time, has_zone)| has_zone.then_some(time));
    time.ok_or_else(|| refusal(text, "is not a time", example))
}

/// Returns the time, and whether its zone is named.
fn read_moment(text: &str) -> Option<(SystemTime, bool)> {
    if let Some((time, _name)) = text.trim().strip_suffix(']').and_then(|it| it.split_once('[')) {
        return read_offset_moment(time).filter(|(_, has_zone)| *has_zone);
    }
    read_offset_moment(text)
}

fn read_offset_moment(text: &str) -> Option<(SystemTime, bool)> {
    let (day, rest) = text.trim().split_at_checked(10)?;
    let rest = rest.trim_start_matches(['T', 't', ' ']);
    let (time, zone) = rest.split_at(rest.find(['+', '-', 'Z', 'z']).unwrap_or(rest.len()));
    let hour = if time.find(':') == Some(1) { "0" } else { "" };
    let time = format!("{hour}{}", time.trim_end());
    // `humantime` reads times in UTC.
    let seconds = if time.len() == "09:00".len() { ":00" } else { "" };
    let time = humantime::parse_rfc3339(&format!("{day}T{time}{seconds}Z")).ok()?;
    if matches!(zone, "" | "Z" | "z") {
        return Some((time, !zone.is_empty()));
    }
    let (hours, minutes) = zone[1..].split_once(':')?;
    let below = |text: &str, end: u64| text.parse().ok().filter(|number: &u64| *number < end);
    let offset = Duration::from_secs(60 * (60 * below(hours, 24)? + below(minutes, 60)?));
    let time = match &zone[..1] {
        "+" => time - offset,
        "-" => time + offset,
        _ => return None,
    };
    (UNIX_EPOCH..moment_end()).contains(&time).then_some((time, true))
}

/// The start of the year 10000, from which on a time cannot be written.
pub fn moment_end() -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(253_402_300_800)
}

/// Names the first character of a text that looks like a space or a quote and is none. Web pages
/// and word processors put them into text that is then copied.
pub fn lookalike(text: &str) -> Option<String> {
    text.chars().find_map(|character| {
        let name = match character {
            '\u{a0}' | '\u{2007}' | '\u{202f}' => "a no-break space",
            '\u{200b}' | '\u{2060}' | '\u{feff}' | '\u{ad}' => "an invisible character",
            '\u{2018}'..='\u{201f}' => "a typographic quote",
            '\u{2010}'..='\u{2015}' | '\u{2212}' => "a typographic dash",
            _ if character.is_whitespace() && !character.is_ascii() => "a typographic space",
            _ => return None,
        };
        Some(format!("{name} (U+{:04X})", u32::from(character)))
    })
}

/// A number without the spaces around it, and without underscores between its digits.
fn without_separators(text: &str) -> String {
    let text = text.trim();
    let is_digit = |it: char| it.is_ascii_digit();
    let mut neighbours = text.split('_').zip(text.split('_').skip(1));
    match neighbours.all(|(first, next)| first.ends_with(is_digit) && next.starts_with(is_digit)) {
        true => text.replace('_', ""),
        false => text.to_owned(),
    }
}

fn refusal(text: &str, fault: &str, remedy: &str) -> String {
    match lookalike(text) {
        Some(character) => format!("'{text}' {fault}, and has {character}: {remedy}"),
        None => format!("'{text}' {fault}: {remedy}"),
    }
}

/// `1 queue`, `2 queues`.
pub fn several(count: u64, what: &str) -> String {
    format!("{count} {what}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_example_has_its_meaning() {
        let lines = include_str!("../examples.txt").lines();
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let [kind, text, meaning] = line.split('|').map(str::trim).collect::<Vec<_>>()[..]
            else {
                panic!("{line} has not three columns")
            };
            let text = text.trim_matches('"').replace("<nbsp>", "\u{a0}");
            let since = |time: SystemTime| time.duration_since(UNIX_EPOCH).expect("after 1970");
            let read = match kind {
                "duration" => duration(&text).map(milliseconds),
                "size" => size(&text),
                "count" => count(&text),
                "switch" => switch(&text).map(u64::from),
                "moment" => moment(&text).map(since).map(milliseconds),
                _ => panic!("{kind} is no kind of value"),
            };
            match meaning.strip_prefix("refused") {
                Some(words) => {
                    let why = read.expect_err(line);
                    let cause = words.trim_start_matches(": ");
                    assert!(why.contains(cause) && why.contains("write"), "{line}: {why}");
                }
                None => assert_eq!(read, Ok(meaning.parse().expect("a number")), "{line}"),
            }
        }
    }
}
