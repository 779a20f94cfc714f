//! A round: queues of its own, clients at work on them while faults come, and the judgement.

mod crash;
mod faults;

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ringway_chaos::crew::{self, Plant};
use ringway_chaos::history::{History, Noted, judge, now_ns};
use ringway_chaos::proxy::HALF_OPEN;
use ringway_checker::chance::Chance;
use ringway_checker::{Answer, Ask, Event, Push};
use ringway_client::{Level, QueueId};

use crate::ground::Ground;
use crate::member::{self, Member};
use crate::recovery::{Recoveries, Relief, recoveries};
use crate::tally::Tally;
use crate::{PLACES, SLACK};

/// One round, from its first client to its judgement.
pub struct Round<'g> {
    ground: &'g mut Ground,
    chance: Chance,
    seed: u64,
    prefix: String,
    /// What this process knows and does.
    history: History,
    /// What clients wrote that are gone.
    noted: Vec<Noted>,
    members: Vec<Member>,
    /// The queues of each server so far, those of now last.
    queues: Vec<[QueueId; PLACES.len()]>,
    killed: Vec<u64>,
    reliefs: Vec<Relief>,
    wrong: Vec<String>,
}

/// What a round was like.
pub struct Outcome {
    /// Its figures.
    pub tally: Tally,
    /// How long clients needed after its faults.
    pub recoveries: Recoveries,
    /// What must not have happened and did.
    pub violations: Vec<String>,
    /// Where its history is, if it was violated.
    pub kept: Option<PathBuf>,
}

impl<'g> Round<'g> {
    /// Makes the queues and lets the clients loose.
    pub fn begin(
        ground: &'g mut Ground,
        seed: u64,
        number: u64,
        members: usize,
        chance: Chance,
    ) -> Result<Self, String> {
        let prefix = format!("chaos/{seed}/{number}/");
        let history = History::kept(ground.number());
        let mut round = Self {
            ground,
            chance,
            seed,
            prefix,
            history,
            noted: Vec::new(),
            members: Vec::new(),
            queues: Vec::new(),
            killed: Vec::new(),
            reliefs: Vec::new(),
            wrong: Vec::new(),
        };
        round.note_clock();
        round.declare()?;
        for _ in 0..members {
            let member = round.recruit()?;
            round.members.push(member);
        }
        Ok(round)
    }

    fn recruit(&mut self) -> Result<Member, String> {
        let (address, number) = (self.ground.proxy.address(), self.ground.number());
        let member = Member::start(&address, &self.prefix, self.seed, number);
        member.map_err(|error| format!("no client can be started: {error}"))
    }

    fn declare(&mut self) -> Result<(), String> {
        let (direct, mut queues) = (self.ground.direct()?, [QueueId(0); PLACES.len()]);
        for (queue, place) in queues.iter_mut().zip(PLACES) {
            let name = format!("{}{}", self.prefix, place.name);
            let promise = (place.remembers, place.lease_ms);
            // Without a data directory there is only one level.
            let level = if self.ground.stores { place.level } else { Level::default() };
            let declare = || crew::declare_at(level, &direct, &name, promise, &self.history);
            *queue = crew::insist(declare)
                .map_err(|error| format!("{name} is not declared: {error}"))?;
        }
        self.queues.push(queues);
        Ok(())
    }

    /// The queues of the server of now.
    fn queues(&self) -> [QueueId; PLACES.len()] {
        *self.queues.last().expect("they were declared first")
    }

    /// Says what the server's wall clock reads from now on.
    fn note_clock(&self) {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let wall_ms = since.as_millis() as u64;
        let wall_ms = wall_ms.saturating_add_signed(self.ground.ahead_s * 1_000);
        self.history.note(Event::Clock { at_ns: now_ns(), wall_ms });
    }

    /// The server has ended at once. What its queues held only in memory went with it.
    fn forget(&mut self) {
        for (place, QueueId(queue)) in PLACES.iter().zip(self.queues()) {
            if !self.ground.stores {
                let gone = Ask::Delete { queue };
                self.history.session().did(now_ns(), gone, Answer::Other);
            } else if place.level.is_memory() {
                // The queue is still there, and any number of its messages may be missing.
                let (group, dropped, expired) = (0, u64::MAX >> 1, 0);
                self.history.note(Event::Gone { queue, group, dropped, expired, at_end: false });
            }
        }
    }

    /// The next server begins with the clock of the host.
    fn reset_clock(&mut self) {
        self.ground.ahead_s = 0;
        self.note_clock();
    }

