//! `--hosts`: the same clients and the same checker, with a cluster in place of the server.

pub mod faults;
pub mod groups;
pub mod hosts;
mod pauses;
pub mod relay;

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ringway_chaos::crew;
use ringway_chaos::history::{History, judge, now_ns};
use ringway_checker::Event;
use ringway_checker::chance::Chance;
use ringway_client::{Client, Level, Options};

use crate::backlog::Backlog;
use crate::fault::{Deck, Fault};
use crate::member::{self, Member};
use crate::recovery::{Relief, recoveries};
use crate::report::Report;
use crate::round::{Outcome, keep};
use crate::server::Launch;
use crate::storage::{SLACK_BYTES, Storage, await_room};
use crate::tally::Tally;
use crate::{PLACES, SLACK, Settings, pause};
use hosts::Hosts;
use pauses::{Pauses, Probe};
use relay::Relay;

/// Says that this process has namespaces of its own.
const INSIDE: &str = "CHAOS_HAS_NAMESPACES";

/// The time in which an earlier program gets its backlog.
const BEFORE_UPGRADE: Duration = Duration::from_secs(15);

/// Starts this program again in namespaces of its own, unless it has them.
pub fn enter_namespaces() -> Result<(), String> {
    if std::env::var_os(INSIDE).is_some() {
        return Ok(());
    }
    let mut command = Command::new("unshare");
    command.args((!rustix::process::geteuid().is_root()).then_some("--map-root-user"));
    command.args(["--net", "--mount"]).args(std::env::args_os()).env(INSIDE, "yes");
    Err(format!("unshare does not start: {}", command.exec()))
}

struct Run<'a> {
    settings: &'a Settings,
    seed: u64,
    hosts: Hosts,
    chance: Chance,
    deck: Deck,
    interrupted: &'a AtomicBool,
    report: &'a mut Report,
    began: Instant,
    pauses: Pauses,
}

/// Round after round until the time is over. An error ends the run, and is a violation.
pub fn run(
    (settings, launch, seed): (&Settings, Launch, u64),
    storage: Storage,
    interrupted: &AtomicBool,
    report: &mut Report,
) -> Result<(), String> {
    let program = launch.program.clone();
    let first =
        Launch { program: settings.upgrade_from.clone().unwrap_or(launch.program), ..launch };
    let mut hosts = Hosts::create(first, settings.hosts.into(), 1, storage.disk_mib)?;
    hosts.groups = settings.groups;
    if settings.upgrade_from.is_some() {
        hosts.settle()?;
    }
    hosts.launch.program = program;
    let backlog = Backlog::start(hosts.client(), seed, storage)?;
    let relay = settings.groups.map(|_| Relay::start(&hosts, seed)).transpose()?;
    let all = Vec::from_iter(Fault::OF_CLUSTER.into_iter().chain(settings.fault_of_groups()));
    let faults = if settings.only.is_empty() { &all } else { &settings.only };
    let (chance, deck, began) = (Chance::new(seed), Deck::new(faults.to_vec()), Instant::now());
    let pauses = Pauses::default();
    let mut run = Run { settings, seed, hosts, chance, deck, interrupted, report, began, pauses };
    let end = began + *settings.duration;
    for number in (1..).take_while(|_| Instant::now() < end && !interrupted.load(Ordering::Relaxed))
    {
        let outcome = run.round(number, end.min(Instant::now() + *settings.round));
        let outcome = outcome.inspect_err(|_| run.print_logs())?;
        println!("{:8.1} s  {}", began.elapsed().as_secs_f64(), run.report.add(number, outcome));
    }
    run.hosts.settle().inspect_err(|_| run.print_logs())?;
    relay.map_or(Ok(()), Relay::end)?;
    if let Some(backlog) = backlog {
        backlog.end()?;
        (0..settings.hosts.into()).try_for_each(|host| await_room(hosts::data(host).as_ref()))?;
    }
    run.pauses.judge()
}

