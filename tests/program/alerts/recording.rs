//! Stretches a few scrapes of real servers over many minutes, and has promtool judge them.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use crate::command::Finished;
use crate::waiting::succeeds;

pub const RULES: &str = include_str!("../../../deploy/alerts.yml");
/// Longer than anything here takes on a slow and busy machine.
const PATIENCE: Duration = Duration::from_secs(150);
/// Minutes for which a state lasts: more than any rule needs.
const MINUTES: usize = 25;
/// These causes depend on the host of the tests, so they only count in cases that provoke them.
const OF_THIS_HOST: [&str; 4] = ["cpu_taken", "disk_low", "hot_shard", "shards_busy"];

/// Returns the body of a response, unless there is none or its status is an error.
pub fn curl(arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("curl");
    command.args(["-sf", "-m", "60", "--noproxy", "*"]).args(arguments);
    let finished = Finished::new(command.output().expect("curl is there"));
    (finished.code == Some(0)).then_some(finished.stdout)
}

/// The samples of some targets at one time, with the labels that Prometheus adds.
#[derive(Clone, Debug, Default)]
pub struct Scrape(BTreeMap<String, f64>);

impl Scrape {
    pub fn of(addresses: &[&str]) -> Self {
        let of_target = |address: &&str| {
            let page = curl(&[&format!("http://{address}/metrics")]);
            Self::of_page(address, page.as_deref()).0
        };
        Self(addresses.iter().flat_map(of_target).collect())
    }

    /// Scrapes until the samples are as they should be.
    pub fn when(addresses: &[&str], mut is_reached: impl FnMut(&Self) -> bool) -> Self {
        succeeds("the state is reached", PATIENCE, || {
            let scrape = Self::of(addresses);
            if is_reached(&scrape) { Ok(scrape) } else { Err(format!("{scrape:?}")) }
        })
    }

    /// `page` is `None` if the target has not answered with 200.
    pub fn of_page(instance: &str, page: Option<&str>) -> Self {
        let up = if page.is_some() { "up 1" } else { "up 0" };
        let lines = page.unwrap_or_default().lines().chain([up]);
        let samples = lines.filter(|line| !line.starts_with('#') && !line.contains("_bucket{"));
        let samples = samples.map(|line| {
            let (series, value) = line.rsplit_once(' ').expect("a series and its value");
            let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
            let series = format!("{name}{{job=\"ringway\",instance=\"{instance}\",{labels}");
            (series, value.parse().expect("a number"))
        });
        Self(samples.collect())
    }

    /// Returns the same samples with an uptime that is a minute longer.
    pub fn later(&self) -> Self {
        Recording::of(self).minutes.swap_remove(1)
    }

    /// Returns the same samples with another value in the series that contain both texts.
    pub fn with(&self, texts: [&str; 2], value: f64) -> Self {
        let is_it = |series: &str| texts.iter().all(|text| series.contains(text));
        let samples =
            self.0.iter().map(|(it, old)| (it.clone(), if is_it(it) { value } else { *old }));
        Self(samples.collect())
    }

    /// Returns the same samples without the entries of a cause.
    pub fn without(mut self, cause: &str) -> Self {
        self.0.retain(|it, _| !it.starts_with("ringway_attention{") || !it.contains(cause));
        self.with(["ringway_attention_subjects", cause], 0.0)
    }

    /// Returns the number of entries with a cause, over all targets.
    pub fn entries(&self, cause: &str) -> usize {
        let label = format!("cause=\"{cause}\"");
        self.0
            .keys()
            .filter(|it| it.starts_with("ringway_attention{") && it.contains(&label))
            .count()
    }

    /// Returns the sum of a metric over all targets and labels; it has no `ringway_` in front.
    pub fn sum(&self, metric: &str) -> f64 {
        let start = format!("ringway_{metric}{{");
        self.0.iter().filter(|(series, _)| series.starts_with(&start)).map(|it| it.1).sum()
    }
}

/// One scrape for each minute.
#[derive(Default)]
pub struct Recording {
    minutes: Vec<Scrape>,
    provoked: &'static str,
}

impl Recording {
    /// A state in which nothing happens.
    pub fn of(scrape: &Scrape) -> Self {
        Self::repeating(scrape, scrape)
    }

    /// What has happened between two scrapes happens again in each minute.
    pub fn repeating(before: &Scrape, after: &Scrape) -> Self {
        let at = |minute: usize| {
            let mut scrape = after.clone();
            for (series, value) in &mut scrape.0 {
                let grown = *value - before.0.get(series).unwrap_or(&0.0);
                if series.contains("_total{") {
                    *value += grown.max(0.0) * minute as f64;
                } else if series.starts_with("ringway_uptime_seconds{") {
                    *value += 60.0 * minute as f64;
                }
            }
            scrape
        };
        Self { minutes: (0..MINUTES).map(at).collect(), provoked: "" }
    }

    /// Continues with one minute for each scrape.
    pub fn then(mut self, scrapes: &[Scrape]) -> Self {
        self.minutes.extend_from_slice(scrapes);
        self
    }

    /// Continues with a state in which nothing happens.
    pub fn then_for_long(self, scrape: &Scrape) -> Self {
        self.then(&Self::of(scrape).minutes)
    }

    /// Keeps a cause that depends on the host.
    pub fn with(self, provoked: &'static str) -> Self {
        Self { provoked, ..self }
    }

    /// Asserts that exactly these alerts fire at some time. One that fires twice is named twice.
    #[track_caller]
    pub fn fires(&self, alerts: &[&str]) {
        let mut counts = BTreeMap::<_, u32>::new();
        alerts.iter().for_each(|alert| *counts.entry(alert).or_default() += 1);
        let samples = counts.iter().map(|(alert, count)| {
            json!({"labels": format!("{{alertname=\"{alert}\"}}"), "value": count})
        });
        let fired = r#"count by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1d]))"#;
        self.answers(&[(fired.to_owned(), samples.collect())]);
    }

    /// Asserts that each query has these samples in the last minute.
    #[track_caller]
    pub fn answers(&self, queries: &[(String, Value)]) {
        let last = format!("{}m", self.minutes.len() - 1);
        let cases = queries.iter().map(
            |(query, samples)| json!({"expr": query, "eval_time": last, "exp_samples": samples}),
        );
        let is_read =
            |name: &str| RULES.contains(name) || queries.iter().any(|it| it.0.contains(name));
        let mut series: Vec<_> = self.minutes.iter().flat_map(|scrape| scrape.0.keys()).collect();
        series.sort();
        series.dedup();
        for cause in OF_THIS_HOST.into_iter().filter(|cause| *cause != self.provoked) {
            series.retain(|series| !series.contains(&format!("cause=\"{cause}\"")));
        }
        series.retain(|series| series.split('{').next().is_some_and(is_read));
        let series = series.into_iter().map(|series| {
            let value = |it: &Scrape| it.0.get(series).map_or("stale".to_owned(), f64::to_string);
            let values: Vec<_> = self.minutes.iter().map(value).collect();
            json!({"series": series, "values": values.join(" ")})
        });
        let test = json!({
            "rule_files": [concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/alerts.yml")],
            "tests": [{
                "interval": "1m",
                "input_series": series.collect::<Value>(),
                "promql_expr_test": cases.collect::<Value>(),
            }],
        });
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(&file, test.to_string()).expect("written");
        let output = Command::new("promtool").args(["test", "rules"]).arg(file.path()).output();
        Finished::new(output.expect("promtool is installed")).well();
    }
}
