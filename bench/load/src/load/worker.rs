//! One thread of the generator: its connections, its rounds, and how busy it was.
//!
//! A round reads the clock, begins what the schedule says, waits as it was told to, and then gives
//! each connection with replies one read, one look at the clock and one write.
//!
//! Connecting blocks, so another thread replaces lost connections while the others go on.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::JoinHandle;
use std::time::Duration;

use ringway_client::{Error, Pipeline};
use ringway_shards::machine::clock::thread_cpu_ns;

use crate::figure::time;
use crate::floors::cpus::pin_to;
use crate::load::control::{Control, Published, Stage, Task};
use crate::load::hosts::{Host, RETRY};
use crate::load::ledger::Ledger;
use crate::load::pace::Pace;
use crate::load::plan::{LoadError, Plan};
use crate::load::settings::{Operation, Settings};
use crate::load::slots::{Flow, Slots};
use crate::load::tally::Measured;
use crate::load::watch::Watch;

/// Series of reads of an empty socket, and reads of one, that tell what a read in vain costs.
const CALIBRATION: (u64, u64) = (8, 32);
/// Most that a round costs beside its reads. One that took longer was not on its CPU all the time.
const ROUND_NS_MAX: u64 = 2_000;
/// After so long without a reply, a thread asks whether another host has taken over.
const SILENCE_NS: u64 = 500_000_000;
/// The longest sleep while connections are being replaced.
const MENDING_SLEEP: Duration = Duration::from_millis(1);

/// The host that serves now, and new connections with their indices.
type Mended = Result<(Host, Vec<(usize, Pipeline)>), Error>;

/// What one thread drives. It has a new thread for each stage of the run.
pub struct Worker<'a> {
    settings: &'a Settings,
    control: &'a Control<'a>,
    published: &'a Published,
    number: usize,
    flows: Vec<Flow>,
    /// The requests in flight of all connections.
    in_flight: usize,
    /// What was counted.
    pub ledger: Ledger,
    watch: Watch,
    /// Connections that may have something to read, if the kernel is asked.
    ready: Vec<usize>,
    pace: Option<Pace>,
    /// The connection whose turn it is to begin a round of an open loop.
    next_flow: usize,
    empty_read_ns: u64,
    /// While measuring: the CPU time at the beginning, plus that of looking for replies in vain.
    uncounted_ns: Option<u64>,
    host: Host,
    /// The connections that are missing, and since when.
    lost: BTreeMap<usize, u64>,
    mender: Option<JoinHandle<Mended>>,
    /// When the last attempt to mend has ended.
    mended_ns: u64,
}

impl<'a> Worker<'a> {
    /// Takes the connections over, as the thread with this number.
    pub fn new(
        settings: &'a Settings,
        plan: &Plan,
        number: usize,
        flows: Vec<Flow>,
        control: &'a Control<'a>,
        published: &'a Published,
    ) -> Result<Self, LoadError> {
        let mut worker = Self {
            settings,
            control,
            published,
            number,
            in_flight: 0,
            ledger: Ledger::new(settings, plan, number, flows.len())
                .map_err(|error| LoadError::client("encoding the requests", error))?,
            watch: Watch::new(settings.wait, settings.rate.is_some(), &flows)
                .map_err(|error| LoadError::failed("watching the connections", error))?,
            flows,
            ready: Vec::new(),
            pace: None,
            next_flow: 0,
            empty_read_ns: 0,
            uncounted_ns: None,
            host: plan.host.clone(),
            lost: BTreeMap::new(),
            mender: None,
            mended_ns: 0,
        };
        worker.calibrate();
        Ok(worker)
    }

