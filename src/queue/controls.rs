//! The limits of a queue and the tracking of its jobs, as flags and as rows.

use clap::Args;
use ringway_client::{Code, Controls, QueueId, WORKFLOW_SUFFIX};
use ringway_jobs::interval_ns;
use ringway_protocol::limits::DURATION_MS_MAX;
use ringway_protocol::name::DEAD_LETTER_SUFFIX;

use super::{Session, failure};
use crate::failure::Failure;
use crate::units::{Span, count};
use crate::values;

#[derive(Args)]
#[command(next_help_heading = "Job control (0 removes a setting)")]
pub struct ControlArguments {
    /// Most deliveries in a time, to all consumers of a group together: 10/s, 100/m, 3/10s
    #[arg(long, value_name = "RATE", allow_hyphen_values = true, value_parser = rate)]
    rate: Option<String>,

    /// Most messages that all consumers of a group have at once
    #[arg(long, value_name = "N", value_parser = count::<u32>)]
    concurrency: Option<u32>,

    /// The rate of each tenant
    #[arg(long, value_name = "RATE", allow_hyphen_values = true, value_parser = rate)]
    tenant_rate: Option<String>,

    /// The concurrency of each tenant
    #[arg(long, value_name = "N", value_parser = count::<u32>)]
    tenant_concurrency: Option<u32>,

    /// Give each job an id, and keep its outcome this long for `ringway job`
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true,
        value_parser = Span::within(0, DURATION_MS_MAX))]
    track: Option<Span>,

    /// Move dead letters on from NAME.dead to this queue
    #[arg(long, value_name = "QUEUE")]
    dead_letters: Option<String>,

    /// Let a take get several messages of one key, which its consumer processes in order
    #[arg(
        long,
        value_name = "YES",
        value_parser = values::switch,
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    key_batches: Option<bool>,
}

fn rate(text: &str) -> Result<String, String> {
    interval_ns(text).map(|ns| if ns == 0 { "0" } else { text }.to_owned())
}

impl ControlArguments {
    /// Returns the controls that were given. They need a request of their own, so those that the
    /// queue cannot have are refused here, before anything has changed.
    pub fn given(&self, name: &str, spread: Option<u16>) -> Result<Option<Controls>, Failure> {
        let controls = Controls {
            rate: self.rate.clone(),
            concurrency: self.concurrency,
            tenant_rate: self.tenant_rate.clone(),
            tenant_concurrency: self.tenant_concurrency,
            track_ms: self.track.map(|span| values::milliseconds(span.0)),
            dead_letters: self
                .dead_letters
                .clone()
                .map(|it| if it == "0" { String::new() } else { it }),
            key_batches: self.key_batches,
        };
        let sets_one =
            flags(&controls).any(|(_, value)| !["0", "0s", "", "false"].contains(&&*value));
        if sets_one && spread > Some(1) {
            let sentence = "a spread queue has no limits and no other job control";
            return Err(Failure::usage(sentence, "leave out --spread"));
        }
        if sets_one && (name.ends_with(DEAD_LETTER_SUFFIX) || name.ends_with(WORKFLOW_SUFFIX)) {
            let sentence = "queues of dead letters and workflows have no limits or job control";
            return Err(Failure::usage(sentence, "name the queue in which the jobs run"));
        }
        Ok((controls != Controls::default()).then_some(controls))
    }
}

/// Returns the controls of a queue. A server without job control has none.
pub fn read(session: &Session, queue: QueueId) -> Result<Controls, Failure> {
    match session.client.controls(queue) {
        Err(error) if error.code() == Some(Code::Unsupported) => Ok(Controls::default()),
        controls => controls.map_err(failure),
    }
}

/// Returns the controls that are set, by the names of their flags.
pub fn flags(controls: &Controls) -> impl Iterator<Item = (&'static str, String)> {
    let all = [
        ("rate", controls.rate.clone()),
        ("concurrency", controls.concurrency.map(|it| it.to_string())),
        ("tenant-rate", controls.tenant_rate.clone()),
        ("tenant-concurrency", controls.tenant_concurrency.map(|it| it.to_string())),
        ("track", controls.track_ms.map(|ms| Span::of_ms(ms).to_string())),
        ("dead-letters", controls.dead_letters.clone()),
        ("key-batches", controls.key_batches.map(|it| it.to_string())),
    ];
    all.into_iter().filter_map(|(name, value)| Some((name, value?)))
}
