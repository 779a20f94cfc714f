//! What nodes send each other, as Protocol Buffers. A node ignores fields and bodies that it does
//! not know, so hosts of different versions work together during an upgrade.
//!
//! Messages of Raft's core have a type of their own here. So the format does not depend on that
//! crate, and its parser, which has a security advisory, never gets bytes from the network.

mod encoding;
mod groups;
mod layout;
mod payloads;

pub(crate) use encoding::Encoder;
pub use groups::{Cut, End, Facts, GroupReport, Holding, Lag, Trial};
pub use layout::{Absence, GroupLead, Layout, LayoutId, Leader, Receipt, Share};
pub use payloads::Payloads;

use crate::roster::Roster;
use bytes::Bytes;
use raft::eraftpb::{self, EntryType, MessageType};
use ringway_gateway::resources::{DriverInUse, Resources};
use ringway_proto::{ClusterStatus, RecoverClusterRequest};

/// A message between two nodes. It may be lost.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Envelope {
    /// The cluster of the sender; 0 if it has none yet.
    #[prost(fixed64, tag = 1)]
    pub cluster: u64,
    /// The id of the sender.
    #[prost(fixed64, tag = 2)]
    pub from: u64,
    /// The id of the recipient; 0 if the sender only knows its address.
    #[prost(fixed64, tag = 3)]
    pub to: u64,
    /// The address of the sender.
    #[prost(string, tag = 4)]
    pub address: String,
    /// Another number after each start of the sender.
    #[prost(fixed64, tag = 5)]
    pub run: u64,
    /// How many writes the log of the sender had at its start.
    #[prost(uint64, tag = 6)]
    pub writes_at_start: u64,
    /// How many it has now.
    #[prost(uint64, tag = 7)]
    pub writes: u64,
    /// The newest version of the storage format that the sender knows; 0 before version 7.
    #[prost(uint32, tag = 23)]
    pub format: u32,
    /// The Raft group of both nodes.
    #[prost(uint32, tag = 26)]
    pub group: u32,
    /// In group 0: the clock of the queues' deadlines, if the sender knows it.
    #[prost(fixed64, optional, tag = 28)]
    pub clock_ns: Option<u64>,
    /// The content.
    #[prost(
        oneof = "Body",
        tags = "8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 24, 25, 27, 29, 30"
    )]
    pub body: Option<Body>,
}

/// The content of an [`Envelope`].
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Body {
    /// For Raft's core.
    #[prost(message, tag = 8)]
    Raft(Raft),
    /// The state of the sender.
    #[prost(message, tag = 9)]
    Report(Box<Report>),
    /// A piece of the leader's checkpoint.
    #[prost(message, tag = 10)]
    Piece(Piece),
    /// Asks for the piece with this `index` and `offset`, or with [`END`] for none.
    #[prost(message, tag = 11)]
    Wanted(Piece),
    /// A host wants to become a member.
    #[prost(message, tag = 12)]
    Join(Join),
    /// Why the recipient cannot become a member.
    #[prost(string, tag = 13)]
    JoinRefused(String),
    /// The recipient is no member any more.
    #[prost(message, tag = 14)]
    Removed(()),
    /// This run of the recipient has fewer writes than an earlier one.
    #[prost(fixed64, tag = 15)]
    Outdated(u64),
    /// From the leader: which hosts lead the partitions.
    #[prost(message, tag = 16)]
    Layout(Layout),
    /// From one of these hosts: its changes.
    #[prost(message, tag = 17)]
    Share(Share),
    /// From the leader: how far they are.
    #[prost(message, tag = 18)]
    Receipt(Receipt),
    /// The request of an operator, for the leader.
    #[prost(message, tag = 19)]
    Ask(Ask),
    /// Its answer.
    #[prost(message, tag = 20)]
    Answer(Answer),
    /// A host that is no member asks for the [`Standing`] of the recipient.
    #[prost(message, tag = 21)]
    Seek(()),
    /// The answer to that, and to the report of another cluster.
    #[prost(message, tag = 22)]
    Standing(Standing),
    /// Asks for payloads that are damaged at the sender. A host that lacks them does not answer.
    #[prost(message, tag = 24)]
    Fetch(Payloads),
    /// The answer.
    #[prost(message, tag = 25)]
    Fetched(Payloads),
    /// Between the hosts of a layout with several groups, before it begins.
    #[prost(message, tag = 27)]
    Facts(Facts),
    /// From the leader, before a split.
    #[prost(message, tag = 29)]
    Try(Trial),
    /// The answer.
    #[prost(message, tag = 30)]
    Tried(Trial),
}

