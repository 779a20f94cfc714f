//! Clients that send any request to any kind of queue, for the simulator and for `make chaos`.
//!
//! The tables of kinds, operations and options are the source of the requests, so no list of
//! features can be incomplete. These clients have no model of a feature. They only require an
//! answer to each request, and that [workers can finish](drain) all work once the load has stopped.

mod drain;
mod draw;
mod known;
mod plan;

use std::collections::BTreeMap;

use ringway_checker::Ask;
use ringway_checker::chance::Chance;
use ringway_checker::clients::Outside;
use ringway_checker::clients::peer::{Asked, Peer, Standing};
use ringway_protocol::{Kind, Reply};

pub use self::drain::{Stage, drain};
use self::draw::Draw;
use self::known::{Known, Sent};
pub use self::plan::{Operation, Plan, Scale};

/// The tokens of users who may only put, and only take. A server with users has to know them.
pub const PRODUCER_TOKEN: &[u8] = b"producer";
/// See [`PRODUCER_TOKEN`].
pub const WORKER_TOKEN: &[u8] = b"worker";

/// A few connections that share what they have learned of the server.
#[derive(Debug)]
pub struct Generator {
    plan: Plan,
    known: Known,
    chance: Chance,
    users: Vec<Option<User>>,
    listeners: usize,
    /// The connection and the number of the last request, until it is refused.
    last: Option<(usize, u32)>,
    /// Whether it sends further requests.
    pub is_active: bool,
    /// Whether each connection closes when its requests are answered.
    is_leaving: bool,
    /// Whether it prints each request and reply.
    pub is_traced: bool,
    /// For each operation, how often it was carried out, and how often it was refused.
    pub tally: BTreeMap<Operation, [u64; 2]>,
}

#[derive(Debug)]
struct User {
    peer: Peer,
    /// The unanswered requests and the subscriptions, by their numbers.
    sent: BTreeMap<u32, Sent>,
}

impl Generator {
    /// Creates clients that connect to any of so many listeners.
    pub fn new(seed: u64, scale: Scale, listeners: usize) -> Self {
        let mut chance = Chance::new(seed);
        let mut plan = Plan::draw(scale, &mut chance);
        if scale == Scale::Large {
            plan.strain(seed);
        }
        let users = (0..plan.connections).map(|_| None).collect();
        let (known, tally) = Default::default();
        Self {
            plan,
            known,
            chance,
            users,
            listeners,
            last: Some((0, 0)),
            is_active: true,
            is_leaving: false,
            is_traced: false,
            tally,
        }
    }

    /// Returns what the seed has chosen.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Describes the requests that have no answer yet, also greetings.
    fn unanswered(&self) -> Vec<String> {
        let sent = self.users.iter().flatten().flat_map(|user| user.sent.values());
        let sent = sent.filter(|it| !it.is_answered).map(|it| format!("{it:?}"));
        sent.chain(self.users.iter().flatten().flat_map(|user| user.peer.waiting())).collect()
    }

    /// Returns true if the last request was refused, and none has been attempted since.
    pub fn is_last_refused(&self) -> bool {
        self.last.is_none()
    }

    /// Returns how many requests were carried out, and how many were refused.
    pub fn totals(&self) -> [u64; 2] {
        [0, 1].map(|at| self.tally.values().map(|counts| counts[at]).sum())
    }

    /// Lets one connection make a request if it may, and lets all of them write and read.
    pub fn step(&mut self, outside: &mut Outside<'_>) {
        let user = self.chance.below(self.users.len());
        if self.is_active {
            self.ask(user, outside);
        }
        (0..self.users.len()).for_each(|user| self.exchange(user, outside));
    }

    fn ask(&mut self, number: usize, outside: &mut Outside<'_>) {
        let Self { plan, known, chance, users, is_traced, last, .. } = self;
        *last = Some((number, 0));
        let Some(user) = &mut users[number] else {
            let token = match outside.network.token() {
                [_, ..] if number == 2 => PRODUCER_TOKEN.to_vec(),
                [_, ..] if number == 3 => WORKER_TOKEN.to_vec(),
                own => own.to_vec(),
            };
            let peer = Peer::connect_as(chance.below(self.listeners), None, &token, outside);
            return users[number] = peer.map(|peer| User { peer, sent: BTreeMap::new() });
        };
        if user.peer.outstanding() >= plan.depth {
            return;
        }
        let operation = plan.next_operation(known.requests, chance);
        known.requests += 1;
        if operation == Operation::Frame(Kind::Goodbye) {
            if chance.once_in(2) {
                user.peer.close(outside)
            } else {
                user.peer.abort(outside)
            }
            return users[number] = None;
        }
        let wall_ms = outside.network.wall_ms();
        user.peer.ask(Asked::Other, Ask::Unjudged, 0, outside, |ids, out| {
            let start = out.len();
            let sent = Draw::new(plan, known, chance, wall_ms, ids, out).request(operation);
            if *is_traced {
                eprintln!(
                    "{wall_ms} {number}/{} asks {}",
                    ids.request,
                    draw::describe(&out[start..])
                );
            }
            user.sent.insert(ids.request, sent);
            *last = Some((number, ids.request));
        });
    }

    fn exchange(&mut self, number: usize, outside: &mut Outside<'_>) {
        let Some(user) = &mut self.users[number] else { return };
        let mut arrivals = Vec::new();
        let standing = exchange(&mut user.peer, &mut self.chance, outside, &mut arrivals);
        for arrival in arrivals {
            let Some(sent) = user.sent.get_mut(&arrival.request()) else { continue };
            let reply = arrival.reply();
            if self.is_traced {
                let text = draw::describe_reply(&reply);
                eprintln!("{number}/{} gets {text:.400}", arrival.request());
            }
            let is_refused = matches!(reply, Reply::Refused { .. });
            if !std::mem::replace(&mut sent.is_answered, true) {
                self.tally.entry(sent.operation).or_default()[usize::from(is_refused)] += 1;
            }
            self.last.take_if(|last| is_refused && *last == (number, arrival.request()));
            self.known.learn(sent, &reply);
            if is_refused || sent.operation != Operation::Frame(Kind::Subscribe) {
                user.sent.remove(&arrival.request());
            }
        }
        let leaves = self.is_leaving && user.peer.outstanding() == 0;
        if leaves && standing == Standing::Alive {
            user.peer.close(outside);
        }
        self.users[number].take_if(|_| leaves || standing == Standing::Gone);
    }
}

/// Writes and reads as long as a connection moves bytes.
fn exchange(
    peer: &mut Peer,
    chance: &mut Chance,
    outside: &mut Outside<'_>,
    arrivals: &mut Vec<ringway_checker::clients::peer::Arrival>,
) -> Standing {
    let mut before = usize::MAX;
    while std::mem::replace(&mut before, peer.unwritten()) > peer.unwritten() {
        peer.write(chance, outside);
    }
    peer.read_up_to(64 << 10, outside, arrivals)
}