impl Run<'_> {
    fn round(&mut self, number: u64, until: Instant) -> Result<Outcome, String> {
        let (prefix, address) = (format!("chaos/{}/{number}/", self.seed), self.hosts.address());
        let clients = u64::from(self.settings.clients);
        let first = number * (clients + 1);
        let (history, direct) =
            (History::kept(first), || Client::new(&address, &Options::default()));
        let wall_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        history.note(Event::Clock { at_ns: now_ns(), wall_ms: wall_ms as u64 });
        let failed = |error| format!("the cluster fails without a fault: {error}");
        let mut queues = Vec::new();
        for place in PLACES {
            let (name, promise) =
                (format!("{prefix}{}", place.name), (place.remembers, place.lease_ms));
            let declare =
                || crew::declare_at(Level::Replicated, &direct(), &name, promise, &history);
            queues.push(crew::insist(declare).map_err(failed)?);
        }
        let members =
            (1..=clients).map(|it| Member::start(&address, &prefix, self.seed, first + it));
        let members = members.collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?;
        if number == 1 && self.settings.upgrade_from.is_some() {
            self.upgrade(&members)?;
        }
        let reliefs = self.cause_faults(&members, until)?;
        if self.hosts.groups.is_some() {
            // The sweep expects that no connection ends.
            self.hosts.settle().and_then(|()| self.hosts.ask(0, "balance"))?;
        }
        let (mut noted, mut violations) = member::dismiss_all(members);
        let direct = direct();
        if let Some(plant) = self.settings.plant {
            crew::harm(plant, &direct, queues[0], &history).map_err(failed)?;
        }
        crew::sweep(&direct, &queues, &history)?;
        for queue in queues {
            history.note(Event::Gone {
                queue: queue.0,
                group: 0,
                dropped: 0,
                expired: 0,
                at_end: true,
            });
            direct.delete(queue).map_err(failed)?;
        }
        noted.extend(history.take());
        violations.extend(judge(&mut noted, SLACK).iter().map(ToString::to_string));
        let kept = if violations.is_empty() { None } else { keep(&prefix, &noted) };
        let (tally, recoveries) = (Tally::of(&noted, &[]), recoveries(&noted, &reliefs));
        Ok(Outcome { tally, recoveries, violations, kept })
    }

    /// Restarts one host after the other, while the clients work.
    fn upgrade(&mut self, members: &[Member]) -> Result<(), String> {
        thread::sleep(BEFORE_UPGRADE);
        for host in 0..self.hosts.servers.len() {
            self.hosts.whole()?;
            let work = || member::await_work(members);
            faults::cause(Fault::DrainServer, host, &mut self.hosts, &mut self.chance, work)?;
            println!("{:8.1} s  host {host} is upgraded", self.began.elapsed().as_secs_f64());
        }
        Ok(())
    }

    fn cause_faults(&mut self, members: &[Member], until: Instant) -> Result<Vec<Relief>, String> {
        let mut reliefs = Vec::new();
        while pause(*self.settings.every, &mut self.chance, until, self.interrupted) {
            let (fault, leader) = (self.deck.draw(&mut self.chance), self.hosts.whole()?);
            if self.settings.balanced {
                self.hosts.status = self.hosts.ask(leader, "balance")?;
                member::await_work(members)?;
            }
            let any = self.chance.below(self.hosts.servers.len());
            let host = if self.chance.once_in(2) { leader } else { any };
            let (seconds, name) = (self.began.elapsed().as_secs_f64(), fault.name());
            let under_way = self.hosts.reshape(&mut self.chance)?;
            println!("{seconds:8.1} s  {name}: host {host}, while host {leader} leads{under_way}");
            *self.report.faults.entry(fault).or_default() += 1;
            let before = self.hosts.received_bytes()?;
            let probe = Probe::start(&self.hosts, fault, host)?;
            faults::cause(fault, host, &mut self.hosts, &mut self.chance, || {
                member::await_work(members)
            })?;
            probe.into_iter().for_each(|probe| self.pauses.add(probe));
            reliefs.push(Relief::now(fault, members.iter().map(|member| member.number)));
            self.hosts.whole()?;
            // Before a group is lost, all groups move to three hosts.
            let copies = matches!(fault, Fault::EraseDisk | Fault::Leave | Fault::LoseGroup);
            if under_way.is_empty() && !copies {
                self.judge_catching_up(host, &before)?;
            }
        }
        self.hosts.whole()?;
        member::await_work(members).map(|()| reliefs)
    }

    /// A host that has kept its disk needs no more than what another one has got meanwhile. It may
    /// get the requests of the clients as well.
    fn judge_catching_up(&self, host: usize, before: &[u64]) -> Result<(), String> {
        let after = self.hosts.received_bytes()?;
        let mut bytes = Vec::from_iter(after.iter().zip(before).map(|(to, from)| to - from));
        let (own, most) = (bytes.remove(host), bytes.into_iter().max().unwrap_or(0));
        if own > 2 * most + SLACK_BYTES {
            return Err(format!("host {host} has fetched {own} bytes, and has missed {most}"));
        }
        Ok(())
    }

    fn print_logs(&self) {
        for (host, server) in self.hosts.servers.iter().enumerate() {
            println!("host {host} said:\n{}", server.said());
        }
    }
}
