//! A worker that behaves like an application: it repeats the same few requests.
//!
//! It fills its queues, drains them, and begins again. Requests of one kind leave together, as
//! those of threads that share a connection do.

use ringway_protocol::Request;
use ringway_protocol::request::{Range, Take};

use super::{Known, Worker};
use crate::chance::{Chance, Rate};
use crate::clients::peer::{Asked, Server};
use crate::{Ask, How};

/// Messages and bytes that all workers of a run put, which bound its time.
const MESSAGES_MAX: usize = 3_000;
const BYTES_MAX: usize = 1 << 20;
/// Messages of the puts that leave together.
const BURST_MESSAGES_MAX: usize = 128;

/// What stays the same for all workers of a run.
#[derive(Clone, Copy, Debug)]
pub struct Habits {
    /// Requests that leave together.
    pub depth: usize,
    /// Messages of a put.
    pub put_messages: usize,
    /// Messages of a take.
    pub take_messages: u32,
    /// Bytes of a take, or 0 for the default.
    pub take_bytes: u32,
    /// Bytes of a payload beside its number, at most.
    pub filler_bytes_max: usize,
    /// Messages that a worker puts before it begins to take.
    pub backlog: usize,
    /// Whether takes wait.
    pub waits: bool,
    /// Whether it withdraws requests. Its takes then wait for longer.
    pub withdraws: bool,
    /// Whether its greetings ask for a shard, so that the server moves its connections.
    pub asks_for_shards: bool,
    /// Whether takes acknowledge their messages at once.
    pub acknowledged: bool,
    /// Whether the messages of a lease are settled one by one.
    pub settles_singly: bool,
    /// Probability that messages are returned.
    pub fails: Rate,
    /// Probability that they stay until their lease ends, which leaves their segment sparse.
    pub lingers: Rate,
    /// Probability of any other request, in place of the usual ones.
    pub strays: Rate,
}

/// Where a worker is between filling and draining.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tide {
    /// The messages that it has put, less those that it has asked for.
    level: usize,
    is_draining: bool,
}

impl Habits {
    /// Draws them.
    pub fn draw(chance: &mut Chance) -> Self {
        let depth = chance.pick(&[1, 2, 8, 8, 40]);
        Self {
            depth,
            put_messages: chance.pick(&[1, 1, 7, 50]),
            take_messages: chance.pick(&[1, 1, 1, 5, 30, 128, 128]),
            take_bytes: chance.pick(&[0, 0, 0, 0, 1_000]),
            filler_bytes_max: chance.pick(&[8, 100, 100, 600, 3_000]),
            backlog: chance.pick(&[10, 150, 400, 1_000]),
            // A connection has room for 32 waiting takes.
            waits: chance.once_in(3) && depth < 16,
            acknowledged: chance.once_in(8),
            settles_singly: chance.once_in(5),
            fails: Rate(chance.pick(&[0, 0, 50_000, 400_000])),
            lingers: Rate(chance.pick(&[0, 0, 30_000, 200_000])),
            strays: Rate(chance.pick(&[0, 0, 50_000, 500_000])),
            withdraws: chance.once_in(2),
            asks_for_shards: chance.once_in(2),
        }
    }
}

impl Worker {
    /// Gives it habits. Only a worker that strays from them also ends its own connections.
    pub fn with_habits(mut self, habits: Habits) -> Self {
        let conduct = &mut self.conduct;
        (conduct.filler_bytes_max, conduct.batch_max) =
            (habits.filler_bytes_max, habits.put_messages);
        conduct.spoils = Rate::NEVER;
        if habits.strays == Rate::NEVER {
            [conduct.closes, conduct.aborts, conduct.stops_reading] = [Rate::NEVER; 3];
        }
        Self { habits: Some(habits), ..self }
    }

    /// Makes the next requests, unless too many are in flight.
    pub(super) fn follow(&mut self, habits: Habits, server: &mut Server<'_, '_>) {
        if server.peer.unwritten() > 0 {
            return;
        }
        if habits.withdraws && server.peer.outstanding() > 0 && self.chance.once_in(8) {
            return server.withdraw_some(&mut self.chance);
        }
        if server.peer.outstanding() > habits.depth {
            return;
        }
        let index = self.chance.below(self.plans.len());
        let Some(known) = self.queues[index].clone() else { return self.declare(index, server) };
        if let Some(nth) = known.groups.iter().position(Option::is_none) {
            self.make_group(&known, nth, server);
        } else if let Some(ask) = self.queues[index].as_mut().and_then(|it| it.control.take()) {
            server.ask(
                Asked::Other,
                Ask::Unjudged,
                0,
                &Request::Control { queue: known.queue, ask },
            );
        } else if self.chance.happens(habits.strays) {
            self.ask(server);
        } else if !self.leases.is_empty() {
            self.settle_all(habits, server);
        } else {
            self.put_or_take(&known, habits, server);
        }
    }

    fn put_or_take(&mut self, known: &Known, habits: Habits, server: &mut Server<'_, '_>) {
        let most = MESSAGES_MAX.min(2 * BYTES_MAX / habits.filler_bytes_max);
        let Tide { mut level, is_draining } = self.tide;
        if !is_draining && *server.outside.messages < most as u64 {
            for _ in 0..habits.depth.min(BURST_MESSAGES_MAX / habits.put_messages) {
                self.put(known, server);
                level += habits.put_messages;
            }
            self.tide = Tide { level, is_draining: level >= habits.backlog };
            return;
        }
        let wait_ms = self.plans[0].scene.ms(if habits.withdraws { 10 } else { 1 }) as u32;
        let take = Take {
            queue: known.queue,
            messages_max: habits.take_messages,
            bytes_max: habits.take_bytes,
            wait_ms: if habits.waits { wait_ms } else { 0 },
            lease_ms: 0,
            group: self.any_group(known),
            acknowledged: habits.acknowledged,
        };
        let takes = habits.depth.min(2 * BURST_MESSAGES_MAX / take.messages_max as usize);
        // An idle consumer polls less.
        let takes = if self.is_idle { 1 } else { takes };
        (0..takes).for_each(|_| Self::send_take(known, take, 0, server));
        level = level.saturating_sub(takes * take.messages_max as usize);
        self.tide = Tide { level, is_draining: level > 0 && !self.is_idle };
    }

    fn settle_all(&mut self, habits: Habits, server: &mut Server<'_, '_>) {
        for held in std::mem::take(&mut self.leases) {
            let count = if habits.settles_singly { 1 } else { held.count };
            for first in (0..held.count).step_by(count as usize) {
                let later_ms = self.plans[0].scene.ms(self.chance.pick(&[0, 3, 20])) as u32;
                let fails = self.chance.happens(habits.fails);
                let how = if fails { How::Nack(later_ms) } else { How::Ack };
                if !self.chance.happens(habits.lingers) {
                    self.send_settlement(held, &[Range { first, count }], how, server);
                }
            }
        }
    }
}
