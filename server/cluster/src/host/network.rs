//! The connections between nodes. Each carries [envelopes](Encoder) in one direction. A slow host
//! only fills its own queue.
//!
//! Copying and encrypting each entry for each follower is most of a leader's work, so other threads
//! do the long writes.

use super::drive::Event;
use super::handoffs::Handoffs;
use super::handshake::{Credentials, Purpose, Stream};
use super::nodes::Nodes;
use super::proxy::Tunnels;
use super::threads::Threads;
use crate::limits::{
    ENVELOPE_BYTES_MAX, HANDSHAKES_MAX, LONG_SEND_BYTES, LOOKUP_PAUSE, QUEUED_ENVELOPES_MAX, TICK,
    UNCONFIRMED,
};
use crate::wire::{Encoder, Envelope};
use bytes::{BufMut, Bytes};
use std::collections::BTreeMap;
use std::io::{self, Error, ErrorKind, IoSlice};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// What serves the connections that are not for the node.
pub type Others = (Tunnels, Handoffs, Nodes);

/// The bytes of an envelope.
type Pieces = Vec<Bytes>;

/// Pieces after which no further envelope joins a write. The kernel takes 1,024 at once.
const PIECES_PER_WRITE: usize = 256;

/// The connections of a node.
pub struct Network {
    shared: Shared,
    /// By address in lower case, each with whether its connection has to be opened again. All
    /// tasks run on one thread.
    queues: BTreeMap<String, (mpsc::Sender<Pieces>, Arc<AtomicBool>)>,
}

#[derive(Clone)]
struct Shared {
    group: u8,
    credentials: Credentials,
    events: mpsc::Sender<Event>,
    senders: Arc<Threads>,
}

impl Network {
    /// Serves the node of a group, which gets `events`. Long writes get up to so many threads.
    pub fn new(
        credentials: Credentials,
        group: u8,
        events: mpsc::Sender<Event>,
        senders: usize,
    ) -> Self {
        let senders = Arc::new(Threads::new("log-sends", None, senders));
        Self { shared: Shared { group, credentials, events, senders }, queues: BTreeMap::new() }
    }

    /// Receives on a connection that group 0 has accepted for this node.
    pub fn take_on(&self, socket: std::net::TcpStream, handshake: OwnedSemaphorePermit) {
        let shared = self.shared.clone();
        // The sender reports a connection that ends.
        tokio::spawn(async move { shared.receive(TcpStream::from_std(socket)?, handshake).await });
    }

    /// Accepts connections of other hosts from now on.
    pub fn accept(&self, listener: TcpListener, others: Others) {
        let (shared, handshakes) = (self.shared.clone(), Arc::new(Semaphore::new(HANDSHAKES_MAX)));
        tokio::spawn(async move {
            while let Ok(handshake) = handshakes.clone().acquire_owned().await {
                let Ok((socket, peer)) = listener.accept().await else {
                    // Descriptors or memory are short.
                    tokio::time::sleep(TICK).await;
                    continue;
                };
                let served = shared.clone().serve(socket, handshake, others.clone());
                tokio::spawn(async move {
                    served.await.unwrap_or_else(|why| log::info!("connection of {peer}: {why}"));
                });
            }
        });
    }

    /// Sends messages to their addresses. One is dropped if too many wait for its host.
    pub fn send(&mut self, envelopes: Vec<(String, Envelope)>) {
        let mut encoder = Encoder::default();
        for (address, envelope) in envelopes {
            // The checksum of a dropped message would be wasted.
            if let Ok(slot) = self.queue_for(address).try_reserve() {
                slot.send(encoder.encode(envelope));
            }
        }
    }

    fn queue_for(&mut self, mut address: String) -> &mpsc::Sender<Pieces> {
        address.make_ascii_lowercase();
        let (queue, _) = self.queues.entry(address).or_insert_with_key(|address| {
            let (queue, queued) = mpsc::channel(QUEUED_ENVELOPES_MAX);
            let (shared, is_doubted) = (self.shared.clone(), Arc::<AtomicBool>::default());
            tokio::spawn(shared.stay_connected(address.clone(), queued, is_doubted.clone()));
            (queue, is_doubted)
        });
        queue
    }

