//! The figures of job control: how jobs have ended, limits, and schedules.

use super::add;
use super::durations::describe;
use ringway_requests::words::Summary;

/// A metric of the queues that have schedules, what it means, and its value.
type Row = (&'static str, &'static str, fn(&Summary) -> u64);

const OF_SCHEDULES: &[Row] = &[
    ("ringway_schedules", "Schedules of a queue.", |it| it.schedules),
    ("ringway_schedules_failing", "Schedules whose last run has put no message.", |it| {
        it.failing_schedules
    }),
    ("ringway_schedule_runs_left_out_total", "Runs that were left out or refused.", |it| {
        it.left_out_runs
    }),
];

/// Appends the figures of these queues.
pub fn write(text: &mut String, queues: &[(&str, &Summary)]) {
    let name = "ringway_queue_jobs_ended_total";
    describe(text, name, "counter", "Jobs with an id that have ended, by their state.");
    for (queue, summary) in queues {
        for (state, count) in &summary.ended {
            add(text, format_args!("{name}{{queue=\"{queue}\",state=\"{state}\"}} {count}\n"));
        }
    }
    let name = "ringway_queue_limit_reached";
    describe(text, name, "gauge", "1 for the limit that holds back all ready messages.");
    for (queue, summary) in queues {
        if let Some(limit) = &summary.limit {
            add(text, format_args!("{name}{{queue=\"{queue}\",limit=\"{limit}\"}} 1\n"));
        }
    }
    let name = "ringway_queue_dead_letter_target";
    describe(text, name, "gauge", "1 for the queue to which dead letters move on.");
    for (queue, summary) in queues {
        if let Some(target) = &summary.dead_letters {
            add(text, format_args!("{name}{{queue=\"{queue}\",target=\"{target}\"}} 1\n"));
        }
    }
    let name = "ringway_queue_pending_dead_letters";
    describe(text, name, "gauge", "Messages that have failed for good, and wait for room.");
    for (queue, summary) in queues.iter().filter(|(_, summary)| summary.pending_letters > 0) {
        add(text, format_args!("{name}{{queue=\"{queue}\"}} {}\n", summary.pending_letters));
    }
    for (name, help, value) in OF_SCHEDULES {
        describe(text, name, if name.ends_with("_total") { "counter" } else { "gauge" }, help);
        for (queue, summary) in queues.iter().filter(|(_, summary)| summary.schedules > 0) {
            add(text, format_args!("{name}{{queue=\"{queue}\"}} {}\n", value(summary)));
        }
    }
}