    /// Carries out a stage, and returns when it was done.
    pub fn run(&mut self, stage: Stage) -> u64 {
        let mut now_ns = self.start_stage(stage);
        // Nothing moves while everything waits for its time.
        let excused_ns = (self.settings.work.delay + self.settings.pause).as_nanos() as u64;
        let patience_ns = self.settings.patience.as_nanos() as u64;
        let (mut silent_since_ns, mut running) = (now_ns + excused_ns, true);
        loop {
            let until_ns = self.control.until_ns();
            let due_ns = now_ns.min(until_ns.saturating_sub(1));
            let mut longest = if running { self.begin_due(due_ns) } else { Duration::MAX };
            running = now_ns < until_ns;
            self.ledger.restart = running && self.pace.is_none();
            self.count_cpu(running && now_ns >= stage.from_ns);
            let is_waiting =
                self.in_flight as u64 + self.ledger.under_way() > 0 || self.is_mending();
            if !(is_waiting || running && self.flows.iter().any(|flow| flow.slots.can_begin())) {
                break;
            }
            let is_silent = now_ns > silent_since_ns.max(self.mended_ns) + SILENCE_NS;
            if self.is_mending() || self.mender.is_some() || is_silent && self.host.has_others() {
                self.mend(now_ns);
                longest = longest.min(MENDING_SLEEP);
            }
            let progress = self.ledger.progress;
            let (moved, empty_reads) = self.round(longest);
            let before_ns = std::mem::replace(&mut now_ns, self.control.now());
            if let Some(uncounted_ns) = &mut self.uncounted_ns
                && (longest.is_zero() || !self.watch.sleeps())
            {
                let reads_ns = empty_reads * self.empty_read_ns;
                let round_ns = (now_ns - before_ns).min(2 * reads_ns + ROUND_NS_MAX);
                *uncounted_ns += if moved { reads_ns } else { round_ns };
            }
            if is_waiting {
                self.ledger.tally.pause(silent_since_ns, now_ns);
            }
            if self.ledger.progress != progress || !is_waiting {
                silent_since_ns = now_ns + excused_ns;
            } else if now_ns > silent_since_ns + patience_ns {
                self.give_up();
            }
            self.publish();
        }
        self.end_stage()
    }

    /// Closes all connections.
    pub fn disconnect(&mut self) {
        self.flows.clear();
    }

    /// Returns the time.
    fn start_stage(&mut self, stage: Stage) -> u64 {
        let Settings { ref cpus, rate, batch, connections, .. } = *self.settings;
        if let Some(cpu) = cpus.iter().cycle().nth(self.number) {
            // It was checked; one that is gone by now costs precision, not the run.
            let _ = pin_to(*cpu);
        }
        self.ledger.tally.stage = stage;
        self.pace = rate.map(|rate| rate / f64::from(batch)).map(|rounds| {
            // Each connection gets the same share, and the threads take turns.
            let start_ns =
                stage.start_ns.saturating_add((1e9 * self.number as f64 / rounds) as u64);
            Pace::new(rounds * self.flows.len() as f64 / connections as f64, start_ns)
        });
        let share = match stage.task {
            Task::Fill(messages) | Task::Empty(messages) => messages,
            Task::Run => u64::MAX,
        };
        let now_ns = self.control.now();
        (0..self.flows.len()).for_each(|index| self.start_flow(index, share, now_ns));
        now_ns
    }

    /// Allows a connection its share, and in a closed loop begins all that it may have in flight.
    fn start_flow(&mut self, index: usize, share: u64, intended_ns: u64) {
        let Flow { pipeline: Some(pipeline), slots, ready, .. } = &mut self.flows[index] else {
            return;
        };
        slots.allow(share);
        slots.subscribe(pipeline.outbox(), &self.ledger);
        while self.pace.is_none() && slots.can_begin() && self.ledger.has_room() {
            slots.begin(pipeline.outbox(), &mut self.ledger, intended_ns);
        }
        self.in_flight += slots.in_flight();
        if self.watch.asks() && !std::mem::replace(ready, true) {
            self.ready.push(index);
        }
    }

    /// Counts the rounds that were due and found no free slot. Returns the time.
    fn end_stage(&mut self) -> u64 {
        self.count_cpu(false);
        let (now_ns, until_ns) = (self.control.now(), self.control.until_ns());
        let first = match self.settings.operation {
            Operation::Put | Operation::PutTake => Measured::Put,
            Operation::Take => Measured::Take,
            Operation::Echo => Measured::Echo,
        };
        let (has_rounds, tally) = (self.ledger.has_rounds(), &mut self.ledger.tally);
        let from_ns = tally.stage.from_ns;
        tally.set_time(now_ns, until_ns);
        for (due_ns, count) in self.pace.iter().flat_map(|pace| pace.overdue(from_ns, until_ns)) {
            tally.counts.unsent += count;
            tally.record(first, due_ns, count);
            tally.record(Measured::Operation, due_ns, if has_rounds { count } else { 0 });
        }
        self.lost.values().for_each(|lost_ns| tally.pause(*lost_ns, now_ns));
        now_ns
    }