/// What a host tells those outside of its cluster. The envelope says whether it is a member.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Standing {
    /// Its `--cluster-hosts`, in lower case and sorted.
    #[prost(string, repeated, tag = 1)]
    pub hosts: Vec<String>,
    /// Whether it has stored queues without a cluster.
    #[prost(bool, tag = 2)]
    pub has_own_queues: bool,
    /// Whether it is about to become a member.
    #[prost(bool, tag = 3)]
    pub is_invited: bool,
    /// Whether it knows a leader.
    #[prost(bool, tag = 4)]
    pub has_leader: bool,
    /// See [`Envelope::format`].
    #[prost(uint32, tag = 5)]
    pub format: u32,
}

/// Why a handshake between hosts fails if their secrets differ.
pub const OTHER_SECRET: &str = "the hosts have different secrets: see --cluster-secret-file";

/// The state of a host.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Report {
    /// The term of its last entry.
    #[prost(uint64, tag = 1)]
    pub last_term: u64,
    /// The index of its last entry.
    #[prost(uint64, tag = 2)]
    pub last_index: u64,
    /// Whether its disk has no room for another log file.
    #[prost(bool, tag = 3)]
    pub is_full: bool,
    /// Whether a write takes too long.
    #[prost(bool, tag = 4)]
    pub is_stalled: bool,
    /// Whether files of its data directory were deleted. It counts as full then.
    #[prost(bool, tag = 18)]
    pub lacks_files: bool,
    /// Bytes of its files.
    #[prost(uint64, tag = 5)]
    pub disk_bytes: u64,
    /// Its address for clients.
    #[prost(string, tag = 6)]
    pub clients: String,
    /// Its version of Ringway.
    #[prost(string, tag = 7)]
    pub version: String,
    /// One text for each of its shards. Only their number counts.
    #[prost(string, repeated, tag = 8)]
    pub shards: Vec<String>,
    /// Its [version](ringway_shards::remote::VERSION) of the messages between shards.
    #[prost(uint32, tag = 9)]
    pub handoffs: u32,
    /// Whether it has shards that could begin to lead.
    #[prost(bool, tag = 10)]
    pub is_ready: bool,
    /// The ids of the members that it hears.
    #[prost(fixed64, repeated, tag = 11)]
    pub hears: Vec<u64>,
    /// The room on its disk, and the validity of its certificate.
    #[prost(message, optional, tag = 15)]
    pub resources: Option<Resources>,
    /// Whether it could free files, or complete its upgrade, if the log had another entry.
    #[prost(bool, tag = 16)]
    pub wants_entry: bool,
    /// The drivers of its shards.
    #[prost(message, repeated, tag = 17)]
    pub drivers: Vec<DriverInUse>,
    /// Counts the reports of its run from 1; 0 before format 10.
    #[prost(uint64, tag = 19)]
    pub number: u64,
    /// Its nodes of the other Raft groups.
    #[prost(message, repeated, tag = 20)]
    pub groups: Vec<GroupReport>,
    /// From the leader, while groups move: the id of the host that should lead each of them.
    #[prost(fixed64, repeated, tag = 21)]
    pub wishes: Vec<u64>,
    /// How far the members are behind in the groups that it leads.
    #[prost(message, repeated, tag = 22)]
    pub lags: Vec<Lag>,
    /// The sum of the last indices of its groups.
    #[prost(uint64, tag = 23)]
    pub group_entries: u64,
    /// The token of a backup that waits for a cut, or 0.
    #[prost(fixed64, tag = 24)]
    pub backup: u64,
    /// From the leader: the number of the pause in which groups append nothing, or 0.
    #[prost(fixed64, tag = 25)]
    pub pause: u64,
    /// From the leader: the result of the last such pause.
    #[prost(message, optional, tag = 26)]
    pub cut: Option<Cut>,
    /// Its `--cluster-zone`.
    #[prost(string, tag = 27)]
    pub zone: String,
    /// What its replicas have.
    #[prost(message, repeated, tag = 28)]
    pub holdings: Vec<Holding>,
    /// Whether its disk has no room for the next entry.
    #[prost(bool, tag = 40)]
    pub declines: bool,
    /// Whether its process was told to end.
    #[prost(bool, tag = 42)]
    pub is_stopping: bool,
    /// The members that have failed lately, as the leader has judged them.
    #[prost(message, repeated, tag = 43)]
    pub verdicts: Vec<Verdict>,
    /// The term of that leader.
    #[prost(uint64, tag = 44)]
    pub verdicts_term: u64,
    /// In a further group: whether its host knows no leader of group 0.
    #[prost(bool, tag = 45)]
    pub lacks_coordinator: bool,
    /// The counters of its process, so that the metrics of each host show all of them.
    #[prost(message, repeated, tag = 46)]
    pub counters: Vec<ringway_gateway::resources::Counter>,
    /// Whether it has started from a backup, and has not caught up since.
    #[prost(bool, tag = 47)]
    pub is_restored: bool,
    /// The size of the state up to which its checkpoints fit. 0.2.0 uses the tag 41 for the room.
    #[prost(uint64, optional, tag = 48)]
    pub state_bytes_max: Option<u64>,
    /// Whether it has not caught up since its start, or needs a checkpoint of the leader.
    #[prost(bool, tag = 49)]
    pub is_behind: bool,
    /// The further groups in which it has not caught up since its start.
    #[prost(bytes = "vec", tag = 50)]
    pub groups_behind: Vec<u8>,
    /// The ids of the members that it has seen restart again and again.
    #[prost(fixed64, repeated, tag = 51)]
    pub restarting: Vec<u64>,
    /// The revocations that it knows of, and that the roster lacks.
    #[prost(fixed64, repeated, tag = 52)]
    pub revoked: Vec<u64>,
}

