//! A year of a busy shop, after which its server must be as healthy as a new one.
//!
//! This file has the calendar. `shop` has the queues and knows which messages they owe, `link`
//! sends its requests, and `months` compares the figures. The simulator and `ringway-chaos` each
//! provide a [`Host`].

mod link;
mod months;
mod shop;

use ringway_checker::chance::Chance;

pub use months::Figures;
use months::Month;
use shop::Shop;

/// The months of a year.
pub const MONTHS: u64 = 12;
/// The days after which the calendar repeats. A month is a multiple, so all months are alike.
pub const WEEK_DAYS: u64 = 6;
/// Consumers work so many times in a day.
const SHIFTS: u64 = 3;
/// The weeks after the year: that of the peak, one to recover, and one that is judged.
pub const PEAK_WEEKS: u64 = 3;
/// The peak is a burst that goes on until the server refuses it, or for so many usual ones.
const PEAK_BURSTS: u64 = 40;
/// After the year, all messages have to arrive within so many days.
const CLOSING_DAYS: u64 = 2 * WEEK_DAYS;

/// An error is a sentence about a violation, and ends the year.
pub type Checked<T = ()> = Result<T, String>;

/// A server with a data directory, its clocks, and one connection to it.
pub trait Host {
    /// Replaces the connection by a new one.
    fn connect(&mut self) -> Checked;
    /// Sends all bytes.
    fn send(&mut self, bytes: &[u8]) -> Checked;
    /// Appends at least one received byte. Fails if the server stays silent.
    fn receive(&mut self, bytes: &mut Vec<u8>) -> Checked;
    /// Returns a monotonic time.
    fn now_ms(&self) -> u64;
    /// Lets time pass.
    fn pass(&mut self, ms: u64) -> Checked;
    /// Sets the wall clock of the server ahead of the right time.
    fn set_wall_ahead(&mut self, seconds: i64) -> Checked;
    /// Stops or kills the server, and starts it again.
    fn restart(&mut self, crashes: bool) -> Checked;
    /// Measures the server between two days. This may end the connection.
    fn measure(&mut self) -> Checked<Figures>;
}

/// The size of a year.
#[derive(Clone, Copy, Debug)]
pub struct Year {
    /// With an odd seed, the server restarts each week. With an even one it restarts only after the
    /// year, because a restart hides leaks.
    pub seed: u64,
    /// The weeks of a month.
    pub weeks: u64,
    /// The length of a day. All delays and retention times follow from it.
    pub day_ms: u64,
    /// The orders of a day. Each causes about six messages.
    pub orders: u64,
    /// Whether the figures depend on the timing of a real host.
    pub is_noisy: bool,
    /// A mistake of the shop that must be found.
    pub mistake: Option<Mistake>,
}

/// Shows that the checks can fail.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mistake {
    /// The queues of sales are never deleted.
    Leak,
    /// A queue is purged.
    Loss,
}

impl Year {
    /// Returns the room for messages that usual days fit into, and the peak does not.
    pub fn disk_bytes(&self) -> u64 {
        self.orders * (40 << 10)
    }

    /// Plays the year, and prints a row for each month.
    pub fn play(self, host: &mut dyn Host) -> Checked {
        let restarts = if self.has_restarts() { "a restart each week" } else { "no restart" };
        let (Self { seed, orders, .. }, days) = (self, self.weeks * WEEK_DAYS);
        println!("seed {seed}: months of {days} days, {orders} orders a day, {restarts}");
        Month::print_head();
        let mut chance = Chance::new(seed);
        let (mut shop, mut months) = (Shop::open(self, host, chance.fork())?, Vec::new());
        // On day 0 the clock is behind, and a start with the right time would end all deadlines.
        let restart_day = self.has_restarts().then_some(chance.between(1, WEEK_DAYS - 1));
        for number in 1..=MONTHS + PEAK_WEEKS {
            let (name, days) = match number.saturating_sub(MONTHS) {
                0 => (number.to_string(), days),
                1 => ("peak".to_owned(), WEEK_DAYS),
                week => (format!("+{}w", week - 1), WEEK_DAYS),
            };
            shop.link.may_be_full = (MONTHS + 1..MONTHS + PEAK_WEEKS).contains(&number);
            let (mut month, first) = (Month::default(), shop.number);
            for day in 0..days {
                let plan = Day {
                    of_week: day % WEEK_DAYS,
                    bursts: if (number, day) == (MONTHS + 1, 1) { PEAK_BURSTS } else { 1 },
                    crashes: (restart_day == Some(day % WEEK_DAYS)).then(|| chance.once_in(2)),
                };
                let figures = plan.play(&mut shop, self.day_ms);
                month.add(figures.map_err(|why| format!("month {name}, day {day}: {why}"))?);
            }
            month.messages = std::mem::take(&mut shop.messages);
            month.refusals = std::mem::take(&mut shop.link.refusals);
            month.print(&name);
            if !shop.link.may_be_full {
                shop.check_delivered(first)?;
            }
            if number == MONTHS {
                month.check_age(&months[1], self.is_noisy)?;
            } else if number == MONTHS + PEAK_WEEKS {
                month.check_recovery(&months[1], self.is_noisy)?;
            }
            months.push(month);
        }
        self.close(&mut shop).map_err(|why| format!("at the end: {why}"))
    }

    fn has_restarts(&self) -> bool {
        self.seed % 2 == 1
    }

    /// Crashes the server, and takes all messages that it still owes.
    fn close(&self, shop: &mut Shop<'_>) -> Checked {
        shop.restart(true)?;
        for _ in 0..CLOSING_DAYS {
            shop.work(false)?;
            if shop.check_delivered(u64::MAX).is_ok() {
                break;
            }
            shop.link.host.pass(self.day_ms.max(1_000))?;
        }
        shop.check_delivered(u64::MAX)
    }
}

/// The events of one day.
struct Day {
    of_week: u64,
    bursts: u64,
    /// Whether its restart is a crash, if it has one.
    crashes: Option<bool>,
}

impl Day {
    fn play(&self, shop: &mut Shop<'_>, day_ms: u64) -> Checked<Figures> {
        let began_ms = shop.link.host.now_ms();
        let figures = shop.link.host.measure()?;
        shop.link.connect()?;
        shop.begin_day()?;
        shop.burst(self.bursts)?;
        for shift in 1..=SHIFTS {
            match (self.of_week, shift, self.crashes) {
                (0, 1, _) => shop.link.host.set_wall_ahead(-7_200)?,
                (0, 3, _) => shop.link.host.set_wall_ahead(3_600)?,
                (3, 3, _) => shop.link.host.set_wall_ahead(0)?,
                (_, 2, Some(crashes)) => shop.restart(crashes)?,
                _ => {}
            }
            shop.work(matches!(self.of_week, 1 | 2))?;
            let host = &mut *shop.link.host;
            host.pass((began_ms + day_ms * shift / SHIFTS).saturating_sub(host.now_ms()))?;
        }
        Ok(figures)
    }
}
