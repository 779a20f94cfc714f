//! The list of what needs attention, and the sums of the queues without figures of their own.

use super::add;
use super::durations::describe;
use super::workers::escaped;
use ringway_operator::overview::Status;
use ringway_requests::attention::Cause;
use ringway_requests::survey::Totals;

pub fn write(text: &mut String, status: &Status) {
    let labels =
        |it: Cause| format!("cause=\"{}\",severity=\"{}\"", it.name(), it.severity().name());
    describe(
        text,
        "ringway_attention",
        "gauge",
        "1 for each of the first entries of `ringway status`.",
    );
    for entry in &status.entries {
        let (labels, subject) = (labels(entry.cause), escaped(&entry.subject));
        let queue = entry.queue.as_ref().map(|it| format!(",queue=\"{it}\"")).unwrap_or_default();
        add(text, format_args!("ringway_attention{{{labels},subject=\"{subject}\"{queue}}} 1\n"));
    }
    let name = "ringway_attention_subjects";
    describe(text, name, "gauge", "All subjects that need attention, by the cause.");
    for cause in Cause::ALL {
        let count = status.causes.get(cause).unwrap_or(&0);
        add(text, format_args!("{name}{{{}}} {count}\n", labels(*cause)));
    }
}

pub fn write_rest(text: &mut String, rest: Totals) {
    for (name, help, value) in [
        ("ringway_other_queues", "Queues that have no figures of their own.", rest.queues),
        ("ringway_other_queues_ready", "Their ready messages.", rest.ready),
        ("ringway_other_queues_leased", "Their leased messages.", rest.leased),
        ("ringway_other_queues_bytes", "The bytes of their messages.", rest.bytes),
    ] {
        describe(text, name, "gauge", help);
        add(text, format_args!("{name} {value}\n"));
    }
}