/// What the leader holds against a member. The next leader continues with it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Verdict {
    /// The id of the member.
    #[prost(fixed64, tag = 1)]
    pub id: u64,
    /// What was last wrong with it.
    #[prost(string, tag = 2)]
    pub why: String,
    /// The ticks since then.
    #[prost(uint64, tag = 3)]
    pub calm_ticks: u64,
    /// How often something was wrong, without a whole rest in between.
    #[prost(uint32, tag = 4)]
    pub incidents: u32,
    /// How often it has lost its partitions by a failure.
    #[prost(uint32, tag = 5)]
    pub losses: u32,
    /// Whether it should lead no partitions.
    #[prost(bool, tag = 6)]
    pub rests: bool,
    /// Whether the leader does not hear it at the moment.
    #[prost(bool, tag = 7)]
    pub is_silent: bool,
}

/// The request of an operator.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Ask {
    /// Identifies it among those of the sender.
    #[prost(fixed64, tag = 1)]
    pub number: u64,
    /// The name of the change; empty for the status.
    #[prost(string, tag = 2)]
    pub change: String,
    /// The member that it concerns.
    #[prost(string, tag = 3)]
    pub member: String,
    /// The groups of a split.
    #[prost(uint32, tag = 4)]
    pub groups: u32,
    /// The hosts of each of them.
    #[prost(uint32, tag = 5)]
    pub replicas: u32,
    /// The rate of their moves.
    #[prost(uint64, tag = 6)]
    pub move_bytes_per_second: u64,
    /// The confirmations of a recovery.
    #[prost(message, optional, tag = 7)]
    pub recover: Option<RecoverClusterRequest>,
}

/// The answer to an [`Ask`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Answer {
    /// That of the request.
    #[prost(fixed64, tag = 1)]
    pub number: u64,
    /// `None` if it was refused.
    #[prost(message, optional, tag = 2)]
    pub status: Option<ClusterStatus>,
    /// The code of the refusal.
    #[prost(uint32, tag = 3)]
    pub code: u32,
    /// Its reason.
    #[prost(string, tag = 4)]
    pub sentence: String,
}

/// The offset after the last piece of a checkpoint.
pub const END: u64 = u64::MAX;
/// The offset of the first piece whose parts lack their payloads. Those below have them.
pub const OUTLINED: u64 = 1 << 62;
/// The offset of the first piece with payloads that the follower has asked for.
pub const PAYLOADS: u64 = 1 << 63;

/// Some parts of a checkpoint.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Piece {
    /// The term of the leader that sends it.
    #[prost(uint64, tag = 1)]
    pub leader_term: u64,
    /// The index of the last entry that the checkpoint includes.
    #[prost(uint64, tag = 2)]
    pub index: u64,
    /// The term of that entry.
    #[prost(uint32, tag = 3)]
    pub term: u32,
    /// Where the piece begins; 0 for the first one.
    #[prost(uint64, tag = 4)]
    pub offset: u64,
    /// Where the next one begins, or [`END`].
    #[prost(uint64, tag = 5)]
    pub next: u64,
    /// The partition of each part.
    #[prost(uint32, repeated, tag = 6)]
    pub partitions: Vec<u32>,
    /// The parts.
    #[prost(bytes = "bytes", repeated, tag = 7)]
    pub parts: Vec<Bytes>,
    /// Whether the sender also has the pieces from [`OUTLINED`] on.
    #[prost(bool, tag = 8)]
    pub can_outline: bool,
    /// From [`PAYLOADS`] on: those that are asked for, or the first ones of them.
    #[prost(message, repeated, tag = 9)]
    pub payloads: Vec<Payloads>,
}

