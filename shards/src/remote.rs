//! Lets the shards of several hosts be one plane, in a balanced cluster.
//!
//! A shard has rings to the shards of other hosts like to those of its own. At their other ends, an
//! [`Outlet`] turns handoffs into bytes for that host, and an [`Inlet`] does the reverse. They also
//! copy what shards otherwise read from shared memory. The cluster carries the bytes in order. If
//! it cannot, it ends the plane on all hosts, so no shard has to survive the loss of another.
//!
//! Each message has a header, and numbers are little-endian:
//! ```text
//!  | bytes of the body u32 | kind u8 | from shard u8 | to shard u8 | 0 |
//!
//!  requests, replies   a batch
//!  signal              | which u64 | u64 | u64 | name of a queue, for a late consumer |
//!  figures             | index u16 | value u64 | for each changed figure of the shard `from`
//!  usage               | partition u8 | quota u64 | messages u64 | bytes u64 | ...
//!  users               | number u16 | bytes of the name u32 | name | ...
//! ```

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Waker;

use ringway_protocol::bytes::{Reader, text};
use ringway_protocol::{BlobId, Header, LeaseId, QueueId, Rejection};
use rtrb::{Consumer, Producer, PushError, RingBuffer};

use crate::limits::{
    HANDOFF_BATCH_BYTES, HANDOFF_BUFFER_BYTES_MAX, REMOTE_BYTES_MAX, REMOTE_SLOTS,
};
use crate::machine::doorbell::Doorbell;
use crate::machine::linux::LinuxSocket;
use crate::origin::{Identity, UserId};
use crate::path::handoff::{ENTRY_BYTES, Handoff, Handoffs, first_entry, set_identity};
use crate::queue::QuotaUse;
use crate::queue::partitions::Partitions;
use crate::queue::{self, Late};
use crate::stats::ShardStats;
use crate::users::{Registry, Table};

/// Hosts only form a plane if they have the same version. It has to grow with each change of these
/// messages, of the requests between shards, of the figures, or of [`Partitions::across`].
pub const VERSION: u32 = 7;
/// Bytes of a header.
pub const HEADER_BYTES: usize = 8;

/// Reports after which an unchanged usage is sent again. The other host may have new quotas, and a
/// broken connection only shows when it is used.
const REPORTS_PER_REPEAT: u64 = 10;

const REQUESTS: u8 = 1;
const REPLIES: u8 = 2;
const SIGNAL: u8 = 3;
const FIGURES: u8 = 4;
const USAGE: u8 = 5;
const USERS: u8 = 6;
const UNKNOWN: Rejection = Rejection::malformed("a message of the other host is not understood");

/// The hosts of a plane. All of them have to get the same list.
#[derive(Debug)]
pub struct Hosts {
    /// For each host, the number of its shards.
    pub shards: Vec<usize>,
    /// The index of this host.
    pub here: usize,
    /// For each host, the waker that is called when its [`Outlet`] has bytes to send.
    pub wakers: Vec<Waker>,
}

/// The connection between the shards of this host and those of another one.
pub struct Remote {
    /// The index of that host.
    pub host: usize,
    /// Produces the bytes for that host.
    pub outlet: Outlet,
    /// Consumes the bytes from that host.
    pub inlet: Inlet,
}

/// The settings that a shard gets when it joins a plane of several hosts.
pub struct Place<S> {
    pub(crate) partitions: Partitions,
    pub(crate) handoffs: Handoffs<S>,
    pub(crate) stats: Arc<[ShardStats]>,
}

/// The facts about the plane that an outlet and an inlet share.
#[derive(Clone)]
struct Ends {
    /// The shards of this host, and of the other one.
    local: Range<usize>,
    remote: Range<usize>,
    partitions: Partitions,
    stats: Arc<[ShardStats]>,
    users: Arc<Mutex<Registry>>,
}

impl Ends {
    fn users(&self) -> Arc<Table> {
        self.users.lock().unwrap_or_else(PoisonError::into_inner).table()
    }
}

