//! Divides the CPUs of a host between the shards of a server and the threads that load it.
//!
//! Shards take CPUs in the order of `ringway serve`. The load gets whole cores without a shard, and
//! shares cores or CPUs with shards only if there is none. A CPU quota has to pay for both.

use std::{fs, io};

use ringway_shards::machine::affinity::{allowed_cpus, order_for_shards, parse_cpu_list};
use ringway_shards::machine::cgroup::cpu_quota;
use serde::Serialize;

/// Numbers of shards that are compared. Smaller steps would be lost in the noise.
const STEPS: [usize; 16] = [1, 2, 3, 4, 6, 8, 12, 16, 24, 32, 48, 64, 96, 128, 192, 256];
/// Most CPUs that load one shard. A request costs the load about as much as the server.
const LOAD_CPUS_PER_SHARD: usize = 4;

/// The CPUs that a process may use.
#[derive(Clone, Debug)]
pub struct HostCpus {
    /// In the order in which shards take them.
    cpus: Vec<Cpu>,
    /// The CPU quota, in CPUs.
    pub quota: Option<f64>,
}

#[derive(Clone, Copy, Debug)]
struct Cpu {
    number: usize,
    /// The lowest CPU of its physical core.
    core: usize,
}

/// The CPUs of one run.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Division {
    /// The number of shards.
    pub shards: usize,
    /// The CPUs of the shards, ascending.
    pub server: Vec<usize>,
    /// The CPUs of the load, the best first. There is at least one.
    pub load: Vec<usize>,
    /// The resource for which threads compete, if there is one.
    pub shared: Option<Shared>,
}

/// A resource that is too small to give each thread its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Shared {
    /// A shard's CPU also runs the load or another shard.
    Cpus,
    /// The quota pays for fewer CPUs than are used.
    Quota,
    /// The load runs on the second hyperthread of a shard's core.
    Cores,
}

impl HostCpus {
    /// Reads those of this process.
    ///
    /// # Errors
    /// When the kernel does not report them.
    pub fn read() -> io::Result<Self> {
        let core = |cpu| {
            let file = format!("/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list");
            parse_cpu_list(fs::read_to_string(file).ok()?.trim()).ok()?.into_iter().min()
        };
        let cpus = order_for_shards(&allowed_cpus()?).into_iter();
        let cpus = cpus.map(|number| Cpu { number, core: core(number).unwrap_or(number) });
        Ok(Self { cpus: cpus.collect(), quota: cpu_quota() })
    }

    /// Describes a host whose CPUs `n` and `n + cores` share a core. Both counts are at least 1.
    pub fn new(cpus: usize, cores: usize, quota: Option<f64>) -> Self {
        Self { cpus: (0..cpus).map(|number| Cpu { number, core: number % cores }).collect(), quota }
    }

    /// Returns the number of physical cores.
    pub fn cores(&self) -> usize {
        std::collections::BTreeSet::from_iter(self.cpus.iter().map(|cpu| cpu.core)).len()
    }

    /// Returns how many CPUs can be busy all the time, and at least 1.
    pub fn usable(&self) -> usize {
        self.quota.map_or(usize::MAX, |quota| quota as usize).clamp(1, self.cpus.len())
    }

    /// Returns the numbers of shards that are worth comparing, which end with `most` if it is
    /// given. Otherwise each shard has a core and the load a quarter of the CPUs or more, but two
    /// CPUs are enough to try two shards.
    pub fn steps(&self, most: Option<usize>) -> Vec<usize> {
        let fitting = (self.usable() * 3 / 4).min(self.cores()).max(self.usable().min(2));
        let end = most.unwrap_or(fitting + 1);
        STEPS.into_iter().filter(|shards| *shards < end).chain(most).collect()
    }

    /// Divides the CPUs for at least one shard. If `of_load` has any, the load gets exactly those.
    pub fn divide(&self, shards: usize, of_load: &[usize]) -> Division {
        let (load, mut server): (Vec<Cpu>, Vec<Cpu>) =
            self.cpus.iter().partition(|cpu| of_load.contains(&cpu.number));
        server.sort_by_key(|cpu| is_on_core_of(cpu, &load));
        server.extend(&load);
        let rest = server.split_off(shards.min(server.len()));
        self.complete(shards, server, &rest, load)
    }

    /// Returns the division for a server that runs on these CPUs, or on another host.
    pub fn beside(&self, shards: usize, taken: &[usize]) -> Division {
        let (server, rest): (_, Vec<Cpu>) =
            self.cpus.iter().partition(|it| taken.contains(&it.number));
        self.complete(shards, server, &rest, Vec::new())
    }

