//! How each fault is brought about, and what has to be true right after it.

use std::thread;
use std::time::Duration;

use ringway_chaos::proxy::End;
use ringway_checker::Event;
use rustix::process::Signal;

use super::Round;
use crate::PLACES;
use crate::fault::Fault;
use crate::recovery::Relief;
use crate::server::Limited;

/// How long something stands still or is worse than usual. The server no longer than the checker
/// lets its clocks be late.
const WHILE_MS: (u64, u64) = (300, 2_000);
/// How far the wall clock may be set ahead, or back.
const CLOCKS_S: [i64; 3] = [-3_600, 0, 3_600];
/// What a program says when it gets no memory, before it ends; and how long until that is read.
const OUT_OF_MEMORY: &str = "memory allocation of";
const LAST_WORDS: Duration = Duration::from_millis(20);
/// How much more memory a server gets than it has when its limit is lowered.
const ROOM_BYTES: [u64; 3] = [256 << 10, 2 << 20, 16 << 20];

impl Round<'_> {
    /// Brings a fault about and says what it was. An error is a violation after which nothing can
    /// go on.
    pub fn suffer(&mut self, fault: Fault) -> Result<String, String> {
        let what = self.bring(fault)?;
        let members = self.members.iter().map(|member| member.number);
        self.reliefs.push(Relief::now(fault, members));
        Ok(what)
    }

    fn bring(&mut self, fault: Fault) -> Result<String, String> {
        match fault {
            Fault::KillClient => self.kill_client(),
            Fault::StopClient => {
                let (index, pause) = (self.chance.below(self.members.len()), self.while_ms());
                let member = &self.members[index];
                member.signal(Signal::STOP);
                thread::sleep(pause);
                member.signal(Signal::CONT);
                Ok(format!("client {} stood still for {pause:?}", member.number))
            }
            Fault::Cut => {
                let ends = [End::Close, End::Reset, End::HalfOpen, End::Silence, End::Standstill];
                let end = self.chance.pick(&ends);
                self.ground.proxy.strike(end);
                Ok(format!("every connection ended: {end:?}"))
            }
            Fault::Slow => Ok(self.slow()),
            Fault::KillServer => self.kill_server(),
            Fault::StopServer => {
                let pause = self.while_ms();
                self.ground.server.signal(Signal::STOP);
                thread::sleep(pause);
                self.ground.server.signal(Signal::CONT);
                Ok(format!("the server stood still for {pause:?}"))
            }
            Fault::DrainServer => self.drain_server(),
            Fault::Clock => {
                let others = CLOCKS_S.into_iter().filter(|ahead_s| *ahead_s != self.ground.ahead_s);
                let others: Vec<i64> = others.collect();
                let ahead_s = self.chance.pick(&others);
                self.set_clock(ahead_s)?;
                Ok(format!("the server's wall clock is {ahead_s} s ahead"))
            }
            Fault::Descriptors => self.fewer_descriptors(),
            Fault::Data => self.less_data(),
            Fault::Memory => self.less_memory(),
            Fault::FullDisk => {
                let pause = 2 * self.while_ms();
                let disk =
                    self.ground.disk.as_ref().ok_or("a full disk needs --backlog and root")?;
                disk.fill(|| thread::sleep(pause))
                    .map(|()| format!("the disk was full for {pause:?}"))
            }
            _ => Err(format!("the fault {fault:?} needs a cluster: add --hosts 3")),
        }
    }

    fn while_ms(&mut self) -> Duration {
        Duration::from_millis(self.chance.between(WHILE_MS.0, WHILE_MS.1))
    }

    fn kill_client(&mut self) -> Result<String, String> {
        let (index, other) = (self.chance.below(self.members.len()), self.recruit()?);
        let member = std::mem::replace(&mut self.members[index], other);
        let number = member.number;
        member.signal(Signal::KILL);
        self.add_history(member);
        Ok(format!("client {number} was killed, and client {} came", self.members[index].number))
    }

    /// Connections come anew to suffer it, and again to be rid of it.
    fn slow(&mut self) -> String {
        let (weather, pause) = (self.chance.fork(), self.while_ms());
        for weather in [Some(weather), None] {
            *self.ground.weather.lock().expect("nobody panics with it") = weather;
            self.ground.proxy.strike(End::Close);
            thread::sleep(pause);
        }
        format!("everything was late and in pieces for {pause:?}")
    }

    /// What a server has left over when it drains, it says, and nothing else may be missing. What
    /// it stores is never left over.
    fn drain_server(&mut self) -> Result<String, String> {
        self.ground.server.signal(Signal::TERM);
        let (status, said) = (self.ground.server.end()?, self.ground.server.said());
        if !status.success() {
            self.wrong.push(format!("the server drained and ended with {status}: {said}"));
        }
        let mut lost = 0;
        for (place, queue) in PLACES.iter().zip(self.queues()) {
            let name = format!(" messages of {}{}", self.prefix, place.name);
            let line = said.lines().find_map(|line| line.strip_suffix(&name));
            let count = line.and_then(|line| line.rsplit(' ').next());
            let dropped = count.and_then(|count| count.parse().ok()).unwrap_or(0);
            if self.ground.stores && !place.level.is_memory() {
                if dropped > 0 {
                    self.wrong.push(format!("a drain left {dropped} messages of a stored queue"));
                }
                continue;
            }
            self.history.note(Event::Gone {
                queue: queue.0,
                group: 0,
                dropped,
                expired: 0,
                at_end: !self.ground.stores,
            });
            lost += dropped;
        }
        self.start_again()?;
        Ok(format!("the server drained, left {lost} messages behind and was started again"))
    }

    /// Sets the server's wall clock so far ahead of the host's.
    pub(super) fn set_clock(&mut self, ahead_s: i64) -> Result<(), String> {
        // It reads more from before the step on, and less from after it.
        let is_ahead = ahead_s > self.ground.ahead_s;
        self.ground.ahead_s = ahead_s;
        if is_ahead {
            self.note_clock();
        }
        self.ground.server.set_wall_ahead(ahead_s)?;
        if !is_ahead {
            self.note_clock();
        }
        Ok(())
    }

    /// All clients connect again, and some are turned away.
    fn fewer_descriptors(&mut self) -> Result<String, String> {
        let (open, pause) = (self.ground.server.descriptors()?, self.while_ms());
        let most = open.saturating_sub(self.chance.between(0, open / 2));
        let proxy = &self.ground.proxy;
        self.ground.server.squeeze(Limited::Descriptors, most, || {
            proxy.strike(End::Reset);
            thread::sleep(pause);
        })?;
        Ok(format!("the server had {open} descriptors and might have {most} for {pause:?}"))
    }

    fn less_data(&mut self) -> Result<String, String> {
        let (data, room) = (self.ground.server.data_bytes()?, self.chance.pick(&ROOM_BYTES));
        let pause = self.while_ms();
        self.ground.server.squeeze(Limited::Data, data + room, || thread::sleep(pause))?;
        self.outlived(&format!("the server might map {} KiB more for {pause:?}", room >> 10))
    }

    fn less_memory(&mut self) -> Result<String, String> {
        let (more, pause) = (self.chance.pick(&ROOM_BYTES), self.while_ms());
        let room = self.ground.room.as_ref().map_err(String::clone)?;
        room.limit(Some(room.bytes()? + more))?;
        thread::sleep(pause);
        room.limit(None)?;
        self.outlived(&format!("the server might use {} KiB more for {pause:?}", more >> 10))
    }

    /// A server that gets no memory may end: then it was killed like any other. Writing down where
    /// it stood takes it up to seconds.
    fn outlived(&mut self, what: &str) -> Result<String, String> {
        thread::sleep(LAST_WORDS);
        let is_ending = self.ground.server.said().contains(OUT_OF_MEMORY);
        if !is_ending && !self.ground.server.has_ended() {
            return Ok(format!("{what}, and lived"));
        }
        let (status, said) = (self.ground.server.end()?, self.ground.server.said());
        self.forget();
        self.start_again()?;
        Ok(format!("{what} and ended with {status}: {}", said.lines().last().unwrap_or_default()))
    }
}
