//! A script for what SQS needs of a queue: several messages of a key in one take, leases of single
//! messages, and another queue for dead letters. It checks the order, and that no message is lost.

use std::collections::BTreeSet;

use ringway_protocol::reply::Delivery;
use ringway_protocol::request::{DEAD_LETTER, Failed, Finish, Outcome, Range, Take, encode_settle};
use ringway_protocol::{Attribute, Kind, LeaseId, QueueId, QueueOptions, Records, Reply, Request};
use ringway_requests::queues::{self, Delivered, Found, OwnLease, Step};
use ringway_requests::words::{Ask, Controls, from_json, to_json};

use super::script::{Script, Turn};
use super::take;

const MESSAGES: u8 = 12;
const KEYS: u8 = 2;
const LEASE_MS: u32 = 20;

/// The last request.
#[derive(Clone, Copy, Default, Debug)]
enum Asked {
    #[default]
    Other,
    Configure,
    Put(u8),
    Take,
    TakeDead,
    Ack(u8),
    ExtendOne(u8),
    Reject(u8),
}

/// The state of the script. The payload of a message is its number.
#[derive(Default, Debug)]
pub struct Fifo {
    /// The queue, and the one that gets its dead letters.
    queues: Vec<QueueId>,
    /// The number of these queues that have key batches.
    configured: usize,
    asked: Asked,
    puts: u8,
    /// The messages that are stored, and that no request has tried to end.
    waiting: BTreeSet<u8>,
    /// The messages that are known to be acknowledged, and the dead ones that have not arrived yet.
    ended: BTreeSet<u8>,
    dead: BTreeSet<u8>,
}

impl Script for Fifo {
    fn queues(&self) -> &'static [&'static str] {
        &["fifo", "fifo-failed", "fifo.dead"]
    }

    fn is_done(&self) -> bool {
        self.puts > MESSAGES
    }

    fn ask(&mut self, turn: &mut Turn<'_, '_>) {
        let [queue, failed] = self.queues[..] else {
            let options = Some(QueueOptions { deliveries_max: 0, ..QueueOptions::default() });
            return turn.ask(Request::Declare { name: self.queues()[self.queues.len()], options });
        };
        if let Some(&queue) = self.queues.get(self.configured) {
            let (dead_letters, key_batches) =
                ((queue != failed).then(|| self.queues()[1].into()), Some(true));
            let ask = Ask::Configure(Controls { dead_letters, key_batches, ..Controls::default() });
            self.asked = Asked::Configure;
            turn.ask(Request::Control { queue, ask: &to_json(&ask) });
        } else if self.puts < MESSAGES && !turn.chance.once_in(4) {
            turn.put(queue, &[Attribute::Key(&[self.puts % KEYS])], &[self.puts]);
            (self.asked, self.puts) = (Asked::Put(self.puts), self.puts + 1);
        } else if !self.waiting.is_empty() {
            self.take(queue, Asked::Take, turn);
        } else if !self.dead.is_empty() {
            self.take(failed, Asked::TakeDead, turn);
        } else if self.puts == MESSAGES {
            self.puts += 1;
        }
    }

    fn learn(&mut self, reply: Reply<'_>, turn: &mut Turn<'_, '_>) {
        match (std::mem::take(&mut self.asked), reply) {
            (_, Reply::Refused { .. }) => turn.rest(),
            (_, Reply::Declared { queue, .. }) => self.queues.push(queue),
            (Asked::Configure, _) => self.configured += 1,
            (Asked::Put(number), _) => self.waiting.extend([number]),
            (Asked::Take, Reply::Delivery(delivery)) => self.run(&delivery, turn),
            (Asked::TakeDead, Reply::Delivery(delivery)) => {
                for _ in numbers(&delivery).iter().filter(|number| self.dead.remove(number)) {
                    turn.outside.network.count("dead letters moved on");
                }
                if let count @ 1.. = delivery.count() {
                    let (lease, all) =
                        ((self.queues[1], delivery.lease), [Range { first: 0, count }]);
                    turn.send(|name, out| encode_settle(Kind::Ack, lease, &all, name, out));
                }
            }
            (Asked::Ack(number), Reply::Control(json)) => {
                self.ended.extend(
                    matches!(from_json::<[Found; 1]>(json), Ok([Found::Done { .. }]))
                        .then_some(number),
                );
            }
            (Asked::ExtendOne(number), Reply::Control(json)) => {
                let lease = LeaseId(from_json::<OwnLease>(json).expect("it is a lease").lease);
                let outcome =
                    Outcome::Failed(Failed { delay_ms: DEAD_LETTER, ..Failed::default() });
                let (queue, range) = (self.queues[0], Range { first: 0, count: 1 });
                self.waiting.remove(&number);
                self.asked = Asked::Reject(number);
                turn.ask(Request::Finish(Finish { queue, lease, range, outcome }));
            }
            (Asked::Reject(number), Reply::Settled(settlement, _)) if settlement.settled == 1 => {
                self.dead.extend([number])
            }
            _ => {}
        }
    }
}

impl Fifo {
    fn take(&mut self, queue: QueueId, asked: Asked, turn: &mut Turn<'_, '_>) {
        self.asked = asked;
        turn.ask(Request::Take(Take { wait_ms: LEASE_MS, lease_ms: LEASE_MS, ..take(queue, 64) }));
    }

    /// Judges a delivery, and acts on one of its messages. The lease of the rest runs out.
    fn run(&mut self, delivery: &Delivery<'_>, turn: &mut Turn<'_, '_>) {
        let all = numbers(delivery);
        for (at, number) in all.iter().enumerate().filter(|it| self.waiting.contains(it.1)) {
            let mut earlier = self.waiting.range(..number).filter(|it| *it % KEYS == number % KEYS);
            turn.expect(earlier.all(|it| all[..at].contains(it)), || {
                format!("{all:?} are out of order")
            });
        }
        turn.expect(!all.iter().any(|it| self.ended.contains(it)), || {
            format!("one of {all:?} has ended")
        });
        if all.len() > KEYS.into() {
            turn.outside.network.count("batches of a key");
        }
        let (index, lease) = (turn.chance.below(all.len().max(1)), delivery.lease.0);
        let mut sequences =
            delivery.runs().flat_map(|run| (run.first_sequence..).take(run.count as usize));
        let Some(sequence) = sequences.nth(index) else { return };
        let step = |step| {
            queues::Ask::Deliveries(vec![Delivered { lease, sequence, only_delivery: None, step }])
        };
        let ask = match turn.chance.below(4) {
            0 => step(Step::Extend(turn.chance.below(3) as u32 * LEASE_MS)),
            1 => {
                self.asked = Asked::ExtendOne(all[index]);
                queues::Ask::ExtendOne { lease, index: index as u32, lease_ms: 2 * LEASE_MS }
            }
            _ => {
                self.waiting.remove(&all[index]);
                self.asked = Asked::Ack(all[index]);
                step(Step::Ack)
            }
        };
        turn.ask(Request::Control { queue: self.queues[0], ask: &to_json(&Ask::Queue(ask)) });
    }
}

fn numbers(delivery: &Delivery<'_>) -> Vec<u8> {
    delivery.records.iter().flat_map(Records::iter).map(|record| record.payload[0]).collect()
}
