//! Whether the CPUs of the shards suit the host: its cores, NUMA nodes, interrupts and governors.
//!
//! All files are read below a root folder, so that a test can be any host. A check whose files the
//! host hides is left out.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use ringway_shards::machine::affinity::{format_cpu_list, parse_cpu_list};
use ringway_shards::machine::probe::Finding;

use super::host::finding;

const CPUS: &str = "sys/devices/system/cpu";
const CARDS: &str = "sys/class/net";

/// Where the shards of a server would run.
pub struct Placement<'a> {
    /// The folder that contains `proc` and `sys`.
    pub root: &'a Path,
    /// The CPUs that the process may use.
    pub allowed: &'a [usize],
    /// The CPU of each shard.
    pub shards: &'a [usize],
}

impl Placement<'_> {
    /// Runs all checks.
    pub fn findings(&self) -> Vec<Finding> {
        let all = [self.cores(), self.nodes(), self.memory(), self.interrupts(), self.governor()];
        all.into_iter().flatten().collect()
    }

    fn cores(&self) -> Option<Finding> {
        let (shards, cores) = (self.shards.len(), self.one_per_core(self.shards).len());
        let better = list(self.one_per_core(self.allowed).into_iter().take(shards));
        let remedy =
            format!("shards on one core share its speed; compare: ringway serve --cpus {better}");
        let wanted = format!("{shards}, one for each shard");
        (shards > 0).then(|| finding("physical cores", cores, &wanted, cores == shards, &remedy))
    }

    /// Buffers travel between shards, so shards on several nodes use each other's memory.
    fn nodes(&self) -> Option<Finding> {
        let used = self.by_node(self.shards);
        let nodes = self.by_node(self.allowed).into_values().rev();
        let largest = nodes.map(|cpus| self.one_per_core(&cpus)).max_by_key(Vec::len)?;
        let better = list(largest.into_iter().take(self.shards.len()));
        let remedy =
            format!("handoffs between nodes are slow; compare: ringway serve --cpus {better}");
        let found = format!("node {}", list(used.keys().copied()));
        Some(finding("NUMA nodes", found, "one for all shards", used.len() <= 1, &remedy))
    }

    /// A shard gets the memory of its own node, unless a cpuset or a memory policy prevents that.
    fn memory(&self) -> Option<Finding> {
        let used: Vec<_> = self.by_node(self.shards).into_keys().collect();
        let status = self.read("proc/self/status").filter(|_| !used.is_empty())?;
        let allowed = status.lines().find_map(|line| line.strip_prefix("Mems_allowed_list:"))?;
        let allowed = parse_cpu_list(allowed).ok()?;
        let own = format_cpu_list(&used);
        let judge = |found: &str, is_good, remedy: &str| {
            Some(finding("NUMA memory", found, &format!("of node {own}"), is_good, remedy))
        };
        if !used.iter().all(|node| allowed.contains(node)) {
            let remedy = format!(
                "set AllowedMemoryNodes={own} or --cpuset-mems {own}; \
                 if a node has no memory, avoid it with --cpus"
            );
            return judge(&format!("only of node {}", list(allowed)), false, &remedy);
        }
        // Each line has an address and a policy, such as `default` or `prefer (many):0-1`.
        let maps = self.read("proc/self/numa_maps").unwrap_or_default().replace(" (many)", "");
        let maps = maps.replace("weighted interleave", "interleave");
        let policy = maps.split_whitespace().nth(1).unwrap_or("default");
        let is_local = policy.split_once(':').is_none_or(|(mode, nodes)| {
            let nodes = parse_cpu_list(nodes).unwrap_or_default();
            let is_spread = mode.starts_with("interleave") && nodes.len() > 1;
            !is_spread && used.iter().all(|node| nodes.contains(node))
        });
        let found = if is_local { "local" } else { policy };
        judge(found, is_local, "numactl --localalloc ringway serve, or NUMAPolicy=local")
    }

    /// The kernel processes received packets on the CPU that gets the card's interrupt.
    fn interrupts(&self) -> Option<Finding> {
        let (mut count, mut cards, mut disturbing) = (0, BTreeSet::new(), BTreeSet::new());
        for card in self.names(CARDS) {
            for number in self.interrupts_of(&card) {
                let cpus = |file| self.cpus(&format!("proc/irq/{number}/{file}_affinity_list"));
                let Some(cpus) = cpus("effective").or_else(|| cpus("smp")) else { continue };
                count += 1;
                if cpus.iter().any(|cpu| self.shards.contains(cpu)) {
                    cards.insert(card.clone());
                    disturbing.insert(number);
                }
            }
        }
        let mut found = format!("{} of {count} on CPUs of shards", disturbing.len());
        if !cards.is_empty() {
            found += &format!(" ({})", Vec::from_iter(cards).join(", "));
        }
        let numbers = Vec::from_iter(disturbing.iter().map(u32::to_string)).join(" ");
        let remedy = match list(self.spare_cpus()).as_str() {
            "" => "leave a CPU to the network card: lower --shards, or add a CPU".to_owned(),
            spare => format!(
                "systemctl stop irqbalance; cd /proc/irq; \
                 for n in {numbers}; do echo {spare} > $n/smp_affinity_list; done"
            ),
        };
        let is_good = disturbing.is_empty();
        (count > 0).then(|| finding("network interrupts", found, "on other CPUs", is_good, &remedy))
    }

    fn governor(&self) -> Option<Finding> {
        let of_cpu = |&cpu: &usize| {
            Some((cpu, self.read(&format!("{CPUS}/cpu{cpu}/cpufreq/scaling_governor"))?))
        };
        let all: Vec<_> = self.shards.iter().filter_map(of_cpu).collect();
        let slow: Vec<_> = all.iter().filter(|(_, name)| name != "performance").collect();
        let (_, found) = slow.first().copied().or(all.first())?;
        let cpus = list(slow.iter().map(|(cpu, _)| *cpu));
        let remedy = format!("cpupower -c {cpus} frequency-set -g performance");
        Some(finding("CPU governor", found, "performance", slow.is_empty(), &remedy))
    }

    /// Returns the interrupts that a network card uses.
    fn interrupts_of(&self, card: &str) -> Vec<u32> {
        if self.read(&format!("{CARDS}/{card}/operstate")).as_deref() == Some("down") {
            return Vec::new();
        }
        // The interrupts of a virtio card belong to the PCI device above it.
        let of_device = ["device", "device/.."].into_iter().find_map(|device| {
            let folder = format!("{CARDS}/{card}/{device}");
            let line = self.read(&format!("{folder}/irq"))?;
            let vectors = self.names(&format!("{folder}/msi_irqs"));
            Some(if vectors.is_empty() { vec![line] } else { vectors })
        });
        let has_occurred = |number: &u32| {
            let counts = self.read(&format!("sys/kernel/irq/{number}/per_cpu_count"));
            counts.is_none_or(|counts| counts.split(',').any(|count| count != "0"))
        };
        let numbers = of_device.into_iter().flatten().filter_map(|name| name.parse().ok());
        numbers.filter(|number| *number != 0).filter(has_occurred).collect()
    }

    /// Returns the best CPUs without a shard: on other cores, and on the shards' nodes.
    fn spare_cpus(&self) -> Vec<usize> {
        let mut spare = self.cpus(&format!("{CPUS}/online")).unwrap_or_default();
        spare.retain(|cpu| !self.shards.contains(cpu));
        let cores: Vec<_> = self.shards.iter().map(|cpu| self.core(*cpu)).collect();
        let nodes: Vec<_> = self.shards.iter().map(|cpu| self.node(*cpu)).collect();
        let cost = |cpu| (cores.contains(&self.core(cpu)), !nodes.contains(&self.node(cpu)));
        let lowest = spare.iter().map(|cpu| cost(*cpu)).min();
        spare.retain(|cpu| Some(cost(*cpu)) == lowest);
        spare
    }

    fn one_per_core(&self, cpus: &[usize]) -> Vec<usize> {
        let mut cores = BTreeSet::new();
        cpus.iter().copied().filter(|cpu| cores.insert(self.core(*cpu))).collect()
    }

    fn by_node(&self, cpus: &[usize]) -> BTreeMap<usize, Vec<usize>> {
        let mut nodes = BTreeMap::<_, Vec<_>>::new();
        for (node, cpu) in cpus.iter().filter_map(|&cpu| Some((self.node(cpu)?, cpu))) {
            nodes.entry(node).or_default().push(cpu);
        }
        nodes
    }

    /// Returns the lowest CPU of the physical core that has `cpu`.
    fn core(&self, cpu: usize) -> usize {
        let threads = self.cpus(&format!("{CPUS}/cpu{cpu}/topology/thread_siblings_list"));
        threads.into_iter().flatten().min().unwrap_or(cpu)
    }

    fn node(&self, cpu: usize) -> Option<usize> {
        let names = self.names(&format!("{CPUS}/cpu{cpu}"));
        names.iter().find_map(|name| name.strip_prefix("node")?.parse().ok())
    }

    fn cpus(&self, file: &str) -> Option<Vec<usize>> {
        parse_cpu_list(&self.read(file)?).ok()
    }

    fn read(&self, file: &str) -> Option<String> {
        fs::read_to_string(self.root.join(file)).ok().map(|text| text.trim().to_owned())
    }

    fn names(&self, folder: &str) -> Vec<String> {
        let entries = fs::read_dir(self.root.join(folder)).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }
}

