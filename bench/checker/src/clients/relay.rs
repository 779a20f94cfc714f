//! A script that transfers one message from queue to queue. Whatever becomes of a transfer and its
//! reply, the message has to be in the queue that it leaves or in the next one.

use ringway_protocol::reply::{Delivery, Figures, QUEUE_COLUMNS};
use ringway_protocol::request::{Put, Range, Take, encode_settle, encode_transfer};
use ringway_protocol::{Kind, QueueId, QueueOptions, Records, Reply, Request, record};

use super::script::{Script, Turn};
use super::take;

/// The start of the names of its queues.
pub const PREFIX: &str = "relay-";
/// So many that they are on several shards.
const QUEUES: [&str; 5] = ["relay-a", "relay-b", "relay-c", "relay-d", "relay-e"];
/// Transfers of a run: more than fit the time in which it has faults.
const HOPS: u8 = 150;
/// Short, so that the message returns soon after a crash.
const LEASE_MS: u32 = 5;

/// The state of the script. The payload of the message is the number of its transfers.
#[derive(Default, Debug)]
pub struct Relay {
    queues: Vec<QueueId>,
    /// The number of transfers that are known to have stored their message.
    hops: u8,
    next: Step,
}

/// A request, which is repeated until it is answered.
#[derive(Clone, Copy, Default, Debug)]
enum Step {
    #[default]
    Put,
    Take,
    /// Counts the messages of the queue that should have the message.
    CountSource,
    /// Counts those of the next queue, because that one has none.
    CountTarget,
}

impl Script for Relay {
    fn queues(&self) -> &'static [&'static str] {
        &QUEUES
    }

    fn is_done(&self) -> bool {
        self.hops == HOPS
    }

    fn ask(&mut self, turn: &mut Turn<'_, '_>) {
        if let Some(name) = QUEUES.get(self.queues.len()) {
            let options = Some(QueueOptions { deliveries_max: 0, ..QueueOptions::default() });
            return turn.ask(Request::Declare { name, options });
        }
        let queue = self.queue_after(self.hops);
        match self.next {
            Step::Put => turn.put(queue, &[], &[0]),
            Step::Take => turn.ask(Request::Take(Take { lease_ms: LEASE_MS, ..take(queue, 1) })),
            Step::CountSource => turn.ask(Request::Stat { queue: Some(queue) }),
            Step::CountTarget => {
                turn.ask(Request::Stat { queue: Some(self.queue_after(self.hops + 1)) });
            }
        }
    }

    fn learn(&mut self, reply: Reply<'_>, turn: &mut Turn<'_, '_>) {
        match (self.next, reply) {
            (_, Reply::Declared { queue, .. }) => self.queues.push(queue),
            (_, Reply::Put(_)) => self.next = Step::Take,
            (_, Reply::Delivery(delivery)) => self.pass_on(&delivery, turn),
            (_, Reply::Transferred(..)) => {
                self.hops += 1;
                turn.outside.network.count("transfers of the relay");
            }
            (Step::CountSource, Reply::Figures(figures)) => {
                self.next = if has_messages(&figures) { Step::Take } else { Step::CountTarget };
            }
            (Step::CountTarget, Reply::Figures(figures)) => {
                let (is_there, hops) = (has_messages(&figures), self.hops);
                turn.expect(is_there, || format!("a transfer has lost its message: hop {hops}"));
                turn.outside.network.count("transfers of the relay without a reply");
                (self.hops, self.next) = (if is_there { hops + 1 } else { HOPS }, Step::Take);
            }
            (_, Reply::Refused { .. }) => turn.rest(),
            _ => {}
        }
    }
}

impl Relay {
    fn queue_after(&self, hops: u8) -> QueueId {
        self.queues[usize::from(hops) % QUEUES.len()]
    }

    /// Transfers the message. A copy that a repeated request has left is only acknowledged.
    fn pass_on(&mut self, delivery: &Delivery<'_>, turn: &mut Turn<'_, '_>) {
        let Some(record) = delivery.records.iter().flat_map(Records::iter).next() else {
            self.next = Step::CountSource;
            return;
        };
        let (lease, all) =
            ((self.queue_after(self.hops), delivery.lease), [Range { first: 0, count: 1 }]);
        if record.payload != [self.hops] {
            return turn.send(|name, out| encode_settle(Kind::Ack, lease, &all, name, out));
        }
        let (to, mut next) = (self.queue_after(self.hops + 1), Vec::new());
        record::write(&mut next, &[], &[self.hops + 1]);
        let put = Put::new(to, Records::parse(&next, 1).expect("one record"));
        turn.send(|name, out| encode_transfer(lease, &all, &put, name, out));
    }
}

pub(super) fn has_messages(figures: &Figures<'_>) -> bool {
    let is_held = |name: &str| ["ready", "leased", "delayed"].contains(&name);
    let mut cells = figures.rows().flat_map(|row| QUEUE_COLUMNS.into_iter().zip(row));
    cells.any(|(name, count)| is_held(name) && count > 0)
}
