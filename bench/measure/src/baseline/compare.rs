//! Two saved runs, figure by figure, with a verdict.

use std::collections::BTreeMap;

use comfy_table::Cell;
use serde::Serialize;

use super::change::{Change, rounds_for};
use super::saved::{Saved, Series};
use crate::runner::figure::{Figure, digits};
use crate::runner::spread::Spread;
use ringway_command::table::{markdown, right};

/// More rounds than this are not worth proposing.
const ROUNDS_MAX: usize = 200;
/// What certainly got worse by less than so many times its limit passes. With the usual limit of 20
/// % that is 25 %.
const TOLERATED_TIMES: f64 = 1.25;
/// A figure that got worse by more than its limit is a regression if it certainly got worse by more
/// than this part of the limit.
const CERTAIN_TIMES: f64 = 0.5;

/// How much worse a figure may get, in percent.
#[derive(Clone, Debug, Default)]
pub struct Limits {
    /// For all, instead of the usual ones.
    pub all: Option<f64>,
    /// For single figures, by name.
    pub by_name: BTreeMap<String, f64>,
}

impl Limits {
    /// Tails depend on what else the host does, even beside a reference.
    fn of(&self, series: &Series) -> f64 {
        let usual = match series.figure {
            Figure::P99Ns if series.noise.is_none() => 50.0,
            Figure::P999Ns => 200.0,
            _ => 20.0,
        };
        self.by_name.get(&series.name).copied().or(self.all).unwrap_or(usual)
    }
}

/// What is said of one figure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case", tag = "verdict")]
pub enum Verdict {
    /// It got worse by less than its limit, if at all.
    Pass,
    /// It got worse by more than its limit.
    Regression,
    /// Neither is certain: so many more rounds of each run would decide.
    TooNoisy {
        /// Rounds to add; 0 for a load, which has none.
        more_rounds: usize,
    },
    /// The later run lacks it.
    Missing,
}

/// One figure of both runs.
#[derive(Debug, Serialize)]
pub struct Line {
    /// Scenario and row.
    pub name: String,
    figure: Figure,
    before: Option<f64>,
    after: Option<f64>,
    /// Against the reference of the host, percent; more than 0 is worse.
    pub worse_percent: Option<f64>,
    limit_percent: f64,
    /// The conclusion.
    #[serde(flatten)]
    pub verdict: Verdict,
}

/// Compares every figure of `before` with the same of `after`.
///
/// # Errors
/// When a limit names a figure that neither run has.
pub fn compare(before: &Saved, after: &Saved, limits: &Limits) -> Result<Vec<Line>, String> {
    let (before, after) = (&before.comparable(), &after.comparable());
    let has = |run: &[Series], name: &str| run.iter().any(|series| series.name == name);
    let is_unknown = |name: &&String| !has(before, name) && !has(after, name);
    if let Some(name) = limits.by_name.keys().find(is_unknown) {
        return Err(format!("no figure is called {name:?}; the report names them"));
    }
    let line = |series: &Series| {
        let later = after.iter().find(|later| later.name == series.name);
        let limit_percent = limits.of(series);
        let (verdict, worse) = match later {
            None => (Verdict::Missing, None),
            Some(later) if series.noise.is_some() => judge_loads(series, later, limit_percent),
            Some(later) => judge(&series.badness(), &later.badness(), limit_percent),
        };
        Line {
            name: series.name.clone(),
            figure: series.figure,
            before: median(series),
            after: later.and_then(median),
            worse_percent: worse.map(|share| share * 100.0),
            limit_percent,
            verdict,
        }
    };
    Ok(before.iter().map(line).collect())
}

fn median(series: &Series) -> Option<f64> {
    let ours: Vec<f64> = series.rounds.iter().map(|round| round.ours).collect();
    Spread::of(&ours).map(|spread| spread.median)
}

/// Compares two single runs. It cannot tell if a part of the earlier one was as bad as the later.
fn judge_loads(before: &Series, after: &Series, limit_percent: f64) -> (Verdict, Option<f64>) {
    let [from, to] = [before, after].map(|it| median(it).unwrap_or(0.0));
    let worse = before.figure.worsening(from, to);
    let verdict = match before.noise {
        _ if 100.0 * worse <= limit_percent => Verdict::Pass,
        Some(noise) if (to - from).abs() < noise.negligible => Verdict::Pass,
        Some(noise) if worse <= noise.share => Verdict::TooNoisy { more_rounds: 0 },
        _ => Verdict::Regression,
    };
    (verdict, Some(worse))
}