    /// Begins the rounds that the schedule has due, on the connections in turn. When every slot is
    /// taken, the rest waits: its latency counts from when it was due. Returns how long the thread
    /// may sleep unless replies come.
    fn begin_due(&mut self, now_ns: u64) -> Duration {
        let Some(pace) = &mut self.pace else { return Duration::MAX };
        let mut full = 0;
        while pace.next_ns() <= now_ns && full < self.flows.len() {
            let index = self.next_flow;
            self.next_flow = if index + 1 < self.flows.len() { index + 1 } else { 0 };
            let flow = &mut self.flows[index];
            let Some(pipeline) = flow.pipeline.as_mut().filter(|_| flow.slots.can_begin()) else {
                full += 1;
                continue;
            };
            full = 0;
            flow.slots.begin(pipeline.outbox(), &mut self.ledger, pace.next_ns());
            pace.advance();
            self.in_flight += 1;
            if self.watch.asks() && !flow.ready {
                flow.ready = true;
                self.ready.push(index);
            }
        }
        // With every slot taken, only a reply can make room.
        if full < self.flows.len() { pace.sleep(now_ns) } else { Duration::MAX }
    }

    /// Gives each connection that may have replies its turn. Returns whether any had, and how
    /// many reads found nothing.
    fn round(&mut self, longest: Duration) -> (bool, u64) {
        if let Err(error) = self.watch.wait(&mut self.flows, &mut self.ready, longest) {
            self.ledger.tally.fail(1, &format!("the kernel names no ready connections: {error}"));
        }
        let (mut moved, mut empty_reads) = (false, 0);
        if self.watch.asks() {
            let mut ready = std::mem::take(&mut self.ready);
            ready.retain(|index| {
                let count = self.turn(*index);
                moved |= count > 0;
                let flow = &mut self.flows[*index];
                let drained = flow.pipeline.as_ref().is_none_or(Pipeline::drained);
                flow.ready = count > 0 && (!drained || flow.is_ending);
                flow.ready
            });
            self.ready = ready;
        } else {
            for index in 0..self.flows.len() {
                if self.flows[index].slots.expects() {
                    let empty = self.turn(index) == 0;
                    empty_reads += u64::from(empty);
                    moved |= !empty;
                }
            }
        }
        if !self.settings.pause.is_zero() {
            std::thread::sleep(self.settings.pause);
        }
        (moved, empty_reads)
    }

    /// One connection's turn: send, read once, answer. Returns how many bytes came.
    fn turn(&mut self, index: usize) -> usize {
        self.try_turn(index).unwrap_or_else(|error| {
            self.lose(index, &error.to_string());
            0
        })
    }

    fn try_turn(&mut self, index: usize) -> Result<usize, Error> {
        let Self { control, flows, ledger, watch, in_flight, .. } = self;
        let Flow { pipeline: Some(pipeline), slots, home, .. } = &mut flows[index] else {
            return Ok(0);
        };
        let sent = pipeline.flush()?;
        let count = match watch {
            // With requests still unsent, a sleep in the read could wait for a server that waits
            // for us.
            Watch::Single if sent => pipeline.receive_blocking()?,
            _ => pipeline.receive()?,
        };
        if count > 0 {
            ledger.home = *home;
            ledger.tally.set_time(control.now(), control.until_ns());
            *in_flight -= slots.in_flight();
            let result = slots.on_replies(pipeline, ledger);
            *in_flight += slots.in_flight();
            ledger.tally.settle();
            result?;
            pipeline.flush()?;
        }
        Ok(count)
    }

    #[cold]
    fn lose(&mut self, index: usize, sentence: &str) {
        let (flow, ledger) = (&mut self.flows[index], &mut self.ledger);
        if flow.pipeline.take().is_none() {
            return;
        }
        self.in_flight -= flow.slots.in_flight();
        ledger.tally.set_time(self.control.now(), self.control.until_ns());
        // Any message that is under way may have been pushed to this connection.
        let messages = flow.slots.abandon(ledger).max(ledger.give_up_pushes());
        ledger.tally.fail(messages, sentence);
        ledger.is_unsure = true;
        ledger.tally.counts.lost_connections += 1;
        ledger.tally.settle();
        self.lost.insert(index, ledger.tally.now_ns);
    }

    /// Returns true if the run still waits for lost connections.
    fn is_mending(&self) -> bool {
        !self.lost.is_empty()
            && self.ledger.tally.counts.aborted.is_none()
            && !self.control.is_interrupted()
    }

