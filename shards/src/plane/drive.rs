//! The one task of a shard's executor: turn, spin for a while, sleep.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;

use rtrb::Consumer;

use super::data::ShardData;
use super::group_stores::GroupStores;
use super::standby::{Feed, Lead};
use crate::gateway::Gateway;
use crate::lane::Command;
use crate::machine::capabilities::Capabilities;
use crate::machine::doorbell::Doorbell;
use crate::machine::executor::{ParkEvent, has_glommio, has_tasks_beside};
use crate::machine::linux::{LinuxConfig, LinuxWorld, StartError};
use crate::machine::listeners::Listener;
use crate::machine::panics::with_advice;
use crate::machine::parcel::Parcel;
use crate::path::handoff::Handoffs;
use crate::queue::trials::Trial;
use crate::shard::Restored;
use crate::shard::{Life, Shard, ShardConfig, Turn};
use crate::stats::ShardStats;
use crate::storage::StorageError;
use crate::storage::recovery::UNFIT_ADVICE;
use crate::world::World;

/// What a shard's thread needs to start.
pub struct ShardStart<S> {
    pub config: ShardConfig,
    pub linux: LinuxConfig,
    pub handoffs: Handoffs<S>,
    pub listeners: Vec<Listener>,
    pub doorbells: Vec<Arc<Doorbell>>,
    pub stats: Arc<[ShardStats]>,
    pub spin_ns: u64,
    pub gateway: Option<Arc<dyn Gateway>>,
    pub capabilities: Option<Capabilities>,
    pub source: Source,
}

/// Where a shard gets its queues from before it serves.
pub enum Source {
    Nothing,
    Data(ShardData),
    Leader(Feed),
}

/// What a shard leaves behind.
#[derive(Debug, Default)]
pub struct Remains {
    /// The messages that are only in memory, by queue.
    pub left_over: Vec<(String, u64)>,
    /// In a cluster, the stores of each Raft group.
    pub(super) stores: BTreeMap<u8, Parcel>,
}

/// Why a shard did not start.
pub enum ShardStartError {
    World(StartError),
    Data(StorageError),
}

/// Checks for work between two readings of the clock while spinning.
const LOOKS_PER_CLOCK: u32 = 32;
/// Checks for more work after a turn that had some, before the next turn: less than a microsecond.
const LOOKS_AFTER_WORK: u32 = 64;
/// Why a shard ends when it cannot wait for its doorbell.
const DEAF: &str = "a shard that cannot hear its doorbell must end";

/// Runs one shard until it stops.
///
/// This is the only task of the thread's executor, and nothing is borrowed over an `.await`.
pub async fn drive(
    start: ShardStart<<LinuxWorld as World>::Socket>,
    commands: Consumer<Command>,
    ready: SyncSender<Result<Restored, ShardStartError>>,
) -> Remains {
    let number = start.config.shard;
    let doorbell = start.doorbells[number].clone();
    let world = LinuxWorld::new(&start.linux, number, start.doorbells, start.listeners);
    start.capabilities.iter().for_each(|capabilities| capabilities.keep());
    let (world, event) = match (world, ParkEvent::new(&doorbell)) {
        (Ok(world), Ok(event)) => (world, event),
        (Err(error), _) => return refuse(&ready, ShardStartError::World(error)),
        (_, Err(error)) => {
            return refuse(&ready, ShardStartError::World(StartError::Doorbell(error)));
        }
    };
    Trial::follow_environment();
    let mut shard = Shard::new(start.config, world, start.handoffs, start.stats);
    shard.listen_to(commands);
    start.gateway.iter().for_each(|gateway| shard.open_gateway(&**gateway));
    let Some(mut shard) = restore(shard, start.source, start.gateway.as_deref(), &ready) else {
        return Remains::default();
    };
    loop {
        let turn = shard.turn();
        if shard.life() == Life::Stopped {
            break end(shard);
        }
        // The kernel would reset the connections that wait, and a client of HTTP could not tell
        // whether its request had an effect. In a cluster, the host decides that.
        if shard.life() == Life::Stopping && shard.proposer.is_none() {
            shard.world().stop_listening();
        }
        // The threads that write and read for the shard may need its CPU.
        let waits = shard.waits_for_disk() || shard.world().waits_for_readers();
        let spin_ns = if waits { 0 } else { start.spin_ns };
        if turn == Turn::Worked {
            // The next request often follows at once, and checking for it is cheaper than an idle
            // turn.
            found_work(&shard, if spin_ns > 0 { LOOKS_AFTER_WORK } else { 0 });
        } else if !spin(&mut shard, spin_ns) {
            shard.read_cpu_time();
            park(&mut shard, &doorbell, &event).await;
        }
        event.yield_if_due(shard.now_ns()).await.expect(DEAF);
    }
}