    /// Lets the next message to an address use a new connection.
    pub fn renew(&self, address: &str) {
        if let Some((_, is_doubted)) = self.queues.get(&address.to_ascii_lowercase()) {
            is_doubted.store(true, Relaxed);
        }
    }
}

impl Shared {
    async fn serve(
        self,
        mut socket: TcpStream,
        handshake: OwnedSemaphorePermit,
        (tunnels, handoffs, nodes): Others,
    ) -> io::Result<()> {
        match self.credentials.greet(&mut socket, Purpose::Node(0)).await? {
            Purpose::Tunnel => socket.into_std().map(|it| tunnels.serve(it, handshake)),
            Purpose::Handoffs => socket.into_std().map(|it| handoffs.serve(it, handshake)),
            Purpose::Node(0) => self.receive(socket, handshake).await,
            Purpose::Node(group) => {
                socket.into_std().map(|it| nodes.tell(group, Event::Accepted(it, handshake)))
            }
        }
    }

    async fn receive(self, socket: TcpStream, handshake: OwnedSemaphorePermit) -> io::Result<()> {
        let mut stream = BufReader::new(self.credentials.accept(socket).await?);
        drop(handshake);
        while self.events.send(Event::Received(read(&mut stream).await?.into())).await.is_ok() {}
        Ok(())
    }

    /// Connects whenever there is a message and no connection.
    async fn stay_connected(
        self,
        address: String,
        mut queued: mpsc::Receiver<Pieces>,
        is_doubted: Arc<AtomicBool>,
    ) {
        let (mut reported, mut warned, mut kept) = (String::new(), None, None);
        while let Some(first) = if kept.is_some() { kept.take() } else { queued.recv().await } {
            let found = self.credentials.names.find(&address).await;
            let pause = if found.is_ok() { TICK / 2 } else { LOOKUP_PAUSE };
            let used = async {
                let found = found?;
                let warning = found.first().and_then(|it| loopback_warning(&address, it.ip()));
                if warning != warned && self.group == 0 {
                    warning.iter().for_each(|warning| log::warn!("{warning}"));
                    warned = warning;
                }
                let stream = self
                    .credentials
                    .connect_to_any(&found, Purpose::Node(self.group), Some(UNCONFIRMED))
                    .await?;
                is_doubted.store(false, Relaxed);
                write_all(stream, &self.senders, first, &mut queued, &is_doubted).await
            };
            let why = match used.await {
                Ok(unsent) => {
                    kept = Some(unsent);
                    continue;
                }
                Err(error) => error.to_string(),
            };
            // Each group would say the same.
            if why != reported && self.group == 0 {
                log::warn!("no connection to {address}: {why}");
                reported.clone_from(&why);
            }
            while queued.try_recv().is_ok() {}
            let why = warned.iter().fold(why, |why, warning| format!("{why}; {warning}"));
            // The node may have stopped.
            let _ = self.events.send(Event::Unreachable(address.clone(), why)).await;
            tokio::time::sleep(pause).await;
        }
    }
}

/// Returns a warning if an address has the name of a host, and that stands for loopback. Debian and
/// Ubuntu map the name of each host to 127.0.1.1.
pub fn loopback_warning(address: &str, found: IpAddr) -> Option<String> {
    let name = address.rsplit_once(':').map_or(address, |(name, _)| name).to_ascii_lowercase();
    let is_meant = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || name.split(['.', '-']).any(|part| part == "localhost");
    (found.is_loopback() && !is_meant).then(|| {
        format!(
            "the name {name} resolves to the loopback address {found}, which does not connect \
             different hosts: correct /etc/hosts, or give an IP address"
        )
    })
}