    /// Starts an attempt to find the server and to replace lost connections, or uses its result.
    #[cold]
    fn mend(&mut self, now_ns: u64) {
        if let Some(mender) = self.mender.take_if(|it| it.is_finished()) {
            self.mended_ns = now_ns;
            match mender.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
                Ok((host, pipelines)) => self.resume(host, pipelines, now_ns),
                Err(error) if self.is_mending() => self.ledger.tally.fail(0, &error.to_string()),
                // The connections still exist, and only their silence counts.
                Err(_) => {}
            }
        } else if self.mender.is_none() && now_ns > self.mended_ns + RETRY.as_nanos() as u64 {
            let lost = Vec::from_iter(self.lost.keys().map(|it| (*it, self.flows[*it].partition)));
            let host = self.host.clone();
            self.mender = Some(std::thread::spawn(move || {
                let host = host.find_again()?;
                let connect = |(index, partition)| Some((index, host.connect(partition).ok()?));
                let pipelines = lost.into_iter().map_while(connect).collect();
                Ok((host, pipelines))
            }));
        } else if self.lost.len() == self.flows.len() {
            // The other thread has inherited this CPU.
            std::thread::sleep(MENDING_SLEEP);
        }
    }

    fn resume(&mut self, host: Host, pipelines: Vec<(usize, Pipeline)>, now_ns: u64) {
        if host.replaces(&self.host) {
            (0..self.flows.len()).for_each(|index| self.lose(index, "another host has taken over"));
        }
        self.host = host;
        let goes_on = self.ledger.tally.stage.task == Task::Run && now_ns < self.control.until_ns();
        for (index, pipeline) in pipelines {
            let (flow, lost_ns) =
                (&mut self.flows[index], self.lost.remove(&index).unwrap_or(now_ns));
            flow.slots = Slots::new(self.settings, index, std::mem::take(&mut flow.slots.targets));
            flow.pipeline = Some(pipeline);
            self.ledger.tally.pause(lost_ns, now_ns);
            // A client would have sent its next requests when the earlier ones failed.
            self.start_flow(index, if goes_on { u64::MAX } else { 0 }, lost_ns);
            if let Err(error) = self.watch.add(index, &self.flows[index]) {
                self.lose(index, &error.to_string());
            }
        }
    }

    #[cold]
    fn give_up(&mut self) {
        for index in 0..self.flows.len() {
            if self.flows[index].slots.in_flight() > 0 {
                self.lose(index, "nothing moved any more: requests without a reply were given up");
            }
        }
        self.ledger.tally.set_time(self.control.now(), self.control.until_ns());
        if let messages @ 1.. = self.ledger.give_up_pushes() {
            self.ledger.tally.fail(messages, "messages were put and never pushed");
        }
        self.ledger.tally.settle();
        let patience = time(self.settings.patience.as_nanos() as u64);
        let reason =
            format!("no progress for {patience} (--patience): is the server down, or full?");
        self.ledger.tally.counts.aborted.get_or_insert(reason);
    }

    /// Tells the coordinator and the other threads how the run goes.
    #[inline]
    fn publish(&self) {
        let counts = &self.ledger.tally.counts;
        self.published.messages.store(counts.messages, Relaxed);
        self.published.refused.store(counts.refused, Relaxed);
        self.published.failed.store(counts.failed + counts.lost_connections, Relaxed);
        if counts.aborted.is_some() {
            self.control.stop();
        }
    }

    /// Starts or ends the account of this thread's CPU time.
    #[inline]
    fn count_cpu(&mut self, is_measured: bool) {
        if is_measured {
            self.uncounted_ns.get_or_insert_with(thread_cpu_ns);
        } else if let Some(uncounted_ns) = self.uncounted_ns.take() {
            self.ledger.tally.counts.load_cpu_ns += thread_cpu_ns().saturating_sub(uncounted_ns);
        }
    }

    /// Measures what a read of an empty socket costs, for the account of time spent looking.
    fn calibrate(&mut self) {
        let Some(pipeline) = self.flows.first_mut().and_then(|flow| flow.pipeline.as_mut()) else {
            return;
        };
        let (series, reads) = CALIBRATION;
        let control = self.control;
        let one = |_| {
            let start_ns = control.now();
            for _ in 0..reads {
                // An error comes back with the first real read, which reports it.
                let _ = pipeline.receive();
            }
            (control.now() - start_ns) / reads
        };
        // The shortest: in the others the thread may have lost its CPU.
        self.empty_read_ns = (0..series).map(one).min().unwrap_or(0);
    }
}
