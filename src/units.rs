//! Settings as people write them: durations, sizes, CPU lists, and words that stand for numbers.
//!
//! Each type reads one text form and writes it back, so that flags, environment, file and
//! `--print-config` agree.

use std::fmt::{self, Display};
use std::str::FromStr;

pub use ringway_command::units::{Size, Span, count, count_within};
use ringway_shards::machine::affinity;
use ringway_shards::queue::Quota;
use serde::{Serialize, Serializer};

use crate::values;

/// How many shards: a number, or `auto` for as many as suit the CPUs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ShardCount {
    /// As many as suit the CPUs.
    Auto,
    /// Exactly so many.
    Exactly(u64),
}

impl FromStr for ShardCount {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match &*text.to_lowercase() {
            "auto" => Ok(Self::Auto),
            _ => values::count(text).map(Self::Exactly).map_err(|_| {
                format!("'{text}' is not a number of shards: write one like 4, or auto")
            }),
        }
    }
}

impl Display for ShardCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => f.write_str("auto"),
            Self::Exactly(count) => count.fmt(f),
        }
    }
}

/// How much memory the server may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Memory {
    /// A part of what the process may have.
    Auto,
    /// Exactly so many bytes.
    Exactly(Size),
}

impl FromStr for Memory {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match &*text.to_lowercase() {
            "auto" => Ok(Self::Auto),
            _ => text.parse().map(Self::Exactly).map_err(|why| format!("{why}, or auto")),
        }
    }
}

impl Display for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => f.write_str("auto"),
            Self::Exactly(size) => size.fmt(f),
        }
    }
}

/// Logical CPUs as the kernel numbers them: `0-3,8`. Empty for every allowed one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CpuList(pub Vec<usize>);

impl FromStr for CpuList {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.trim() {
            "" => Ok(Self::default()),
            text => affinity::parse_cpu_list(text).map(Self).map_err(|error| error.to_string()),
        }
    }
}

impl Display for CpuList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&affinity::format_cpu_list(&self.0))
    }
}

/// Quotas: `orders/=100000,1GiB logs.=0,256MiB` are two. A prefix, then the most messages and the
/// most bytes that all queues whose names start with it may hold together; 0 is no limit.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct QuotaList(pub Vec<Quota>);

impl QuotaList {
    /// One list of several, as flags are given several times.
    pub fn join<S: Serializer>(lists: &[Self], serializer: S) -> Result<S::Ok, S::Error> {
        let all = lists.iter().flat_map(|list| list.0.iter().cloned()).collect();
        Self(all).serialize(serializer)
    }
}

impl FromStr for QuotaList {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let quota = |word: &str| {
            let (prefix, bounds) = word.split_once('=')?;
            let (messages, bytes) = bounds.split_once(',')?;
            let (messages_max, Size(bytes_max)) = (count(messages).ok()?, bytes.parse().ok()?);
            Some(Quota { prefix: prefix.to_owned(), messages_max, bytes_max })
        };
        let quotas = text.split_whitespace().map(quota);
        quotas.collect::<Option<_>>().map(Self).ok_or_else(|| {
            format!("'{text}' is no quota: write PREFIX=MESSAGES,BYTES, like orders/=100000,1GiB")
        })
    }
}

impl Display for QuotaList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, quota) in self.0.iter().enumerate() {
            let Quota { prefix, messages_max, bytes_max } = quota;
            let space = if index > 0 { " " } else { "" };
            write!(f, "{space}{prefix}={messages_max},{}", Size(*bytes_max))?;
        }
        Ok(())
    }
}

ringway_command::as_text!(Memory ShardCount CpuList QuotaList);

#[cfg(test)]
mod tests {
    use super::*;

    /// The text is read, and written as `shown`.
    fn check<T: FromStr<Err = String> + Display>(text: &str, shown: &str) {
        assert_eq!(text.parse::<T>().map(|value| value.to_string()), Ok(shown.to_owned()));
    }

    /// The text is refused with a sentence that quotes it and gives an example.
    fn refuse<T: FromStr<Err = String> + Display>(text: &str) {
        let sentence = text.parse::<T>().map(|value| value.to_string()).expect_err(text);
        assert!(sentence.contains("write"), "{sentence}");
    }

    #[test]
    fn durations() {
        check::<Span>("50us", "50us");
        check::<Span>("90s", "1m 30s");
        check::<Span>("0s", "0s");
        assert_eq!("1m 30s".parse::<Span>().map(Span::ms), Ok(90_000));
        check::<Span>("30 Sec", "30s");
        check::<Span>("500MS", "500ms");
        refuse::<Span>("50");
        refuse::<Span>("soon");
        refuse::<Span>("-1s");
        let hour = Span::within(1, 3_600_000);
        assert_eq!(hour("1h"), Ok(Span::of_ms(3_600_000)));
        assert_eq!(hour("61m"), Err("write 1ms to 1h".to_owned()));
        assert!(
            hour("0s").is_err() && hour("soon").is_err_and(|sentence| sentence.contains("soon"))
        );
    }

    #[test]
    fn sizes() {
        check::<Size>("1GiB", "1GiB");
        check::<Size>("1536 KiB", "1536KiB");
        check::<Size>("1000", "1000");
        check::<Size>("1MB", "1000000");
        check::<Size>("256 mib", "256MiB");
        refuse::<Size>("big");
        refuse::<Size>("-1");
    }

    #[test]
    fn shard_counts_and_ports() {
        check::<ShardCount>("auto", "auto");
        check::<ShardCount>("Auto", "auto");
        check::<ShardCount>("12", "12");
        refuse::<ShardCount>("all");
    }

    #[test]
    fn quota_lists() {
        check::<QuotaList>("orders/=100000,1GiB", "orders/=100000,1GiB");
        check::<QuotaList>(" a.=0,1MB  =5,0 ", "a.=0,1000000 =5,0");
        check::<QuotaList>("", "");
        refuse::<QuotaList>("orders");
        refuse::<QuotaList>("orders=5");
        refuse::<QuotaList>("orders=many,1GiB");
    }

    #[test]
    fn cpu_lists() {
        check::<CpuList>("0-3,8", "0-3,8");
        check::<CpuList>("8, 1,0", "8,1,0");
        check::<CpuList>("", "");
        refuse::<CpuList>("3-1");
        refuse::<CpuList>("x");
    }
}
