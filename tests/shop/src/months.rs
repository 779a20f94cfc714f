//! The figures of a month, and the comparison of the last month with the second.

use std::fs;
use std::path::Path;

use crate::Checked;

const NAMES: [&str; 4] = ["memory", "disk", "checkpoint", "start"];
/// The share by which a figure may grow.
const TOLERANCE: f64 = 0.1;
/// On a real host, it may grow by so many standard errors more. There, the time since the last
/// checkpoint is a matter of chance.
const STANDARD_ERRORS: f64 = 3.0;
/// The share that may stay after the peak, since tables keep some spare capacity. A real allocator
/// and real log files may keep so many KiB more.
const PEAK_TOLERANCE: f64 = 0.5;
const PEAK_SLACK_KIB: f64 = 8192.0;

/// The bytes that a server needs.
#[derive(Clone, Copy, Default, Debug)]
pub struct Figures {
    /// In memory.
    pub memory: u64,
    /// In all files.
    pub disk: u64,
    /// In the checkpoint.
    pub checkpoint: u64,
    /// Those that a start reads.
    pub start: u64,
}

impl Figures {
    /// Measures the disk and the checkpoint of a data directory.
    pub fn of_directory(path: &Path) -> Self {
        let mut figures = Self::default();
        for file in fs::read_dir(path).into_iter().flatten().flatten() {
            // The server may just have deleted it.
            let bytes = file.metadata().map_or(0, |it| it.len());
            let name = file.file_name().to_string_lossy().into_owned();
            figures.disk += bytes;
            if name.starts_with("checkpoint-") && name.ends_with(".ringway") {
                figures.checkpoint = figures.checkpoint.max(bytes);
            }
        }
        figures
    }
}

/// The figures of each day, the stored messages and the refused requests.
#[derive(Default)]
pub struct Month {
    days: Vec<[f64; 4]>,
    pub messages: u64,
    pub refusals: u64,
}

impl Month {
    pub fn add(&mut self, Figures { memory, disk, checkpoint, start }: Figures) {
        self.days.push([memory, disk, checkpoint, start].map(|bytes| bytes as f64 / 1024.0));
    }

    pub fn print_head() {
        println!("month  messages  refusals{}", NAMES.map(|it| format!("{it:>12} KiB")).concat());
    }

    pub fn print(&self, name: &str) {
        let means = [0, 1, 2, 3].map(|figure| format!("{:16.0}", self.mean(figure)));
        println!("{name:>5}{:10}{:10}{}", self.messages, self.refusals, means.concat());
    }

    /// Judges the last month.
    pub fn check_age(&self, second: &Self, is_noisy: bool) -> Checked {
        let errors = if is_noisy { STANDARD_ERRORS } else { 0.0 };
        self.compare(second, TOLERANCE, |figure| errors * self.standard_error(second, figure))
    }

    /// Judges a week after the peak.
    pub fn check_recovery(&self, second: &Self, is_noisy: bool) -> Checked {
        self.compare(second, PEAK_TOLERANCE, |_| if is_noisy { PEAK_SLACK_KIB } else { 0.0 })
    }

    /// Fails if these days have needed more than earlier ones, or have done less.
    fn compare(&self, earlier: &Self, tolerance: f64, slack: impl Fn(usize) -> f64) -> Checked {
        let mut sentences = Vec::new();
        let daily = |month: &Self| month.messages as f64 / month.days.len() as f64;
        if daily(self) <= daily(earlier) * (1.0 - TOLERANCE) {
            sentences.push("the server stores fewer messages".to_owned());
        }
        for (figure, name) in NAMES.into_iter().enumerate() {
            let (before, now) = (earlier.mean(figure), self.mean(figure));
            let most = before * (1.0 + tolerance) + slack(figure);
            let [grown, limit] = [now, most].map(|it| 100.0 * (it - before) / before.max(1.0));
            println!("{name}: {grown:+.1} % since month 2, of at most {limit:+.1} %");
            if now > most {
                sentences.push(format!("{name} has grown from {before:.0} to {now:.0} KiB"));
            }
        }
        if sentences.is_empty() { Ok(()) } else { Err(sentences.join("; ")) }
    }

    fn mean(&self, figure: usize) -> f64 {
        self.days.iter().map(|day| day[figure]).sum::<f64>() / self.days.len() as f64
    }

    /// Returns that of the mean difference between the same days of two months.
    fn standard_error(&self, other: &Self, figure: usize) -> f64 {
        let (mean, count) = (self.mean(figure) - other.mean(figure), self.days.len() as f64);
        let pairs = self.days.iter().zip(&other.days);
        let squares: f64 = pairs.map(|(a, b)| (a[figure] - b[figure] - mean).powi(2)).sum();
        (squares / (count - 1.0) / count).sqrt()
    }
}