/// Formats CPUs or nodes in any order as a list such as `0-3,6`.
fn list(numbers: impl IntoIterator<Item = usize>) -> String {
    format_cpu_list(&Vec::from_iter(BTreeSet::from_iter(numbers)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A PCI card with three interrupts, of which one has never occurred, and a virtio card.
    const HOST: &str = "sys/devices/system/cpu/online = 0-7
        proc/self/status = Mems_allowed_list:\t0-1
        proc/self/numa_maps = 55d0 default file=/usr/bin/ringway
        sys/class/net/lo/operstate = unknown
        sys/class/net/eth0/device/irq = 16
        sys/class/net/eth0/device/msi_irqs/30 = msix
        sys/class/net/eth0/device/msi_irqs/31 = msix
        sys/class/net/eth0/device/msi_irqs/32 = msix
        sys/kernel/irq/30/per_cpu_count = 0,0,0,0,0,0,0,0
        sys/kernel/irq/31/per_cpu_count = 0,0,0,0,0,0,0,90
        proc/irq/30/effective_affinity_list = 0
        proc/irq/31/effective_affinity_list = 7
        proc/irq/31/smp_affinity_list = 0-7
        proc/irq/32/smp_affinity_list = 7
        sys/class/net/eth1/operstate = up
        sys/devices/pci/virtio0/status = 15
        sys/devices/pci/irq = 11
        proc/irq/11/effective_affinity_list = 7";

    /// Expects a part of each complaint about a host with four cores, after `change` of one file.
    /// The CPUs n and n + 4 share a core, and each of two nodes has two cores.
    #[track_caller]
    fn check(shards: &[usize], change: &str, expected: &[&str]) {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (root, allowed) = (folder.path(), &Vec::from_iter(0..8));
        let write = |file: &str, text: &str| {
            let file = root.join(file.trim());
            fs::create_dir_all(file.parent().expect("it is below the root")).expect("a folder");
            fs::write(file, format!("{text}\n")).expect("a file");
        };
        for cpu in allowed {
            let (at, core) = (format!("{CPUS}/cpu{cpu}"), cpu % 4);
            write(&format!("{at}/topology/thread_siblings_list"), &format!("{core},{}", core + 4));
            write(&format!("{at}/node{}", core / 2), "");
            write(&format!("{at}/cpufreq/scaling_governor"), "performance");
        }
        let files = HOST.lines().chain([change]).filter_map(|line| line.split_once(" = "));
        files.for_each(|(file, text)| write(file, text));
        let link = root.join("sys/class/net/eth1/device");
        std::os::unix::fs::symlink(root.join("sys/devices/pci/virtio0"), link).expect("a link");
        let mut findings = Placement { root, allowed, shards }.findings();
        assert_eq!(findings.len(), 5, "{findings:#?}");
        findings.retain(|finding| !finding.remedy.is_empty());
        assert_eq!(findings.len(), expected.len(), "{findings:#?}");
        for (Finding { found, remedy, .. }, part) in findings.iter().zip(expected) {
            assert!(format!("{found}: {remedy}.").contains(part), "{found}: {remedy}");
        }
    }

    #[test]
    fn shards_should_have_their_own_cores_on_one_node() {
        check(&[0, 1], "", &[]);
        check(&[0, 4], "", &["its speed; compare: ringway serve --cpus 0-1."]);
        check(&[0, 0], "", &["1: shards on one core"]);
        check(&[1, 2], "", &["nodes are slow; compare: ringway serve --cpus 0-1."]);
    }

    #[test]
    fn memory_should_be_of_the_own_node() {
        check(&[2], "proc/self/status = Mems_allowed_list:\t0", &["AllowedMemoryNodes=1 "]);
        for policy in ["bind:0", "prefer (many):0", "interleave:0-1", "weighted interleave:0-1"] {
            check(&[2], &format!("proc/self/numa_maps = 55d0 {policy} anon=1"), &["--localalloc"]);
        }
        for policy in ["local", "bind:0-1", "prefer:1", "interleave:1"] {
            check(&[2], &format!("proc/self/numa_maps = 55d0 {policy} anon=1"), &[]);
        }
    }

    #[test]
    fn interrupts_should_go_to_the_best_spare_cpus() {
        check(&[7], "", &["3 of 3 on CPUs of shards (eth0, eth1)"]);
        check(&[7], "", &["for n in 11 31 32; do echo 2,6 > $n/smp_affinity_list; done"]);
        check(&[6, 7], "sys/class/net/eth0/operstate = down", &["in 11; do echo 0-1,4-5 >"]);
        check(&[0], "proc/irq/31/effective_affinity_list = ", &["in 31; do echo 1,5 >"]);
        check(&[0, 1, 2, 3, 4, 5, 6, 7], "", &["--cpus 0-3.", "--cpus 0-1.", "lower --shards"]);
    }

    #[test]
    fn only_the_governors_of_shards_count() {
        let slow = "sys/devices/system/cpu/cpu1/cpufreq/scaling_governor = powersave";
        check(&[0], slow, &[]);
        check(&[0, 1], slow, &["powersave: cpupower -c 1 frequency-set -g performance."]);
    }

    #[test]
    fn a_host_that_hides_its_files_is_not_blamed() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let all = Placement { root: root.path(), allowed: &[0, 1], shards: &[0, 1] }.findings();
        assert!(all.iter().all(|finding| finding.remedy.is_empty()), "{all:?}");
    }
}
