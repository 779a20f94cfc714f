//! Passes requests of operators on to the leader. A host that leads partitions gets them itself,
//! since it does not pass its connections on.

use super::Node;
use crate::wire::{self, Ask, Body};
use ringway_gateway::cluster::{Answer, Request};
use ringway_proto::{LeaveClusterRequest, MoveLeaderRequest, SplitClusterRequest};
use ringway_protocol::Code;
use std::sync::mpsc::Sender;

/// Where the answer to a request goes.
#[derive(Debug)]
pub enum Asker {
    /// To the gateway of this host.
    Here(Sender<Answer>),
    /// To the host with this id, which gave the request this number.
    Host(u64, u64),
}

impl Node {
    /// Sends a request to the leader, if it is one for that host. Returns its number.
    pub(super) fn forward(&mut self, request: &Request) -> Option<u64> {
        let leader = self.leader().filter(|id| *id != self.id() && self.leading.is_some())?;
        let member = match request {
            Request::Status | Request::Balance | Request::Split(_) => String::new(),
            Request::Leave(LeaveClusterRequest { member })
            | Request::Lead(MoveLeaderRequest { member }) => member.clone(),
            Request::Recover(_) if self.is_split() => String::new(),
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
        self.send(leader, Body::Ask(ask));
        Some(self.asked)
    }

    pub(super) fn receive_request(&mut self, from: u64, ask: Ask) {
        let Ask { number, change, member, groups, replicas, move_bytes_per_second, recover } = ask;
        let request = match &*change {
            "" => Request::Status,
            "balance" => Request::Balance,
            "split" => {
                Request::Split(SplitClusterRequest { groups, replicas, move_bytes_per_second })
            }
            "recover" if self.is_leader() => Request::Recover(recover.unwrap_or_default()),
            "leave" => Request::Leave(LeaveClusterRequest { member }),
            "lead" => Request::Lead(MoveLeaderRequest { member }),
            _ => return,
        };
        self.add_request(request, Asker::Host(from, number), None);
    }

    pub(super) fn answer(&mut self, asker: Asker, answer: Answer) {
        match (asker, answer) {
            // The client may be gone.
            (Asker::Here(reply), answer) => _ = reply.send(answer),
            (Asker::Host(id, number), answer) => {
                let (code, sentence) = answer.clone().err().unwrap_or((Code::Ok, String::new()));
                let answer =
                    wire::Answer { number, status: answer.ok(), code: code as u32, sentence };
                self.send(id, Body::Answer(answer));
            }
        }
    }

    pub(super) fn receive_answer(&mut self, answer: wire::Answer) {
        let wire::Answer { number, status, code, sentence } = answer;
        let Some(place) = self.requests.iter().position(|it| it.forwarded == Some(number)) else {
            return;
        };
        let known = [Code::Draining, Code::InvalidOption].into_iter().find(|it| *it as u32 == code);
        let code = known.unwrap_or(Code::Conflict);
        let asker = self.requests.remove(place).asker;
        self.answer(asker, status.ok_or((code, sentence)));
    }
}