/// Sends messages until the connection fails, or the node doubts it. In that case it returns the
/// next message, and the kernel still delivers the earlier ones.
async fn write_all(
    mut stream: Stream,
    senders: &Threads,
    first: Pieces,
    queued: &mut mpsc::Receiver<Pieces>,
    is_doubted: &AtomicBool,
) -> io::Result<Pieces> {
    let mut next = first;
    while !is_doubted.load(Relaxed) {
        while next.len() < PIECES_PER_WRITE
            && let Ok(pieces) = queued.try_recv()
        {
            next.extend(pieces);
        }
        let is_long = next.iter().map(Bytes::len).sum::<usize>() >= LONG_SEND_BYTES;
        let written = write(stream, std::mem::take(&mut next));
        stream = if is_long { senders.spawn(written).await?? } else { written.await? };
        tokio::select! {
            Some(pieces) = queued.recv() => next = pieces,
            // The other side never sends, so this notices the end of its process at once.
            _ = stream.read_u8() => return Err(Error::other("the connection has ended")),
        }
    }
    Ok(next)
}

async fn write(mut stream: Stream, pieces: Pieces) -> io::Result<Stream> {
    let mut slices = Vec::from_iter(pieces.iter().map(|piece| IoSlice::new(piece)));
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        match stream.write_vectored(rest).await? {
            0 => return Err(ErrorKind::WriteZero.into()),
            written => IoSlice::advance_slices(&mut rest, written),
        }
    }
    stream.flush().await.map(|()| stream)
}

/// Reads a message into memory of its own, in which its entries stay.
async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Envelope> {
    let length = stream.read_u32_le().await? as usize;
    if length > ENVELOPE_BYTES_MAX {
        return Err(Error::other("a message is too long"));
    }
    Envelope::decode_checked(read_into(stream, Vec::new(), length).await?.into())
}

/// Reads so many bytes into an empty buffer.
pub async fn read_into(
    stream: &mut (impl AsyncRead + Unpin),
    mut buffer: Vec<u8>,
    length: usize,
) -> io::Result<Vec<u8>> {
    buffer.reserve_exact(length);
    let mut bytes = buffer.limit(length);
    while bytes.has_remaining_mut() {
        if stream.read_buf(&mut bytes).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(bytes.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{Body, Raft, entry};
    use proptest::prelude::*;
    use raft::eraftpb::{self, MessageType};

    fn append() -> (eraftpb::Message, Vec<u8>) {
        let entries = vec![entry(8, 2, "changes".into(), "".into())].into();
        let msg_type = MessageType::MsgAppend;
        let message =
            eraftpb::Message { msg_type, term: 2, index: 7, entries, ..Default::default() };
        let body = Raft::of(message.clone()).map(Body::Raft);
        let envelope = Envelope { body, address: "a:1".into(), ..Envelope::default() };
        (message, Encoder::default().encode(envelope).concat())
    }

    fn understood(mut bytes: &[u8]) -> Option<eraftpb::Message> {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let Body::Raft(raft) = runtime.block_on(read(&mut bytes)).ok()?.body? else { return None };
        raft.into_message(0, 0)
    }

    #[test]
    fn fields_of_later_versions_are_ignored() {
        let (message, mut bytes) = append();
        // Such a field takes the place of the checksum, which earlier versions do not send either.
        bytes.splice(bytes.len() - 7.., [0xf8, 0x07, 1]);
        bytes[0] = bytes.len() as u8 - 4;
        assert_eq!(understood(&bytes), Some(message));
        assert!((0..bytes.len()).all(|end| understood(&bytes[..end]).is_none()));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20_000))]
        #[test]
        fn changed_bytes_give_consecutive_entries_or_nothing(changes: [(usize, u8); 2]) {
            let (_, mut bytes) = append();
            let length = bytes.len();
            changes.into_iter().for_each(|(at, byte)| bytes[at % length] = byte);
            if let Some(message) = understood(&bytes) {
                let mut entries = (message.index + 1..).zip(&message.entries);
                prop_assert!(entries.all(|(index, entry)| entry.index == index));
            }
        }
    }
}