/// Creates all rings for the shards of this host, which have these doorbells and users.
pub(crate) fn connect(
    hosts: &Hosts,
    partitions: Partitions,
    doorbells: &[Arc<Doorbell>],
    users: &Arc<Mutex<Registry>>,
) -> (Vec<Place<LinuxSocket>>, Vec<Remote>) {
    let counts = &hosts.shards;
    let shards_of = |host| counts[..host].iter().sum()..counts[..=host].iter().sum();
    let stats: Arc<[_]> = (0..partitions.shards()).map(|_| ShardStats::default()).collect();
    let (mut handoffs, mut remotes) = (Handoffs::connect(doorbells.len()), Vec::new());
    // Shards with lower numbers are added in front, so the last of them comes first.
    for host in (0..hosts.here).rev().chain(hosts.here + 1..counts.len()) {
        let (local, remote, is_first) = (shards_of(hosts.here), shards_of(host), host < hosts.here);
        let (mut sent, mut arriving) = (Vec::new(), Vec::new());
        for of_shard in &mut handoffs {
            let add = |_| of_shard.add_remote(is_first, hosts.wakers[host].clone());
            let mut rings: Vec<_> = remote.clone().map(add).collect();
            if is_first {
                rings.reverse();
            }
            let (from_shard, to_shard): (Vec<_>, Vec<_>) = rings.into_iter().unzip();
            sent.push(from_shard);
            arriving.push(to_shard);
        }
        let ends = Ends { local, remote, partitions, stats: stats.clone(), users: users.clone() };
        let (used, spare) = RingBuffer::new(REMOTE_SLOTS);
        let outlet = Outlet::new(ends.clone(), sent, used);
        let inlet = Inlet::new(ends, arriving, doorbells.to_vec(), spare);
        remotes.push(Remote { host, outlet, inlet });
    }
    let place = |handoffs| Place { partitions, handoffs, stats: stats.clone() };
    (handoffs.into_iter().map(place).collect(), remotes)
}

/// The source of the bytes for one other host.
pub struct Outlet {
    ends: Ends,
    /// By the local shard, then by the remote one.
    rings: Vec<Vec<Consumer<Handoff<LinuxSocket>>>>,
    /// Takes the buffers of sent batches to the inlet, so that they circulate.
    used: Producer<Vec<u8>>,
    /// The state that was last sent to the other host: the figures of each local shard, their
    /// renames, the usage of quotas, and the users.
    figures: Vec<Vec<u64>>,
    usage: Vec<u8>,
    /// Counts the reports.
    reports: u64,
    renames: u64,
    users: Option<Arc<Table>>,
}

impl Outlet {
    fn new(
        ends: Ends,
        rings: Vec<Vec<Consumer<Handoff<LinuxSocket>>>>,
        used: Producer<Vec<u8>>,
    ) -> Self {
        let figures = vec![vec![0; ends.stats[0].all().count()]; ends.local.len()];
        Self { ends, rings, used, figures, usage: Vec::new(), reports: 0, renames: 0, users: None }
    }

    /// Replaces `out` by the next messages, if there are any. With `reports`, these include the
    /// changes of the figures of the shards, and of their usage of quotas.
    pub fn take(&mut self, out: &mut Vec<u8>, reports: bool) {
        out.clear();
        while out.len() < HANDOFF_BATCH_BYTES && self.take_round(out) {}
        // Users and renames are read after the handoffs that depend on them, and sent before.
        let (mut first, users) = (Vec::new(), self.ends.users());
        if self.users.as_ref().is_none_or(|known| !Arc::ptr_eq(known, &users)) {
            write_users(&mut first, &users);
        }
        let stats = &self.ends.stats[self.ends.local.clone()];
        let renames = stats.iter().map(|stats| stats.renames.get()).sum();
        let have_begun = stats.iter().all(|stats| stats.turns.get() > 0);
        if std::mem::replace(&mut self.renames, renames) != renames || reports {
            self.write_figures(&mut first);
            let mut usage = Vec::new();
            if have_begun {
                self.write_usage(&mut usage, &users);
            }
            if usage != self.usage || self.reports.is_multiple_of(REPORTS_PER_REPEAT) {
                first.extend_from_slice(&usage);
            }
            (self.usage, self.reports) = (usage, self.reports + 1);
        }
        self.users = Some(users);
        out.splice(..0, first);
    }

