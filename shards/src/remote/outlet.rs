//! Turns what the shards of this host have for those of another one into bytes.

use super::{Ends, FIGURES, HEADER_BYTES, REPLIES, REQUESTS, SIGNAL, USAGE, USERS};
use crate::limits::{HANDOFF_BATCH_BYTES, HANDOFF_BUFFER_BYTES_MAX};
use crate::machine::linux::LinuxSocket;
use crate::path::handoff::Handoff;
use crate::users::Table;
use rtrb::{Consumer, Producer};
use std::sync::Arc;

/// The source of the bytes for one other host.
pub struct Outlet {
    ends: Ends,
    /// By the local shard, then by the remote one.
    rings: Vec<Vec<Consumer<Handoff<LinuxSocket>>>>,
    /// Takes the buffers of sent batches to the inlet, so that they circulate.
    used: Producer<Vec<u8>>,
    /// What the other host knows: the figures of each local shard, their renames, and the users.
    figures: Vec<Vec<u64>>,
    renames: u64,
    users: Option<Arc<Table>>,
}

impl Outlet {
    pub(super) fn new(
        ends: Ends,
        rings: Vec<Vec<Consumer<Handoff<LinuxSocket>>>>,
        used: Producer<Vec<u8>>,
    ) -> Self {
        let figures = vec![vec![0; ends.stats[0].all().count()]; ends.local.len()];
        Self { ends, rings, used, figures, renames: 0, users: None }
    }

    /// Replaces `out` by the next messages, if there are any. With `reports`, there are: they have
    /// the figures of the shards, and what their queues hold under quotas.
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
        if std::mem::replace(&mut self.renames, renames) != renames || reports {
            self.write_figures(&mut first);
            self.write_usage(&mut first, &users);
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
    let (words, name) = match handoff {
        Handoff::Requests(batch) | Handoff::Replies(batch) => {
            write(out, kind, shards, |out| out.extend_from_slice(&batch));
            return Some(batch);
        }
        Handoff::Buffer(buffer) => return Some(buffer),
        Handoff::Connection(_) => unreachable!("connections stay on their host"),
        Handoff::Gone(peer) => ([1, peer, 0], None),
        Handoff::Forgotten(peer, requests) => ([2, peer, requests.into()], None),
        Handoff::Behind(peer, is_behind) => ([3, peer, is_behind.into()], None),
        Handoff::Undelivered(queue, lease) => ([4, queue.0, lease.0], None),
        Handoff::Unnamed(blob) => ([5, blob.0, 0], None),
        Handoff::Late(late) => {
            ([6, late.consumer.0.into(), late.messages.into()], Some(late.queue))
        }
        Handoff::Settled(lease, messages) => ([7, lease.0, messages.into()], None),
    };
    write(out, SIGNAL, shards, |out| {
        out.extend_from_slice(words.map(u64::to_le_bytes).as_flattened());
        out.extend_from_slice(name.unwrap_or_default().as_bytes());
    });
    None
}

fn write_users(out: &mut Vec<u8>, users: &Table) {
    write(out, USERS, (0, 0), |out| {
        for (name, user) in users.by_name() {
            out.extend((user.number().expect("it is a user's") as u16).to_le_bytes());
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