    /// Starts another server in the place of one that has ended. Returns its number of shards.
    fn start_again(&mut self) -> Result<u16, String> {
        self.reset_clock();
        let shards = self.ground.next_shards(&mut self.chance);
        self.ground.start_again(shards)?;
        let queues = if self.ground.stores { self.find_again() } else { self.declare() };
        queues.map(|()| shards)
    }

    /// Stored queues are there again, with the ids that they had.
    fn find_again(&self) -> Result<(), String> {
        let direct = self.ground.direct()?;
        for (place, queue) in PLACES.iter().zip(self.queues()) {
            let name = format!("{}{}", self.prefix, place.name);
            let found = crew::insist(|| direct.open(&name))
                .map_err(|error| format!("{name} is not there after a restart: {error}"))?;
            if found != queue {
                return Err(format!("{name} was {queue:?}, and is {found:?} after a restart"));
            }
        }
        Ok(())
    }

    /// Adds the history of a killed client.
    fn add_history(&mut self, member: Member) {
        self.killed.push(member.number);
        self.noted.extend(member.end().1);
        // Its client may have made takes again, which it had no time to write down.
        for queue in self.queues.iter().flatten() {
            let push = Push { queue: queue.0, group: 0, messages_max: 1 };
            let mut unseen = self.history.session();
            unseen.ask(Ask::Subscribe(push));
            unseen.end(true);
        }
    }

    /// Reports each process that has ended without being asked to, and replaces it.
    pub fn look(&mut self) -> Result<(), String> {
        if self.ground.server.has_ended() {
            let (status, said) = (self.ground.server.end()?, self.ground.server.said());
            self.wrong.push(format!("the server ended by itself, with {status}: {said}"));
            self.forget();
            self.start_again()?;
        }
        for index in 0..self.members.len() {
            if self.members[index].has_ended() {
                let other = self.recruit()?;
                let member = std::mem::replace(&mut self.members[index], other);
                self.wrong.push(format!("client {} ended by itself", member.number));
                self.add_history(member);
            }
        }
        Ok(())
    }

    /// Lets all clients finish without faults, empties the queues and judges.
    pub fn end(mut self, plant: Option<Plant>) -> Outcome {
        let swept = self.calm().and_then(|()| self.sweep(plant));
        self.wrong.extend(swept.err());
        let mut noted = std::mem::take(&mut self.noted);
        noted.extend(self.history.take());
        let found = judge(&mut noted, SLACK);
        let mut violations = std::mem::take(&mut self.wrong);
        violations.extend(found.iter().map(ToString::to_string));
        let tally = Tally::of(&noted, &self.killed);
        let recoveries = recoveries(&noted, &self.reliefs);
        let kept = if violations.is_empty() { None } else { keep(&self.prefix, &noted) };
        Outcome { tally, recoveries, violations, kept }
    }

    fn calm(&mut self) -> Result<(), String> {
        self.look()?;
        self.set_clock(0)?;
        self.wrong.extend(member::await_work(&self.members).err());
        let (noted, wrong) = member::dismiss_all(std::mem::take(&mut self.members));
        self.noted.extend(noted);
        self.wrong.extend(wrong);
        // What was on its way to the server arrives, or never will.
        thread::sleep(HALF_OPEN + Duration::from_millis(100));
        Ok(())
    }

    fn sweep(&mut self, plant: Option<Plant>) -> Result<(), String> {
        let (direct, queues) = (self.ground.direct()?, self.queues());
        let failed = |error| format!("the server is not as good as before: {error}");
        if let Some(plant) = plant {
            crew::harm(plant, &direct, queues[0], &self.history).map_err(failed)?;
        }
        crew::sweep(&direct, &queues, &self.history)?;
        if self.ground.stores {
            // The figures began again with each server, and `forget` has noted what went with it.
            for QueueId(queue) in queues {
                let (group, dropped, expired) = (0, 0, 0);
                self.history.note(Event::Gone { queue, group, dropped, expired, at_end: true });
            }
        }
        queues.into_iter().try_for_each(|queue| direct.delete(queue).map(drop)).map_err(failed)
    }
}

/// Writes the history of a round that was violated to a file, a line an event.
pub fn keep(prefix: &str, noted: &[Noted]) -> Option<PathBuf> {
    let name = format!("ringway-{}.jsonl", prefix.trim_end_matches('/').replace('/', "-"));
    let path = std::env::temp_dir().join(name);
    let mut file = BufWriter::new(File::create(&path).ok()?);
    for noted in noted {
        serde_json::to_writer(&mut file, noted).ok()?;
        file.write_all(b"\n").ok()?;
    }
    file.flush().ok().map(|()| path)
}