    /// Takes one handoff from each ring. Returns false if all were empty.
    fn take_round(&mut self, out: &mut Vec<u8>) -> bool {
        let mut has_found = false;
        for (from, rings) in self.ends.local.clone().zip(&mut self.rings) {
            for (to, ring) in self.ends.remote.clone().zip(rings) {
                let Ok(handoff) = ring.pop() else { continue };
                has_found = true;
                let buffer = write_handoff(out, (from, to), handoff);
                let is_reusable = |it: &Vec<u8>| it.capacity() <= HANDOFF_BUFFER_BYTES_MAX;
                buffer.into_iter().filter(is_reusable).for_each(|it| _ = self.used.push(it));
            }
        }
        has_found
    }

    fn write_figures(&mut self, out: &mut Vec<u8>) {
        for (shard, known) in self.ends.local.clone().zip(&mut self.figures) {
            let start = out.len();
            write(out, FIGURES, (shard, 0), |out| {
                for ((index, figure), known) in
                    (0u16..).zip(self.ends.stats[shard].all()).zip(known)
                {
                    let value = figure.get();
                    if std::mem::replace(known, value) != value {
                        out.extend(index.to_le_bytes().into_iter().chain(value.to_le_bytes()));
                    }
                }
            });
            if out.len() == start + HEADER_BYTES {
                out.truncate(start);
            }
        }
    }

    fn write_usage(&self, out: &mut Vec<u8>, users: &Table) {
        let (Ends { local, partitions, .. }, quotas) = (&self.ends, &users.quotas);
        let own = local.clone().flat_map(|shard| partitions.of_shard(shard));
        write(out, USAGE, (0, 0), |out| {
            for partition in own {
                for (quota, [messages, bytes]) in
                    quotas.iter().flat_map(|it| it.of_partition(partition))
                {
                    out.push(partition as u8);
                    out.extend([quota, messages.get(), bytes.get()].map(u64::to_le_bytes).concat());
                }
            }
        });
    }
}

/// Returns the buffer of the handoff, if it has one.
fn write_handoff(
    out: &mut Vec<u8>,
    shards: (usize, usize),
    handoff: Handoff<LinuxSocket>,
) -> Option<Vec<u8>> {
    let kind = if matches!(handoff, Handoff::Requests(_)) { REQUESTS } else { REPLIES };
    let (words, rest) = match handoff {
        Handoff::Requests(batch) | Handoff::Replies(batch) => {
            write(out, kind, shards, |out| out.extend_from_slice(&batch));
            return Some(batch);
        }
        Handoff::Buffer(buffer) => return Some(buffer),
        Handoff::Connection(_) | Handoff::Moved(_) => {
            unreachable!("connections stay on their host")
        }
        Handoff::Gone(peer) => ([1, peer, 0], None),
        Handoff::Forgotten { peer, requests, had_effect } => {
            ([2, peer, u64::from(had_effect) << 32 | u64::from(requests)], None)
        }
        Handoff::Behind(peer, is_behind) => ([3, peer, is_behind.into()], None),
        Handoff::Undelivered(queue, lease) => ([4, queue.0, lease.0], None),
        Handoff::Unnamed(blob) => ([5, blob.0, 0], None),
        Handoff::Late(late) => {
            ([6, late.consumer.0.into(), late.messages.into()], Some(late.queue.into_bytes()))
        }
        // Earlier hosts with this `VERSION` read it as the settlement of no lease, and ignore it.
        Handoff::Cancelled(peer, numbers) => {
            ([7, 0, peer], Some(numbers.iter().flat_map(|it| it.to_le_bytes()).collect()))
        }
        Handoff::Spared(peer) => ([8, peer, 0], None),
        Handoff::Settled(lease, messages) => ([7, lease.0, messages.into()], None),
    };
    write(out, SIGNAL, shards, |out| {
        out.extend_from_slice(words.map(u64::to_le_bytes).as_flattened());
        out.extend_from_slice(&rest.unwrap_or_default());
    });
    None
}

fn write_users(out: &mut Vec<u8>, users: &Table) {
    write(out, USERS, (0, 0), |out| {
        for (number, name) in users.names() {
            out.extend((number as u16).to_le_bytes());
            out.extend((name.len() as u32).to_le_bytes());
            out.extend_from_slice(name.as_bytes());
        }
    });
}

