//! The connections between the shards of the hosts of a layout.
//!
//! Each carries the [messages](ringway_shards::remote) of one host for another, after the term and
//! the number of the layout and the id of the sender (u64, little-endian). It is never opened
//! again: if it fails, the node learns that the layout cannot continue.

use super::drive::Event;
use super::handshake::{Credentials, Purpose, in_time, send};
use super::network::read_into;
use super::runtime;
use crate::limits::{HANDSHAKE, TICK, UNCONFIRMED};
use crate::wire::{Layout, LayoutId, Leader};
use ringway_shards::remote::{HEADER_BYTES, Inlet, Outlet, Remote};
use std::collections::HashMap;
use std::convert::Infallible;
use std::io::{self, Error};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Wake;
use std::time::Duration;
use tokio::io::{AsyncReadExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The pause while the ring to a shard is full. Shards do not say when it has room.
const PAUSE: Duration = Duration::from_millis(1);
/// Bytes that are read at once: many small messages.
const BUFFER_BYTES: usize = 64 << 10;

/// Opens and accepts these connections, on a thread of their own.
#[derive(Clone)]
pub struct Handoffs {
    runtime: tokio::runtime::Handle,
    credentials: Credentials,
    events: mpsc::Sender<Event>,
    current: watch::Sender<Option<Current>>,
}

/// The layout in which the shards lead, and by id the inlets of hosts that have not connected yet.
type Current = (LayoutId, Mutex<HashMap<u64, Inlet>>);

/// Wakes the task of an outlet.
#[derive(Debug, Default)]
pub struct Bell(Notify);

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.0.notify_one();
    }
}

impl Handoffs {
    /// Also returns what the thread has to run.
    pub fn new(
        credentials: &Credentials,
        events: &mpsc::Sender<Event>,
    ) -> io::Result<(Self, impl FnOnce() -> Result<(), Infallible> + use<>)> {
        let (runtime, current) = (runtime()?, watch::Sender::new(None));
        let (credentials, events) = (credentials.clone(), events.clone());
        let handoffs = Self { runtime: runtime.handle().clone(), credentials, events, current };
        Ok((handoffs, move || runtime.block_on(std::future::pending())))
    }

    /// Connects the host with the index `here` to the others. There is a bell for each host.
    pub fn open(
        &self,
        (layout, here): (&Layout, usize),
        remotes: Vec<Remote>,
        bells: &[Arc<Bell>],
    ) {
        let (mut inlets, mut outlets, id) = (HashMap::new(), Vec::new(), layout.id());
        for Remote { host, outlet, inlet } in remotes {
            inlets.insert(layout.hosts[host].id, inlet);
            outlets.push((layout.hosts[host].clone(), outlet, bells[host].clone()));
        }
        self.current.send_replace(Some((id, inlets.into())));
        let start = [id.0, id.1, layout.hosts[here].id].map(u64::to_le_bytes).concat();
        // All reports are due together, so the thread wakes once for them.
        let reports_at = Instant::now();
        for (to, outlet, bell) in outlets {
            let (this, start) = (self.clone(), start.clone());
            self.runtime.spawn(async move {
                let sending = this.send_all(&to, start, outlet, &bell, reports_at);
                this.during(id, to.id, sending).await;
            });
        }
    }

    /// Ends all connections.
    pub fn close(&self) {
        self.current.send_replace(None);
    }

    /// Serves the connection of another host. That may have begun the layout before this one.
    pub fn serve(self, socket: std::net::TcpStream, handshake: OwnedSemaphorePermit) {
        self.runtime.clone().spawn(async move {
            let stream = self.credentials.accept(TcpStream::from_std(socket)?).await?;
            drop(handshake);
            let (mut stream, mut words) = (BufReader::with_capacity(BUFFER_BYTES, stream), [0; 3]);
            for word in &mut words {
                *word = in_time(stream.read_u64_le()).await?;
            }
            let (layout, from, mut current) =
                ((words[0], words[1]), words[2], self.current.subscribe());
            let has_begun = |it: &Option<Current>| it.iter().any(|it| it.0 == layout);
            let inlet =
                timeout(2 * HANDSHAKE, current.wait_for(has_begun)).await?.ok().and_then(|it| {
                    it.as_ref()?.1.lock().unwrap_or_else(PoisonError::into_inner).remove(&from)
                });
            let inlet = inlet.ok_or_else(|| Error::other("the host is no part of the layout"))?;
            self.during(layout, from, receive_all(stream, inlet)).await;
            io::Result::Ok(())
        });
    }

    /// Uses a connection until it fails or its layout is over.
    async fn during(
        &self,
        layout: LayoutId,
        host: u64,
        work: impl Future<Output = io::Result<Infallible>>,
    ) {
        let mut current = self.current.subscribe();
        let is_over = |it: &Option<Current>| it.iter().all(|it| it.0 != layout);
        let why = tokio::select! {
            _ = current.wait_for(is_over) => return,
            Err(why) = work => why,
        };
        log::info!("connection to the shards of the member {host:016x}: {why}");
        // The node may have stopped.
        let _ = self.events.send(Event::Lost(layout, host)).await;
    }

    async fn send_all(
        &self,
        to: &Leader,
        mut bytes: Vec<u8>,
        mut outlet: Outlet,
        bell: &Bell,
        mut reports_at: Instant,
    ) -> io::Result<Infallible> {
        let connected = self.credentials.connect(&to.address, Purpose::Handoffs, Some(UNCONFIRMED));
        let mut stream = connected.await?;
        loop {
            if bytes.is_empty() {
                tokio::select! {
                    biased;
                    () = bell.0.notified() => {}
                    () = sleep_until(reports_at) => {}
                    // The other side never sends, so this notices the end of its process at once.
                    _ = stream.read_u8() => return Err(Error::other("the connection has ended")),
                }
            } else {
                send(&mut stream, &bytes).await?;
            }
            let now = Instant::now();
            let reports = now >= reports_at;
            while reports_at <= now {
                reports_at += TICK;
            }
            outlet.take(&mut bytes, reports);
        }
    }
}

async fn receive_all(
    mut stream: impl AsyncReadExt + Unpin,
    mut inlet: Inlet,
) -> io::Result<Infallible> {
    loop {
        let mut header = [0; HEADER_BYTES];
        stream.read_exact(&mut header).await?;
        let (buffer, length) = inlet.buffer_for(header).map_err(Error::other)?;
        let body = read_into(&mut stream, buffer, length).await?;
        inlet.accept(header, body).map_err(Error::other)?;
        while !inlet.pass_on() {
            sleep(PAUSE).await;
        }
    }
}