fn end(mut shard: Shard<LinuxWorld>) -> Remains {
    let left_over = shard.stores().left_over();
    if shard.proposer.is_none() {
        return Remains { left_over, ..Remains::default() };
    }
    shard.answer_last_takes();
    shard.retire();
    let bundles = shard.into_bundles().into_iter();
    Remains { left_over, stores: bundles.map(|(group, it)| (group, Parcel::new(it))).collect() }
}

/// Brings the queues of a shard into their last state. Returns `None` if it must not serve, for
/// example because another shard has failed to start.
fn restore(
    mut shard: Shard<LinuxWorld>,
    source: Source,
    gateway: Option<&dyn Gateway>,
    ready: &SyncSender<Result<Restored, ShardStartError>>,
) -> Option<Shard<LinuxWorld>> {
    match source {
        Source::Nothing => ready.send(Ok(Restored::default())).ok()?,
        Source::Data(data) => {
            let restored =
                with_advice(UNFIT_ADVICE, || shard.restore(&data.archive, &data.progress));
            ready.send(restored.map_err(ShardStartError::Data)).ok()?;
            let (begin, shift_ns, waiting) = data.begin.recv().ok()?;
            shard.world().shift_clock(shift_ns);
            with_advice(UNFIT_ADVICE, || shard.begin_to_serve(begin));
            shard.begin_to_watch_clock();
            waiting.into_iter().for_each(|connection| shard.take_on(connection));
        }
        Source::Leader(feed) => {
            ready.send(Ok(Restored::default())).ok()?;
            let follow = || shard.follow_for(&feed.archive, &feed.sections, feed.created_ms);
            let restored = with_advice(UNFIT_ADVICE, follow);
            ready.send(Ok(restored)).ok()?;
            let Lead { begin, shift_ns, place, stores, together } = feed.begin.recv().ok()?;
            shard.world().shift_clock(shift_ns);
            if let Some(place) = place {
                let of_other_hosts;
                (shard, of_other_hosts) = shard.moved_to(place);
                GroupStores::of(vec![Parcel::new(of_other_hosts)]).discard();
                shard.unpack(stores.into_iter().map(Parcel::open));
                gateway.into_iter().for_each(|gateway| shard.open_gateway(gateway));
            }
            with_advice(UNFIT_ADVICE, || shard.begin_to_serve(begin));
            together.wait();
            shard.begin_to_watch_clock();
        }
    }
    Some(shard)
}

fn refuse(ready: &SyncSender<Result<Restored, ShardStartError>>, why: ShardStartError) -> Remains {
    let _ = ready.send(Err(why));
    Remains::default()
}

/// Checks for work for a while. Returns true as soon as there is some.
fn spin(shard: &mut Shard<LinuxWorld>, spin_ns: u64) -> bool {
    let started_ns = shard.world().now_ns();
    let mut now_ns = started_ns;
    loop {
        if shard.next_deadline().is_some_and(|at| at <= now_ns) {
            return true;
        }
        if now_ns - started_ns >= spin_ns {
            return false;
        }
        if found_work(shard, LOOKS_PER_CLOCK) {
            return true;
        }
        now_ns = shard.world().now_ns();
    }
}

/// Checks for work up to `looks` times.
#[inline]
fn found_work(shard: &Shard<LinuxWorld>, looks: u32) -> bool {
    (0..looks).any(|_| shard.has_work())
}

/// Sleeps until the doorbell rings, an operation completes or the next deadline passes.
async fn park(shard: &mut Shard<LinuxWorld>, doorbell: &Doorbell, event: &ParkEvent) {
    // Announce the sleep first, then check for work again. `machine/parked.rs` explains why no work
    // can be missed in this order.
    doorbell.prepare_to_park();
    let deadline = shard.next_deadline().into_iter().chain(shard.next_look_at_clock()).min();
    let in_driver = !has_tasks_beside() || !has_glommio();
    let prepare =
        if in_driver { LinuxWorld::prepare_to_sleep } else { LinuxWorld::prepare_to_park };
    if !shard.has_work() && prepare(shard.world(), deadline) {
        shard.stats().parks.add(1);
        if in_driver {
            shard.world().sleep();
        } else {
            event.wait().await.expect(DEAF);
            shard.world().unpark();
        }
        shard.slept();
    }
    doorbell.unpark();
}
