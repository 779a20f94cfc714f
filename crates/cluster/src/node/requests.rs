//! What operators ask a node for. A request waits until it has taken effect, or its time is over.

use super::Node;
use super::forwarding::Asker;
use crate::limits::{ANSWER_TICKS, LISTENING_TICKS, MAJORITY_TICKS, PARTING_TICKS, SILENT_TICKS};
use crate::roster::{Member, Roster};
use crate::wire::{Body, Join};
use ringway_gateway::cluster::{Answer, Refusal, Request};
use ringway_proto::JoinClusterRequest;
use ringway_protocol::Code;
use ringway_shards::storage::StorageError;
use std::sync::mpsc::Sender;

/// A request without its answer.
#[derive(Debug)]
pub struct Pending {
    request: Request,
    pub asker: Asker,
    /// Its number, if it was passed on to the leader.
    pub forwarded: Option<u64>,
    asked_at: u64,
    /// When the node last did something for it.
    tried_at: Option<u64>,
}

/// Whether a request has taken effect.
pub type Progress = Result<bool, Refusal>;

pub(super) fn conflict(sentence: impl Into<String>) -> Refusal {
    (Code::Conflict, sentence.into())
}

impl Node {
    /// Takes a request of an operator.
    pub fn ask(&mut self, request: Request, reply: Sender<Answer>) {
        let forwarded = self.forward(&request);
        self.add_request(request, Asker::Here(reply), forwarded);
    }

    pub(super) fn add_request(&mut self, request: Request, asker: Asker, forwarded: Option<u64>) {
        self.requests.push(Pending {
            request,
            asker,
            forwarded,
            asked_at: self.now,
            tried_at: None,
        });
    }

    pub(super) fn answer_requests(&mut self) {
        for mut pending in std::mem::take(&mut self.requests) {
            let is_late = self.now - pending.asked_at > MAJORITY_TICKS;
            let progress = match (pending.forwarded, &pending.request) {
                (None, request) => self.carry_out(request, &mut pending.tried_at),
                (Some(_), Request::Status) => Ok(self.now - pending.asked_at >= ANSWER_TICKS),
                (Some(_), _) => Ok(false),
            };
            let answer = match progress {
                Ok(true) => Ok(self.status()),
                Ok(false) if is_late && !self.checkpoints.is_founding => {
                    Err(self.too_late(&pending.request))
                }
                Ok(false) => {
                    self.requests.push(pending);
                    continue;
                }
                Err(refusal) => Err(refusal),
            };
            self.answer(pending.asker, answer);
        }
    }

    /// Refuses the requests to join, or only those that name this member.
    pub(super) fn fail_join(&mut self, member: Option<&str>, why: &str) {
        let is_named = |other: &str| member.is_none_or(|it| it.eq_ignore_ascii_case(other));
        self.fail(why, |request| matches!(request, Request::Join(join) if is_named(&join.member)));
    }

    pub(super) fn fail_founding(&mut self, error: &StorageError) {
        self.fail(&error.to_string(), |it| matches!(it, Request::Init | Request::Recover(_)));
    }

    fn fail(&mut self, why: &str, has_failed: impl Fn(&Request) -> bool) {
        let failed = self.requests.extract_if(.., |pending| has_failed(&pending.request));
        for pending in failed.collect::<Vec<_>>() {
            self.answer(pending.asker, Err(conflict(why)));
        }
    }

    fn carry_out(&mut self, request: &Request, tried_at: &mut Option<u64>) -> Progress {
        let is_member = self.roster.cluster != 0 || self.leader().is_some();
        match request {
            Request::Status => Ok(true),
            _ if self.checkpoints.is_founding => Ok(false),
            Request::Recover(_) if tried_at.is_some() => Ok(!self.core.raft.has_pending_conf()),
            Request::Init if tried_at.is_some() => Ok(true),
            // The others have to report first.
            Request::Recover(_) if is_member && self.now < SILENT_TICKS => Ok(false),
            Request::Recover(recover) => self.recover(recover, tried_at),
            _ if self.excluded.is_some() => Err(conflict(self.refusal().sentence)),
            Request::Join(join) if is_member && tried_at.is_none() && !join.replaces.is_empty() => {
                Err(conflict(format!(
                    "this host is a member of a cluster already: run `ringway cluster leave {}`",
                    join.replaces
                )))
            }
            Request::Init | Request::Join(_) if is_member => match tried_at {
                Some(_) => Ok(true),
                None => Err(conflict("this host is a member of a cluster already")),
            },
            Request::Init => self.init(tried_at),
            Request::Join(join) => self.join(join, tried_at),
            Request::Leave(_) | Request::Lead(_) | Request::Balance | Request::Split(_)
                if !self.is_leader() =>
            {
                Err((Code::Draining, self.refusal().sentence.to_owned()))
            }
            Request::Leave(leave) => self.leave(&leave.member, tried_at),
            Request::Lead(lead) => self.lead(&lead.member),
            Request::Split(split) => self.split(split),
            Request::Balance => {
                self.layouts.returns_at.clear();
                self.layouts.evens_out = true;
                Ok(self.note_balance(true))
            }
        }
    }

