//! The requests of operators. Each waits until it has taken effect, or its time is over.
//!
//! A host that leads partitions gets requests for the leader too, since it does not pass its
//! connections on. It forwards them.

use super::progress::conflict;
use crate::limits::{ANSWER_TICKS, MAJORITY_TICKS};
use crate::node::Node;
use crate::wire::{self, Ask, Body};
use ringway_gateway::cluster::{Answer, Refusal, Request};
use ringway_proto::{
    JoinClusterRequest, LeaveClusterRequest, MoveLeaderRequest, SplitClusterRequest,
};
use ringway_protocol::Code;
use ringway_shards::storage::StorageError;
use std::sync::mpsc::Sender;

#[derive(Debug)]
pub struct Requests {
    pending: Vec<Pending>,
    /// The number of the last request that was passed on to the leader.
    asked: u64,
}

/// A request without its answer.
#[derive(Debug)]
struct Pending {
    request: Request,
    asker: Asker,
    /// Its number, if it was passed on to the leader.
    forwarded: Option<u64>,
    asked_at: u64,
    /// When the node last did something for it.
    tried_at: Option<u64>,
}

/// Where the answer to a request goes.
#[derive(Debug)]
enum Asker {
    /// To the gateway of this host.
    Here(Sender<Answer>),
    /// To the host with this id, which gave the request this number.
    Host(u64, u64),
}

impl Requests {
    /// The numbers begin after a random one, so that no answer to an earlier run fits.
    pub fn new(random: u64) -> Self {
        Self { pending: Vec::new(), asked: random }
    }

    /// Takes a request of an operator.
    pub fn ask(&mut self, node: &mut Node, request: Request, reply: Sender<Answer>) {
        let forwarded = self.forward(node, &request);
        self.add_request(node, request, Asker::Here(reply), forwarded);
    }

    pub fn receive_request(&mut self, node: &mut Node, from: u64, ask: Ask) {
        let Ask { number, change, member, groups, replicas, move_bytes_per_second, recover } = ask;
        let request = match &*change {
            "" => Request::Status,
            "balance" => Request::Balance,
            "split" => {
                Request::Split(SplitClusterRequest { groups, replicas, move_bytes_per_second })
            }
            "recover" if node.is_leader() => Request::Recover(recover.unwrap_or_default()),
            "leave" => Request::Leave(LeaveClusterRequest { member }),
            "lead" => Request::Lead(MoveLeaderRequest { member }),
            _ => return,
        };
        self.add_request(node, request, Asker::Host(from, number), None);
    }

    pub fn receive_answer(&mut self, node: &mut Node, of_leader: wire::Answer) {
        let wire::Answer { number, status, code, sentence } = of_leader;
        let Some(place) = self.pending.iter().position(|it| it.forwarded == Some(number)) else {
            return;
        };
        let known = [Code::Draining, Code::InvalidOption].into_iter().find(|it| *it as u32 == code);
        let code = known.unwrap_or(Code::Conflict);
        let asker = self.pending.remove(place).asker;
        answer(node, asker, status.ok_or((code, sentence)));
    }

    /// Answers the requests that have taken effect, were refused, or are late. `carry_out` takes
    /// the next step of one, and returns the status when it has taken effect.
    pub fn answer_all(
        &mut self,
        node: &mut Node,
        mut carry_out: impl FnMut(&mut Node, &Request, &mut Option<u64>) -> Option<Answer>,
    ) {
        for mut pending in std::mem::take(&mut self.pending) {
            let waited = node.now() - pending.asked_at;
            let is_own = pending.forwarded.is_none()
                || matches!(pending.request, Request::Status) && waited >= ANSWER_TICKS;
            let outcome = is_own.then(|| carry_out(node, &pending.request, &mut pending.tried_at));
            let is_late = waited > MAJORITY_TICKS && !node.is_founding();
            match outcome.flatten() {
                Some(outcome) => answer(node, pending.asker, outcome),
                None if is_late => {
                    answer(node, pending.asker, Err(too_late(node, &pending.request)))
                }
                None => self.pending.push(pending),
            }
        }
    }

    /// Refuses the requests to join, or only those that name this member.
    pub fn fail_join(&mut self, node: &mut Node, member: Option<&str>, why: &str) {
        let is_named = |other: &str| member.is_none_or(|it| it.eq_ignore_ascii_case(other));
        self.fail(
            node,
            why,
            |request| matches!(request, Request::Join(join) if is_named(&join.member)),
        );
    }

    pub fn fail_founding(&mut self, node: &mut Node, error: &StorageError) {
        self.fail(node, &error.to_string(), |it| matches!(it, Request::Init | Request::Recover(_)));
    }

    fn fail(&mut self, node: &mut Node, why: &str, has_failed: impl Fn(&Request) -> bool) {
        let failed = self.pending.extract_if(.., |pending| has_failed(&pending.request));
        for pending in failed.collect::<Vec<_>>() {
            answer(node, pending.asker, Err(conflict(why)));
        }
    }

    fn add_request(&mut self, node: &Node, request: Request, asker: Asker, forwarded: Option<u64>) {
        self.pending.push(Pending {
            request,
            asker,
            forwarded,
            asked_at: node.now(),
            tried_at: None,
        });
    }

    /// Sends a request to the leader, if it is one for that host. Returns its number.
    fn forward(&mut self, node: &mut Node, request: &Request) -> Option<u64> {
        let leader = node.leader().filter(|id| *id != node.id() && node.led_layout().is_some())?;
        let member = match request {
            Request::Status | Request::Balance | Request::Split(_) => String::new(),
            Request::Leave(LeaveClusterRequest { member })
            | Request::Lead(MoveLeaderRequest { member }) => member.clone(),
            Request::Recover(_) if node.is_split() => String::new(),
            Request::Init | Request::Join(_) | Request::Recover(_) => return None,
        };
        self.asked = self.asked.wrapping_add(1);
        let change = request.change().unwrap_or_default().to_owned();
        let mut ask = Ask { number: self.asked, change, member, ..Ask::default() };
        match *request {
            Request::Split(SplitClusterRequest { groups, replicas, move_bytes_per_second }) => {
                ask = Ask { groups, replicas, move_bytes_per_second, ..ask };
            }
            Request::Recover(recover) => ask.recover = Some(recover),
            _ => {}
        }
        node.send(leader, Body::Ask(ask));
        Some(self.asked)
    }
}

fn answer(node: &mut Node, asker: Asker, answer: Answer) {
    match (asker, answer) {
        // The client may be gone.
        (Asker::Here(reply), answer) => _ = reply.send(answer),
        (Asker::Host(id, number), answer) => {
            let (code, sentence) = answer.clone().err().unwrap_or((Code::Ok, String::new()));
            let answer = wire::Answer { number, status: answer.ok(), code: code as u32, sentence };
            node.send(id, Body::Answer(answer));
        }
    }
}

fn too_late(node: &Node, request: &Request) -> Refusal {
    conflict(match request {
        Request::Join(JoinClusterRequest { member, .. }) => format!(
            "no leader has answered: the cluster of {member} needs a majority, and has to \
             reach this host at {}",
            node.config().address
        ),
        Request::Lead(lead) => {
            format!("{} is unreachable or behind, or its disk is full or stalled", lead.member)
        }
        _ => "another change or a checkpoint is under way: try again".to_owned(),
    })
}