fn write(out: &mut Vec<u8>, kind: u8, (from, to): (usize, usize), body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0, 0, 0, 0, kind, from as u8, to as u8, 0]);
    body(out);
    let bytes = (out.len() - start - HEADER_BYTES) as u32;
    out[start..start + 4].copy_from_slice(&bytes.to_le_bytes());
}

type Rings = Vec<Vec<Producer<Handoff<LinuxSocket>>>>;

/// The destination of the bytes of one other host.
pub struct Inlet {
    ends: Ends,
    /// By the local shard, then by the remote one.
    rings: Rings,
    doorbells: Vec<Arc<Doorbell>>,
    spare: Consumer<Vec<u8>>,
    /// The users of the other host, by their numbers there.
    names: HashMap<usize, String>,
    /// A handoff that waits for room, with the indices of its ring.
    waiting: Option<((usize, usize), Handoff<LinuxSocket>)>,
}

impl Inlet {
    fn new(
        ends: Ends,
        rings: Rings,
        doorbells: Vec<Arc<Doorbell>>,
        spare: Consumer<Vec<u8>>,
    ) -> Self {
        Self { ends, rings, doorbells, spare, names: HashMap::new(), waiting: None }
    }

    /// Returns an empty buffer for the body after a header, and the number of its bytes.
    ///
    /// # Errors
    /// The body is too long.
    pub fn buffer_for(
        &mut self,
        header: [u8; HEADER_BYTES],
    ) -> Result<(Vec<u8>, usize), Rejection> {
        let bytes = Some(Reader::new(&header).u32()? as usize).filter(|it| *it <= REMOTE_BYTES_MAX);
        let is_batch = [REQUESTS, REPLIES].contains(&header[4]);
        let mut buffer = if is_batch { self.spare.pop().unwrap_or_default() } else { Vec::new() };
        buffer.clear();
        Ok((buffer, bytes.ok_or(UNKNOWN)?))
    }

    /// Handles a message of the other host. [`Inlet::pass_on`] has to succeed before the next one.
    ///
    /// # Errors
    /// The message is invalid. Frames are not checked, since the host has proved the secret.
    pub fn accept(
        &mut self,
        header: [u8; HEADER_BYTES],
        mut body: Vec<u8>,
    ) -> Result<(), Rejection> {
        let [.., kind, from, to, _] = header.map(usize::from);
        let handoff = match kind as u8 {
            REQUESTS => self.translate(&mut body).map(|()| Handoff::Requests(body))?,
            REPLIES => self.translate(&mut body).map(|()| Handoff::Replies(body))?,
            SIGNAL => signal(&body)?,
            FIGURES if self.ends.remote.contains(&from) => return self.note_figures(from, &body),
            USAGE => return self.note_usage(&body),
            USERS => return self.note_users(&body),
            _ => return Err(UNKNOWN),
        };
        let Ends { local, remote, .. } = &self.ends;
        if !local.contains(&to) || !remote.contains(&from) {
            return Err(UNKNOWN);
        }
        self.waiting = Some(((to - local.start, from - remote.start), handoff));
        Ok(())
    }

    /// Gives the last handoff to its shard. Returns false if its ring is full.
    pub fn pass_on(&mut self) -> bool {
        let Some(((to, from), handoff)) = self.waiting.take() else { return true };
        if let Err(PushError::Full(handoff)) = self.rings[to][from].push(handoff) {
            self.waiting = Some(((to, from), handoff));
        }
        self.doorbells[to].ring_if_parked();
        self.waiting.is_none()
    }

    /// Checks that a batch has whole entries, and gives their users the numbers of this host.
    fn translate(&self, mut batch: &mut [u8]) -> Result<(), Rejection> {
        let mut last = (UserId::UNKNOWN, UserId::UNKNOWN);
        while !batch.is_empty() {
            let header = batch.get(ENTRY_BYTES..).and_then(<[u8]>::first_chunk).ok_or(UNKNOWN)?;
            let bytes = ENTRY_BYTES + header.len() + Header::decode(header).length as usize;
            let (entry, rest) = batch.split_at_mut_checked(bytes).ok_or(UNKNOWN)?;
            let identity = first_entry(entry).ok_or(UNKNOWN)?.0.identity;
            if let Some(number) = identity.user.number() {
                if last.0 != identity.user {
                    last = (identity.user, self.user_here(number).unwrap_or(UserId::STRANGER));
                }
                set_identity(entry, Identity { user: last.1, ..identity });
            }
            batch = rest;
        }
        Ok(())
    }