    fn init(&mut self, tried_at: &mut Option<u64>) -> Progress {
        if self.is_forming() {
            let problem = self.forming_problem();
            return Err(conflict(format!("with --cluster-hosts there is no `init`: {problem}")));
        }
        if let Some(member) = self.earlier_cluster() {
            return Err(conflict(format!(
                "the cluster of {member} has a member at this address, so `init` would found a \
                 second one: run `ringway cluster join {member}`, or stop the hosts of that cluster"
            )));
        }
        let roster = self.next_roster(self.new_id(0), vec![self.as_voter()]);
        if self.now < LISTENING_TICKS { Ok(false) } else { self.found(roster, tried_at) }
    }

    pub(super) fn as_voter(&self) -> Member {
        let (id, address) = (self.id(), self.config.address.clone());
        Member { id, address, is_voter: true, ..Member::default() }
    }

    pub(super) fn found(&mut self, roster: Roster, tried_at: &mut Option<u64>) -> Progress {
        // A leader without a majority steps down within a second.
        let is_idle = self.checkpoints.busy_since.is_none() && self.log().files.is_synced();
        if is_idle && !self.is_leader() {
            self.found_with(roster);
            *tried_at = Some(self.now);
        }
        Ok(false)
    }

    fn join(&mut self, request: &JoinClusterRequest, tried_at: &mut Option<u64>) -> Progress {
        if self.has_own_queues {
            return Err(conflict(
                "this host has stored queues without a cluster, and would lose them: start it with \
                 an empty data directory, or keep them with `ringway cluster init`",
            ));
        }
        if tried_at.is_none_or(|at| self.now - at >= PARTING_TICKS) {
            if tried_at.is_none() {
                self.output.renewals.push(request.member.clone());
            }
            let (address, replaces) = (self.config.address.clone(), request.replaces.clone());
            let join = Join { id: self.id(), address, replaces, format: self.config.format };
            self.send_to(request.member.clone(), 0, Body::Join(join));
            *tried_at = Some(self.now);
        }
        Ok(false)
    }

    fn leave(&mut self, address: &str, tried_at: &mut Option<u64>) -> Progress {
        let ids = match self.members_at(address) {
            Err(_) if tried_at.is_some() => return Ok(true),
            ids => ids.map_err(conflict)?,
        };
        let roster = self.roster.clone().with_leaving(&ids);
        if roster == self.roster {
            return Ok(true);
        }
        let mut rest = roster.clone();
        rest.members.retain(|member| !member.is_leaving);
        if !rest.has_majority(|id| self.is_reachable(id)) {
            return Err(conflict(format!("without {address}, no majority would be reachable")));
        }
        if self.may_change_roster() {
            self.propose_roster(&roster);
            *tried_at = Some(self.now);
        }
        Ok(false)
    }

    fn lead(&mut self, address: &str) -> Progress {
        let ids = self.members_at(address).map_err(conflict)?;
        if ids.contains(&self.id()) {
            return Ok(self.note_balance(false));
        }
        let to = ids.into_iter().find(|id| self.can_lead(*id) && self.handover.is_none());
        let to = to.filter(|_| self.note_balance(false));
        Ok(to.inspect(|to| self.move_lead(*to)).is_some())
    }

    /// Returns true when the roster says whether the cluster is balanced.
    fn note_balance(&mut self, is_balanced: bool) -> bool {
        if self.roster.is_balanced != is_balanced && self.may_change_roster() {
            self.propose_roster(&Roster { is_balanced, ..self.roster.clone() });
        }
        self.roster.is_balanced == is_balanced
    }

    fn too_late(&self, request: &Request) -> Refusal {
        conflict(match request {
            Request::Join(JoinClusterRequest { member, .. }) => format!(
                "no leader has answered: the cluster of {member} needs a majority, and has to \
                 reach this host at {}",
                self.config.address
            ),
            Request::Lead(lead) => {
                format!("{} is unreachable or behind, or its disk is full or stalled", lead.member)
            }
            _ => "another change or a checkpoint is under way: try again".to_owned(),
        })
    }
}
