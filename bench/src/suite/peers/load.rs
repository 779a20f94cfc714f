//! Messages over all connections of a peer, in windows.
//!
//! ```text
//! one window of a connection, in one write:
//!   acknowledge what the last window took | put `pipeline` messages | take as many, in batches
//! ```
//! A connection takes only as many messages as it has put before, in the order of one connection:
//! there is always enough for every take. One thread serves the connections in turn; while it reads
//! the replies of one, the others' windows keep the server busy. Every reply is read and compared
//! with what it has to be, every message has to come once ([`Once`]), and at the end the server's
//! own counts have to agree.

use std::time::{Duration, Instant};

use super::once::Once;
use super::wire::Wire;
use super::{Counts, Id, Peer, PeerRun};
use crate::suite::{on_cpu, under_load, warm_up};
use ringway_measure::floors::Latency;
use ringway_measure::floors::latency::of_trips;
use ringway_measure::runner::bare::of_latency;
use ringway_measure::runner::figure::{Failure, Figures};
use ringway_measure::runner::subject::Bench;

/// Loads the server at `port`, and counts the CPU time of `processes`.
pub(super) fn measure<P: Peer>(
    run: PeerRun,
    bench: &Bench,
    port: u16,
    processes: &[u32],
) -> Result<Figures, Failure> {
    on_cpu(bench.cpus.client, || {
        let mut load = Load::<P>::connect(run, port)?;
        load.run_for(warm_up(bench))?;
        let (before, mut turns) = (load.done, Latency::default());
        let figures = under_load(processes, || {
            turns = of_trips(bench.duration, || load.turn())?;
            Ok(load.done - before)
        })?;
        load.finish()?;
        // A turn of one connection is one round trip.
        Ok(if run.connections == 1 { figures.and(of_latency(turns)) } else { figures })
    })
}

/// One connection with its window.
struct Lane<P> {
    wire: Wire,
    peer: P,
    /// Messages that the window on the way puts, and takes.
    under_way: u32,
    /// Messages that the last window took, acknowledged by the one on the way.
    settling: Vec<Id>,
    /// Messages that came and will be acknowledged by the next window.
    taken: Vec<Id>,
}

/// All connections, and the count of their messages.
pub(super) struct Load<P> {
    run: PeerRun,
    port: u16,
    lanes: Vec<Lane<P>>,
    once: Once,
    /// Messages that were put or, if the load takes them, acknowledged.
    done: u64,
}

impl<P: Peer> Load<P> {
    pub(super) fn connect(run: PeerRun, port: u16) -> Result<Self, Failure> {
        assert!(
            run.batch > 0 && run.pipeline.is_multiple_of(run.batch),
            "a window is whole batches"
        );
        let mut first = Wire::connect(port)?;
        P::open(&mut first)?.prepare(&mut first, &run)?;
        let lane = |number| {
            let mut wire = Wire::connect(port)?;
            let mut peer = P::open(&mut wire)?;
            peer.join(&mut wire, number, &run)?;
            Ok(Lane { wire, peer, under_way: 0, settling: Vec::new(), taken: Vec::new() })
        };
        let lanes = (0..run.connections).map(lane).collect::<Result<_, Failure>>()?;
        Ok(Self { run, port, lanes, once: Once::new(run.bytes), done: 0 })
    }

    /// Keeps a window of every connection on its way.
    pub(super) fn run_for(&mut self, duration: Duration) -> Result<(), Failure> {
        let began = Instant::now();
        // A message is acknowledged by the window after its own, and counted by the third.
        (0..2).try_for_each(|_| self.turn())?;
        while began.elapsed() < duration {
            self.turn()?;
        }
        Ok(())
    }

    /// Reads a window of each connection and writes the next.
    fn turn(&mut self) -> Result<(), Failure> {
        (0..self.lanes.len()).try_for_each(|index| {
            self.read_window(index)?;
            self.write_window(index, self.run.pipeline)
        })
    }

    /// Reads and acknowledges what is on its way, and compares all counts.
    pub(super) fn finish(mut self) -> Result<(), Failure> {
        for index in 0..self.lanes.len() {
            self.read_window(index)?;
            self.write_window(index, 0)?;
            self.read_window(index)?;
            let Lane { wire, peer, .. } = &mut self.lanes[index];
            peer.leave(wire)?;
        }
        if self.run.takes {
            self.once.balance()?;
        }
        let counts = Counts { put: self.once.put, settled: self.once.settled };
        let mut wire = Wire::connect(self.port)?;
        P::open(&mut wire)?.check_end(&mut wire, &self.run, counts)
    }

    fn write_window(&mut self, index: usize, messages: u32) -> Result<(), Failure> {
        let Self { run, lanes, once, .. } = self;
        let Lane { wire, peer, under_way, settling, taken } = &mut lanes[index];
        let (out, batches) = (&mut wire.outgoing, messages / run.batch);
        std::mem::swap(settling, taken);
        settling.chunks(run.batch as usize).for_each(|ids| peer.settle(out, ids));
        (0..batches).for_each(|_| peer.put(out, once, run.batch));
        if run.takes {
            (0..batches).for_each(|_| peer.take(out, run.batch));
        }
        *under_way = messages;
        Ok(wire.send()?)
    }

    fn read_window(&mut self, index: usize) -> Result<(), Failure> {
        let Self { run, lanes, once, done, .. } = self;
        let Lane { wire, peer, under_way, settling, taken } = &mut lanes[index];
        let batches = *under_way / run.batch;
        for ids in settling.chunks(run.batch as usize) {
            peer.settle_reply(wire, ids.len() as u32)?;
            once.settled += ids.len() as u64;
        }
        (0..batches).try_for_each(|_| peer.put_reply(wire, run.batch))?;
        *done += if run.takes { settling.len() as u64 } else { u64::from(*under_way) };
        settling.clear();
        if run.takes {
            for _ in 0..batches {
                peer.take_reply(wire, run.batch, |id, payload| {
                    taken.push(id);
                    once.took(payload)
                })?;
            }
        }
        *under_way = 0;
        Ok(())
    }
}