    /// Chooses the CPUs of the load among `rest`, unless it has some.
    fn complete(
        &self,
        shards: usize,
        mut server: Vec<Cpu>,
        rest: &[Cpu],
        mut load: Vec<Cpu>,
    ) -> Division {
        let here = server.len();
        if load.is_empty() {
            let (beside, apart) = rest.iter().partition(|cpu| is_on_core_of(cpu, &server));
            let free = [apart, beside].into_iter().find(|cpus: &Vec<Cpu>| !cpus.is_empty());
            load = free.unwrap_or_else(|| server.clone());
            let paid = if here < self.usable() { self.usable() - here } else { self.usable() };
            load.truncate(paid.min(LOAD_CPUS_PER_SHARD * shards));
        }
        let shared = if here + load.len() > self.cpus.len() {
            Some(Shared::Cpus)
        } else if here + load.len() > self.usable() {
            Some(Shared::Quota)
        } else {
            load.iter().any(|cpu| is_on_core_of(cpu, &server)).then_some(Shared::Cores)
        };
        server.sort_by_key(|cpu| cpu.number);
        let [server, load] = [server, load].map(|all| all.iter().map(|cpu| cpu.number).collect());
        Division { shards, server, load, shared }
    }
}

fn is_on_core_of(cpu: &Cpu, all: &[Cpu]) -> bool {
    all.iter().any(|it| it.core == cpu.core)
}

impl Division {
    /// Returns true if a thread that polls would take CPU time from another one.
    pub fn is_crowded(&self) -> bool {
        matches!(self.shared, Some(Shared::Cpus | Shared::Quota))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringway_shards::machine::affinity::format_cpu_list;

    #[test]
    fn the_steps_fit_the_host() {
        // CPUs, cores, quota, the wanted end; the last steps.
        for (cpus, cores, quota, most, last) in [
            (1, 1, None, None, &[1][..]),
            (2, 1, None, None, &[1, 2]),
            (2, 2, None, None, &[1, 2]),
            (12, 12, None, None, &[1, 2, 3, 4, 6, 8]),
            (12, 6, None, None, &[4, 6]),
            (64, 64, None, None, &[24, 32, 48]),
            (64, 32, None, None, &[24, 32]),
            (192, 96, None, None, &[48, 64, 96]),
            (192, 96, Some(4.5), None, &[1, 2, 3]),
            (192, 96, Some(0.5), None, &[1]),
            (1024, 512, None, None, &[192, 256]),
            (2, 2, None, Some(5), &[3, 4, 5]),
            (64, 64, None, Some(4), &[2, 3, 4]),
        ] {
            let steps = HostCpus::new(cpus, cores, quota).steps(most);
            assert!(steps[0] == 1 && steps.ends_with(last), "{cpus} CPUs: {steps:?}");
        }
    }

    #[test]
    fn the_load_keeps_away_from_the_shards_while_it_can() {
        // CPUs, cores, quota, shards, CPUs named for the load; server | load | what they share.
        for (cpus, cores, quota, shards, named, expected) in [
            (1, 1, None, 1, &[][..], "0 | 0 | Some(Cpus)"),
            (2, 2, None, 1, &[], "0 | 1 | None"),
            (2, 1, None, 1, &[], "0 | 1 | Some(Cores)"),
            (2, 2, None, 2, &[], "0-1 | 0-1 | Some(Cpus)"),
            (2, 2, None, 12, &[], "0-1 | 0-1 | Some(Cpus)"),
            (12, 12, None, 1, &[], "0 | 1-4 | None"),
            (12, 12, None, 8, &[], "0-7 | 8-11 | None"),
            (12, 6, None, 4, &[], "0-3 | 4-5,10-11 | None"),
            (12, 6, None, 6, &[], "0-5 | 6-11 | Some(Cores)"),
            (64, 32, None, 12, &[], "0-11 | 12-31,44-63 | None"),
            (192, 96, None, 64, &[], "0-63 | 64-95,160-191 | None"),
            (192, 96, Some(4.5), 3, &[], "0-2 | 3 | None"),
            (192, 96, Some(1.5), 1, &[], "0 | 1 | Some(Quota)"),
            (12, 6, None, 2, &[0, 7], "2-3 | 0,7 | None"),
            (2, 2, None, 1, &[0, 1], "0 | 0-1 | Some(Cpus)"),
        ] {
            let it = HostCpus::new(cpus, cores, quota).divide(shards, named);
            let [server, load] = [&it.server, &it.load].map(|cpus| format_cpu_list(cpus));
            assert_eq!(format!("{server} | {load} | {:?}", it.shared), expected);
        }
        let host = HostCpus::new(12, 12, None);
        assert_eq!(
            (host.beside(12, &[]).load.len(), host.beside(1, &[1]).load),
            (12, vec![0, 2, 3, 4])
        );
    }
}
