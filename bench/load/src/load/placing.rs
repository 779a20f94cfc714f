//! Where the generator's threads run and how they wait, so that they do not take CPU time from the
//! server that they measure.
//!
//! A thread that polls for replies keeps a CPU busy. On a shard's CPU it halves that shard's speed,
//! and delays every request that crosses shards. So threads use CPUs without a shard; where there
//! are not enough of them, they sleep while they wait.

use std::net::{IpAddr, TcpListener, ToSocketAddrs};

use ringway_client::FigureTable;
use ringway_shards::machine::affinity::{allowed_cpus, format_cpu_list, order_for_shards};

use crate::load::settings::{Settings, WaitMode};

/// The decision for one run.
#[derive(Debug, PartialEq, Eq)]
pub struct Placement {
    /// The CPUs that the threads are pinned to, in turn; empty to leave them alone.
    pub cpus: Vec<usize>,
    /// How a thread waits: never [`WaitMode::Auto`].
    pub wait: WaitMode,
    /// CPUs that the generator shares with shards.
    pub shared: Vec<usize>,
}

impl Placement {
    /// Decides for these settings and the server with this address and these figures.
    pub fn of(settings: &Settings, address: &str, figures: &FigureTable) -> Self {
        let allowed = order_for_shards(&allowed_cpus().unwrap_or_default());
        Self::choose(settings, &allowed, &cpus_of_shards(address, figures))
    }

    /// `allowed` are the CPUs of this process, the best first; `taken` those of the shards if they
    /// run on this host.
    fn choose(settings: &Settings, allowed: &[usize], taken: &[usize]) -> Self {
        let free = allowed.iter().copied().filter(|cpu| !taken.contains(cpu));
        let cpus = match &settings.cpus[..] {
            [] if taken.is_empty() => Vec::new(),
            [] => free.take(settings.threads).collect(),
            told => told.to_vec(),
        };
        let used = if cpus.is_empty() { allowed } else { &cpus[..] };
        let mut shared: Vec<usize> =
            used.iter().copied().filter(|cpu| taken.contains(cpu)).collect();
        shared.sort_unstable();
        let has_room = shared.is_empty() && settings.threads <= used.len();
        let wait = match settings.wait {
            WaitMode::Auto if has_room => WaitMode::Poll,
            WaitMode::Auto => WaitMode::Block,
            told => told,
        };
        Self { cpus, wait, shared }
    }

    /// A warning if the generator competes with the server for a CPU.
    pub fn warning(&self) -> Option<String> {
        let remedy = "start the server with fewer --shards, or name other --cpus here";
        (!self.shared.is_empty()).then(|| {
            format!(
                "the load generator shares CPU {} with the server's shards, which lowers the \
                 figures: {remedy}",
                format_cpu_list(&self.shared)
            )
        })
    }
}

/// Returns the CPUs of this host on which the server has shards.
pub fn cpus_of_shards(address: &str, figures: &FigureTable) -> Vec<usize> {
    let shards = if is_this_host(address) { figures.rows().count() } else { 0 };
    (0..shards).map(|shard| figures.get(shard, "cpu") as usize).collect()
}

/// Whether an address belongs to this host.
fn is_this_host(address: &str) -> bool {
    let is_ours = |ip: IpAddr| ip.is_loopback() || TcpListener::bind((ip, 0)).is_ok();
    address.to_socket_addrs().is_ok_and(|mut found| found.any(|address| is_ours(address.ip())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use WaitMode::{Auto, Block, Poll};

    #[test]
    fn threads_keep_off_the_shards_cpus_or_sleep() {
        // Threads, --cpus, --wait, allowed CPUs, those of shards; then CPUs, --wait, shared CPUs.
        type Case<'a> = (usize, &'a [usize], WaitMode, &'a [usize], &'a [usize]);
        type Expected<'a> = (&'a [usize], WaitMode, &'a [usize]);
        let cases: [(Case<'_>, Expected<'_>); 10] = [
            ((1, &[], Auto, &[0, 1], &[0]), (&[1], Poll, &[])),
            ((1, &[], Auto, &[0, 1], &[0, 1]), (&[], Block, &[0, 1])),
            ((1, &[], Auto, &[0], &[0]), (&[], Block, &[0])),
            ((2, &[], Auto, &[0, 1, 2, 3], &[0, 1]), (&[2, 3], Poll, &[])),
            ((4, &[], Auto, &[0, 1, 2, 3], &[0, 1]), (&[2, 3], Block, &[])),
            // What was asked for is done.
            ((1, &[], Poll, &[0, 1], &[0, 1]), (&[], Poll, &[0, 1])),
            ((1, &[0], Auto, &[0, 1], &[0]), (&[0], Block, &[0])),
            ((1, &[1], Auto, &[0, 1], &[0]), (&[1], Poll, &[])),
            // A server on another host.
            ((1, &[], Auto, &[0, 1], &[]), (&[], Poll, &[])),
            ((3, &[], Auto, &[0, 1], &[]), (&[], Block, &[])),
        ];
        for ((threads, cpus, wait, allowed, taken), (chosen, waits, shared)) in cases {
            let settings = Settings { threads, cpus: cpus.to_vec(), wait, ..Settings::default() };
            let placement = Placement::choose(&settings, allowed, taken);
            let expected =
                Placement { cpus: chosen.to_vec(), wait: waits, shared: shared.to_vec() };
            assert_eq!(
                placement, expected,
                "{threads} threads, allowed {allowed:?}, taken {taken:?}"
            );
            assert_eq!(placement.warning().is_some(), !shared.is_empty());
        }
    }

    #[test]
    fn this_host_is_known_by_its_addresses() {
        assert!(is_this_host("127.0.0.1:7311") && is_this_host("localhost:1"));
        assert!(!is_this_host("192.0.2.1:7311") && !is_this_host("nonsense"));
    }
}