    fn user_here(&self, number: usize) -> Option<UserId> {
        self.ends.users().by_name().get(self.names.get(&number)?.as_str()).copied()
    }

    fn note_figures(&self, shard: usize, body: &[u8]) -> Result<(), Rejection> {
        let (mut reader, mut figures) =
            (Reader::new(body), (0..).zip(self.ends.stats[shard].all()));
        while !reader.is_empty() {
            let (index, value) = (reader.u16()?, reader.u64()?);
            figures.find(|it| it.0 == index).ok_or(UNKNOWN)?.1.set(value);
        }
        Ok(())
    }

    /// Lets the queues of the other host count for quotas before its first report.
    pub(crate) fn assume(&self, all: &[QuotaUse]) {
        let (Ends { remote, partitions, .. }, users) = (&self.ends, self.ends.users());
        for held in all {
            let shard = partitions.shard(held.partition.into());
            // A shard reports the usage of all its partitions as that of the first.
            let first = partitions.of_shard(shard).next().filter(|_| remote.contains(&shard));
            if let Some((first, quotas)) = first.zip(users.quotas.as_ref()) {
                quotas.add(QuotaUse { partition: first as u8, ..*held });
            }
        }
    }

    /// Ignores quotas that only one of the hosts has.
    fn note_usage(&self, body: &[u8]) -> Result<(), Rejection> {
        let (mut reader, users, mut named) =
            (Reader::new(body), self.ends.users(), BTreeSet::new());
        while !reader.is_empty() {
            let (partition, quota) = (usize::from(reader.u8()?), reader.u64()?);
            named.insert(quota);
            let held = [reader.u64()?, reader.u64()?];
            if !self.ends.remote.contains(&self.ends.partitions.shard(partition)) {
                return Err(UNKNOWN);
            }
            if held != [0; 2] {
                users.quotas.iter().for_each(|quotas| quotas.note_used(partition));
            }
            let quotas = users.quotas.iter().flat_map(|quotas| quotas.of_partition(partition));
            let figures =
                quotas.filter(|it| it.0 == quota).flat_map(|it| it.1.into_iter().zip(held));
            figures.for_each(|(figure, value)| figure.set(value));
        }
        for first in
            self.ends.remote.clone().flat_map(|it| self.ends.partitions.of_shard(it).next())
        {
            let quotas = users.quotas.iter().flat_map(|quotas| quotas.of_partition(first));
            quotas.filter(|it| !named.contains(&it.0)).flat_map(|it| it.1).for_each(|it| it.set(0));
        }
        Ok(())
    }

    fn note_users(&mut self, body: &[u8]) -> Result<(), Rejection> {
        let mut reader = Reader::new(body);
        self.names.clear();
        while !reader.is_empty() {
            let (number, bytes) = (reader.u16()?, reader.u32()?);
            self.names.insert(number.into(), text(reader.bytes(bytes as usize)?)?.to_owned());
        }
        Ok(())
    }
}

fn signal(body: &[u8]) -> Result<Handoff<LinuxSocket>, Rejection> {
    let mut reader = Reader::new(body);
    let (which, first, second) = (reader.u64()?, reader.u64()?, reader.u64()?);
    Ok(match which {
        1 => Handoff::Gone(first),
        2 => Handoff::Forgotten {
            peer: first,
            requests: second as u32,
            had_effect: second >> 32 != 0,
        },
        3 => Handoff::Behind(first, second != 0),
        4 => Handoff::Undelivered(QueueId(first), LeaseId(second)),
        5 => Handoff::Unnamed(BlobId(first)),
        6 => {
            let (consumer, queue) =
                (queue::Consumer(first as u16), text(reader.rest())?.to_owned());
            Handoff::Late(Box::new(Late { consumer, queue, messages: second as u32 }))
        }
        7 if first == 0 => {
            let numbers = reader.rest().as_chunks().0.iter().copied().map(u32::from_le_bytes);
            Handoff::Cancelled(second, numbers.collect())
        }
        7 => Handoff::Settled(LeaseId(first), second as u32),
        8 => Handoff::Spared(first),
        _ => return Err(UNKNOWN),
    })
}

#[cfg(test)]
mod tests;
