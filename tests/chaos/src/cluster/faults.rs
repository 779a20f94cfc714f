//! What goes wrong in a cluster. While a majority is left, all clients have to continue.

use std::thread;
use std::time::Duration;

use ringway_checker::chance::Chance;
use rustix::process::Signal;

use super::hosts::{Hosts, data, disk, ip, shell};
use crate::fault::Fault;

/// How long a fault lasts at least: sometimes less than an election.
const LASTS_MS: (u64, u64) = (100, 4_000);
/// The stalls of a host that stutters, each about as long as the timeout of an election.
const STALLS: u32 = 5;
const STALL_MS: (u64, u64) = (400, 950);

/// Causes a fault on a host and removes it again. `meanwhile` waits until all clients have worked.
pub fn cause(
    fault: Fault,
    host: usize,
    hosts: &mut Hosts,
    chance: &mut Chance,
    mut meanwhile: impl FnMut() -> Result<(), String>,
) -> Result<(), String> {
    let count = hosts.servers.len();
    let time = Duration::from_millis(chance.between(LASTS_MS.0, LASTS_MS.1));
    let (shards, other) = (chance.between(1, 3), (host + 1 + chance.below(count - 1)) % count);
    let mut last = || {
        thread::sleep(time);
        meanwhile()
    };
    let mut during =
        |begin: String, end: String| shell(&begin).and(last()).and(shell(&end)).map(drop);
    let routes = |verb, to: &mut dyn Iterator<Item = usize>| -> String {
        to.map(|to| format!("ip -n host{host} route {verb} blackhole {}\n", ip(to))).collect()
    };
    let others = || (0..count).filter(|it| *it != host);
    match fault {
        Fault::KillServer | Fault::DrainServer | Fault::EraseDisk | Fault::Leave => {
            if fault == Fault::Leave {
                hosts.ask(other, &format!("leave {}", ip(host)))?;
            }
            let server = &mut hosts.servers[host];
            server.signal(if fault == Fault::DrainServer { Signal::TERM } else { Signal::KILL });
            if !server.end()?.success() && fault == Fault::DrainServer {
                return Err(format!("host {host} ended with an error: {}", server.said()));
            }
            last()?;
            let is_new = matches!(fault, Fault::EraseDisk | Fault::Leave);
            if is_new {
                shell(&format!("rm -r {}", data(host)))?;
            }
            hosts.servers[host] = hosts.serve(host, shards)?;
            if is_new { hosts.ask(host, &format!("join {}", ip(other))).map(drop) } else { Ok(()) }
        }
        Fault::MoveLeader => {
            let next = (hosts.whole()? + 1) % count;
            match hosts.ask(host, &format!("lead {}", ip(next))) {
                Err(why) if !hosts.is_full(next) => Err(why),
                _ => last(),
            }
        }
        Fault::LoseGroup => hosts.lose_group(chance, time),
        Fault::KillAll => {
            hosts.servers.iter().for_each(|server| server.signal(Signal::KILL));
            hosts.servers.clear();
            let is_half_late = chance.once_in(2);
            (0..count).try_for_each(|host| {
                // Some Raft groups have a majority then, while the cluster has none.
                if is_half_late && host == count / 2 {
                    thread::sleep(Duration::from_secs(4));
                }
                hosts.serve(host, shards).map(|it| hosts.servers.push(it))
            })
        }
        Fault::StopServer => {
            hosts.servers[host].signal(Signal::STOP);
            let outcome = last();
            hosts.servers[host].signal(Signal::CONT);
            outcome
        }
        Fault::Stutter => {
            for _ in 0..STALLS {
                hosts.servers[host].signal(Signal::STOP);
                thread::sleep(Duration::from_millis(chance.between(STALL_MS.0, STALL_MS.1)));
                hosts.servers[host].signal(Signal::CONT);
                thread::sleep(Duration::from_secs(1));
            }
            last()
        }
        Fault::Unplug => during(
            format!("ip link set cable{host} nomaster"),
            format!("ip link set cable{host} master switch"),
        ),
        Fault::Isolate => during(routes("add", &mut others()), routes("del", &mut others())),
        Fault::CutLink => {
            during(routes("add", &mut [other].into_iter()), routes("del", &mut [other].into_iter()))
        }
        Fault::FullDisk => {
            let filler = format!("{}/filler", disk(host));
            during(format!("cat /dev/zero >{filler} || sleep 3"), format!("rm {filler}"))
        }
        _ => Err(format!("a cluster does not have the fault {fault:?}")),
    }
}