/// Applies the limit to the estimate, and asks the bounds of its interval whether noise could have
/// moved it over the limit.
fn judge(before: &[f64], after: &[f64], limit_percent: f64) -> (Verdict, Option<f64>) {
    let rounds = before.len().min(after.len());
    let Some(change) = Change::between(before, after) else {
        return (Verdict::TooNoisy { more_rounds: 5_usize.saturating_sub(rounds).max(1) }, None);
    };
    let limit = (limit_percent / 100.0).ln_1p();
    let [certain, tolerated] = [CERTAIN_TIMES, TOLERATED_TIMES].map(|times| limit * times);
    let is_over = change.estimate > limit;
    let verdict = if is_over && change.lowest > certain {
        Verdict::Regression
    } else if !is_over && change.highest <= tolerated {
        Verdict::Pass
    } else {
        let wanted = if is_over { change.estimate - certain } else { tolerated - change.estimate };
        let needed = rounds_for(rounds, change.uncertainty(), wanted).min(ROUNDS_MAX);
        Verdict::TooNoisy { more_rounds: needed.saturating_sub(rounds).max(1) }
    };
    (verdict, Some(change.estimate.exp_m1()))
}

/// Whether two runs like this one can be compared: if both bounds are so near to the estimate, two
/// runs of one build pass.
pub(super) fn is_precise(series: &Series) -> bool {
    let values = series.badness();
    let limit = (Limits::default().of(series) / 100.0).ln_1p();
    Change::between(&values, &values).is_some_and(|change| change.uncertainty() <= limit / 2.0)
}

/// The comparison in Markdown; long cells are broken for a terminal.
pub fn text(lines: &[Line], fits_terminal: bool) -> String {
    let cells = |line: &Line| {
        let show = |value: Option<f64>| value.map_or("-".to_owned(), |it| line.figure.show(it));
        let worse = line.worse_percent.map_or("-".to_owned(), |percent| format!("{percent:+.1} %"));
        let verdict = match line.verdict {
            Verdict::Pass => String::new(),
            Verdict::Regression => "REGRESSION".to_owned(),
            Verdict::TooNoisy { more_rounds: 0 } => "too noisy".to_owned(),
            Verdict::TooNoisy { more_rounds } => format!("too noisy: {more_rounds} more rounds"),
            Verdict::Missing => "MISSING in the later run".to_owned(),
        };
        vec![
            Cell::new(ringway_command::terminal::line(&line.name)),
            right(show(line.before)),
            right(show(line.after)),
            right(worse),
            right(format!("{} %", digits(line.limit_percent))),
            Cell::new(verdict),
        ]
    };
    let heads = ["figure", "before", "after", "worse", "limit", ""];
    markdown(&heads, lines.iter().map(cells), fits_terminal).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(before: &[f64], after: &[f64], limit_percent: f64) -> Verdict {
        judge(before, after, limit_percent).0
    }

    #[test]
    fn verdicts_need_certainty() {
        let steady = [0.0, 0.01, -0.01, 0.02, -0.02];
        let moved = |percent: f64| steady.map(|value| value + (percent / 100.0).ln_1p());
        for (percent, expected) in [
            (-60.0, Verdict::Pass),
            (0.0, Verdict::Pass),
            (15.0, Verdict::Pass),
            (25.0, Verdict::Regression),
        ] {
            assert_eq!(verdict(&steady, &moved(percent), 20.0), expected, "{percent} % worse");
        }
        let wild = [0.0, 0.9, -0.9, 0.5, -0.5];
        let Verdict::TooNoisy { more_rounds } = verdict(&wild, &wild, 20.0) else {
            panic!("it cannot tell");
        };
        assert!(more_rounds > 20, "{more_rounds}");
        let few = verdict(&steady[..2], &steady[..2], 20.0);
        assert_eq!(few, Verdict::TooNoisy { more_rounds: 3 });
    }

    /// Each of many pairs of runs of one build passes, and a clear slowdown always shows.
    #[test]
    fn noise_of_five_percent_hides_nothing() {
        let mut state = 7_u64;
        let mut noise = |_: i32| {
            // The sum of uniform numbers is nearly normal; its deviation here is 5 %.
            let sum: f64 = (0..12)
                .map(|_| {
                    state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    (state >> 33) as f64 / f64::from(1_u32 << 31)
                })
                .sum();
            (sum - 6.0) * 0.05
        };
        for _ in 0..200 {
            let (before, after) = ([0; 12].map(&mut noise), [0; 12].map(&mut noise));
            let slower = after.map(|value| value + 1.33_f64.ln());
            let verdicts = [after, slower].map(|later| verdict(&before, &later, 20.0));
            assert_eq!(verdicts, [Verdict::Pass, Verdict::Regression], "{before:?} {after:?}");
        }
    }
}
