//! `ringway usage`: what uses the memory and the disk of a server.

use std::cmp::Reverse;

use clap::{Args, ValueEnum};
use ringway_client::{HostUsage, QueueUsage, Usage, Used};
use ringway_command::remedy::failure;
use ringway_command::table::plain;
use ringway_shell::{SessionArguments, in_session};
use serde_json::json;

use crate::failure::Outcome;
use crate::output::print_line;
use crate::units::count;

const EXAMPLES: &str = "\
Examples:
  ringway usage                  all kinds of state, and the ten queues with the most memory
  ringway usage --by disk        the queues that store the most
  ringway usage orders           the kinds of state of one queue
  ringway usage --json           all queues, in bytes

docs/operating.md explains the kinds, and how to reduce each.
Exit codes: 0 done; 1 it failed; 2 wrong usage.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct UsageArguments {
    /// Show only this queue
    queue: Option<String>,
    /// Order of kinds and queues
    #[arg(long, value_enum, default_value_t = Resource::Memory)]
    by: Resource,
    /// Number of queues in the table
    #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = count::<usize>)]
    top: usize,
    #[command(flatten)]
    session: SessionArguments,
}

#[derive(Clone, Copy, ValueEnum)]
enum Resource {
    Memory,
    Disk,
}

impl Resource {
    /// Returns a key that sorts the largest first.
    fn rank(self, used: Used) -> Reverse<u64> {
        Reverse(if matches!(self, Self::Memory) { used.memory_bytes } else { used.disk_bytes })
    }
}

pub fn run(UsageArguments { queue, by, top, session }: UsageArguments) -> Outcome {
    in_session(session, |session| {
        queue.iter().try_for_each(|name| session.open(name).map(drop))?;
        let mut usage = session.client.usage().map_err(failure)?;
        session.warn_if_incomplete();
        if let Some(name) = &queue {
            let one = usage.queues.into_iter().find(|it| it.name == *name).unwrap_or_default();
            return match session.json {
                true => session.document(&json!(one)),
                false => print_kinds(one.kinds.into_iter().collect(), by),
            };
        }
        usage.queues.sort_by_cached_key(|queue| by.rank(queue.total()));
        if session.json {
            return session.document(&json!(usage));
        }
        usage.host.iter().try_for_each(print_host)?;
        print_kinds(all_kinds(&usage), by)?;
        print_queues(&usage.queues, by, top)
    })
}

fn print_host(host: &HostUsage) -> Outcome {
    print_line(format!("memory: {} of {}", size(host.memory_bytes), size(host.memory_bytes_max)))?;
    if host.files.is_empty() {
        return print_line("disk: no data directory\n");
    }
    let files = Vec::from_iter(host.files.iter().map(|(kind, it)| format!("{kind} {}", size(*it))));
    let (all, free) = (size(host.files.values().sum()), size(host.free_bytes));
    print_line(format!("disk: {all} ({}), {free} free\n", files.join(", ")))
}

/// Returns the kinds of the queues, and those that explain the rest of the process.
fn all_kinds(usage: &Usage) -> Vec<(String, Used)> {
    let mut kinds = Vec::from_iter(usage.kinds.clone());
    let of_queues: u64 = kinds.iter().map(|(_, used)| used.memory_bytes).sum();
    kinds.push(("shared".into(), Used::new(usage.all.memory_bytes.saturating_sub(of_queues), 0)));
    if let Some(host) = &usage.host {
        let spare = host.files.values().sum::<u64>().saturating_sub(usage.all.disk_bytes);
        let known = usage.all.memory_bytes + host.storage_memory_bytes;
        kinds.push(("storage".into(), Used::new(host.storage_memory_bytes, spare)));
        kinds.push(("server".into(), Used::new(host.memory_bytes.saturating_sub(known), 0)));
    }
    kinds.retain(|(_, used)| *used != Used::default());
    kinds
}

fn print_kinds(mut kinds: Vec<(String, Used)>, by: Resource) -> Outcome {
    kinds.sort_by_key(|(_, used)| by.rank(*used));
    let rows =
        kinds.into_iter().map(|(kind, it)| vec![kind, size(it.memory_bytes), size(it.disk_bytes)]);
    print_line(plain(&["kind", "memory", "disk"], 1, rows))
}

fn print_queues(queues: &[QueueUsage], by: Resource, top: usize) -> Outcome {
    let row = |queue: &QueueUsage| {
        let largest = queue.kinds.iter().min_by_key(|(_, used)| by.rank(**used));
        let (kind, total) = (largest.map(|it| it.0.clone()).unwrap_or_default(), queue.total());
        vec![queue.name.clone(), kind, size(total.memory_bytes), size(total.disk_bytes)]
    };
    let table = plain(&["queue", "mostly", "memory", "disk"], 2, queues.iter().take(top).map(row));
    print_line(format!("\n{table}"))?;
    match queues.len().saturating_sub(top) {
        0 => Ok(()),
        more => print_line(format!(" and {more} more: use --top or --json")),
    }
}

/// Rounds bytes to one decimal of their unit.
fn size(bytes: u64) -> String {
    match (bytes.max(1).ilog2() / 10).min(4) as usize {
        0 => format!("{bytes}B"),
        unit => {
            let number = bytes as f64 / (1_u64 << (10 * unit)) as f64;
            format!("{number:.1}{}", ["KiB", "MiB", "GiB", "TiB"][unit - 1])
        }
    }
}
