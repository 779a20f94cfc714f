//! The page of `--html`: one file with the verdict, the charts and all figures of a result.

mod chart;
mod charts;

use ringway_measure::baseline::saved::Saved;
use ringway_measure::baseline::{loads, saved};
use ringway_measure::load::text;
use ringway_measure::runner::figure::{count, percent};
use ringway_measure::scenario::Played;

use crate::terminal;

/// Writes the page. `history` has the saved figures of earlier runs, the oldest first.
pub fn page(saved: &Saved, history: &[Saved]) -> String {
    let (Saved { about, version, host, driver, .. }, violations) = (saved, saved.violations());
    let verdict = if violations.is_empty() { "passed" } else { "failed" };
    let hosts = match saved.runs.len() {
        0 | 1 => "Load host".to_owned(),
        hosts => format!("The first of {hosts} load hosts"),
    };
    let setup = format!(
        "{hosts}: version {version}, Linux {}, {} CPUs ({}). Driver: {driver}",
        host.kernel, host.cpus, host.cpu
    );
    let mut page = format!(
        "{}<h1>Ringway: <span class={verdict}>{verdict}</span></h1>\n",
        include_str!("page.html")
    );
    page += &(paragraphs("", [about.clone(), setup]) + &paragraphs("failed", violations));
    page +=
        &paragraphs("warning", saved.all_warnings().into_iter().map(|it| format!("Warning: {it}")));
    if !saved.loads.is_empty() {
        page += &table(&loads::HEADS, saved.rows());
        page += &paragraphs("", saved.events().chain(saved.limits()));
        page += &(charts::of_loads(saved) + &shards(saved) + "<h2>Each load</h2>\n");
        page.extend(saved.loads.iter().map(details));
    }
    if !saved.figures.is_empty() {
        page += &charts::of_history(saved, history);
        page += "<h2>All figures</h2>\n<p>The median of all rounds, with the lowest and the \
                 highest. The reference is similar work without Ringway, measured beside it.</p>\n";
        page += &table(&saved::HEADS, saved.rows_of_figures());
    }
    page + "</html>\n"
}

/// Shows how the work was divided in the step with the highest rate.
fn shards(saved: &Saved) -> String {
    let rate = |step: &&[Played]| step.iter().map(|it| it.report.messages_per_second).sum::<f64>();
    let Some(step) = saved.steps().max_by_key(|it| rate(it) as u64) else { return String::new() };
    let report = &step[0].report;
    let rows = report.by_shard.iter().enumerate().map(|(at, shard)| {
        let parts = step.iter().filter_map(|it| it.report.by_shard.get(at));
        let done: f64 = parts.map(|it| it.messages_per_second).sum();
        let bar = |share: f64| format!("{} <meter value={share:.3}></meter>", percent(share));
        let busy = match shard.cpu_ns {
            0 => "unknown".to_owned(),
            _ => bar(shard.work_ns as f64 / 1e9 / report.seconds),
        };
        let share = bar(done / rate(&step).max(f64::MIN_POSITIVE));
        format!("<tr><td>{at}<td>{}<td>{share}<td>{busy}\n", count(done))
    });
    format!(
        "<h2>Load of each shard</h2>\n{}<table>\n\
         <tr><th>shard<th>operations/s<th>share of all<th>time at work\n{}</table>\n",
        paragraphs(
            "",
            (saved.loads.len() > 1).then(|| format!("In the fastest step: {}", step[0].step))
        ),
        String::from_iter(rows)
    )
}

fn details(played: &Played) -> String {
    let it = &played.report.settings;
    let name = played.about(&format!(
        "{}/s with --threads {} --connections {} --pipeline {} --batch {}",
        count(played.report.messages_per_second),
        it.threads,
        it.connections,
        it.pipeline,
        it.batch
    ));
    let [name, report] = [name, text::render(&played.report)].map(|it| escape(&it));
    format!("<details><summary>{name}</summary><pre>{report}</pre></details>\n")
}

fn paragraphs(class: &str, texts: impl IntoIterator<Item = String>) -> String {
    texts.into_iter().map(|text| format!("<p class='{class}'>{}</p>\n", escape(&text))).collect()
}

fn table(heads: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let row = |cells: Vec<String>| {
        cells.iter().fold("\n<tr>".to_owned(), |row, it| row + "<td>" + &escape(it))
    };
    format!(
        "<table>\n<tr><th>{}{}\n</table>\n",
        heads.join("<th>"),
        String::from_iter(rows.map(row))
    )
}

fn escape(text: &str) -> String {
    terminal::lines(text).replace('&', "&amp;").replace('<', "&lt;")
}