/// A host that wants to become a member.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Join {
    /// Its id.
    #[prost(fixed64, tag = 1)]
    pub id: u64,
    /// Its address.
    #[prost(string, tag = 2)]
    pub address: String,
    /// The address of the member that it replaces; empty for none.
    #[prost(string, tag = 3)]
    pub replaces: String,
    /// Its [format](Envelope::format). The envelope may be that of a member which passes this on.
    #[prost(uint32, tag = 4)]
    pub format: u32,
}

/// The kinds of the core's messages that hosts exchange. The position is the number on the wire.
const KINDS: [MessageType; 9] = [
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgTimeoutNow,
];

/// The fields of [`eraftpb::Message`] that a cluster uses.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Raft {
    #[prost(uint32, tag = 1)]
    kind: u32,
    #[prost(uint64, tag = 2)]
    term: u64,
    #[prost(uint64, tag = 3)]
    log_term: u64,
    #[prost(uint64, tag = 4)]
    index: u64,
    #[prost(uint64, tag = 5)]
    commit: u64,
    #[prost(uint64, tag = 6)]
    commit_term: u64,
    #[prost(bool, tag = 7)]
    reject: bool,
    #[prost(uint64, tag = 8)]
    reject_hint: u64,
    #[prost(bytes = "bytes", tag = 9)]
    context: Bytes,
    /// They follow the entry with `index`.
    #[prost(message, repeated, tag = 10)]
    entries: Vec<Entry>,
    /// In a heartbeat or its answer: whether the next may take [long](crate::limits::DOZING_TICKS).
    #[prost(bool, tag = 11)]
    pub dozes: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Entry {
    #[prost(uint64, tag = 1)]
    term: u64,
    #[prost(bytes = "bytes", tag = 2)]
    sections: Bytes,
    #[prost(bytes = "bytes", tag = 3)]
    roster: Bytes,
}

/// Returns an entry for Raft's core, which has either sections or an encoded roster.
pub(crate) fn entry(index: u64, term: u64, sections: Bytes, roster: Bytes) -> eraftpb::Entry {
    let entry_type =
        if roster.is_empty() { EntryType::EntryNormal } else { EntryType::EntryConfChange };
    eraftpb::Entry {
        entry_type,
        term,
        index,
        data: sections,
        context: roster,
        ..Default::default()
    }
}

impl Raft {
    /// Converts a message of the core. Returns `None` if it is not for another host.
    pub fn of(message: eraftpb::Message) -> Option<Self> {
        let kind = KINDS.iter().position(|kind| *kind == message.msg_type)? as u32;
        let eraftpb::Message { term, log_term, index, commit, commit_term, .. } = message;
        let eraftpb::Message { reject, reject_hint, context, entries, .. } = message;
        let entry =
            |it: eraftpb::Entry| Entry { term: it.term, sections: it.data, roster: it.context };
        let entries = entries.into_iter().map(entry).collect();
        Some(Self {
            kind,
            term,
            log_term,
            index,
            commit,
            commit_term,
            reject,
            reject_hint,
            context,
            entries,
            dozes: false,
        })
    }

    /// Returns true if only a leader sends such a message.
    pub fn is_of_leader(&self) -> bool {
        let kind = KINDS.get(self.kind as usize);
        matches!(kind, Some(MessageType::MsgAppend | MessageType::MsgHeartbeat))
    }

    /// Converts it for the core. Returns `None` if this version does not understand it.
    pub fn into_message(self, from: u64, to: u64) -> Option<eraftpb::Message> {
        let msg_type = *KINDS.get(self.kind as usize)?;
        let Self { term, log_term, index, commit, commit_term, .. } = self;
        let Self { reject, reject_hint, context, entries, .. } = self;
        let entries = (1..).zip(entries).map(|(after, Entry { term, sections, roster })| {
            <Roster as prost::Message>::decode(&*roster).ok()?;
            Some(entry(index.checked_add(after)?, term, sections, roster))
        });
        let entries = entries.collect::<Option<_>>()?;
        Some(eraftpb::Message {
            msg_type,
            to,
            from,
            term,
            log_term,
            index,
            entries,
            commit,
            commit_term,
            reject,
            reject_hint,
            context,
            ..Default::default()
        })
    }
}
