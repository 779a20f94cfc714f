//! Settling leased messages: acknowledging, returning, extending the lease, and putting results.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use ringway_protocol::frame::Kind;
use ringway_protocol::limits::FRAME_BYTES_MAX;
use ringway_protocol::reply::Settlement;
use ringway_protocol::request::{BACK_OFF, DEAD_LETTER, Producer, Range};
use ringway_protocol::{Code, LeaseId, QueueId, Reply, Request};
use ringway_requests::queues::{Ask, OwnLease};
use ringway_requests::words;

use super::restoring::is_unknown;
use super::traffic::check_batch;
use super::{check_ranges, milliseconds};
#[cfg(doc)]
use crate::Client;
use crate::batch::Batch;
use crate::error::{Error, invalid};
use crate::link::Link;
use crate::link::hub::{Again, Hub, To};
use crate::placed::Placed;
use crate::taken::{GiveBack, Taken};
use crate::wire::mux::Call;
use crate::wire::outbox::Outbox;

/// When returned messages are delivered again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Retry {
    /// After the queue's back-off, or at once if it has none.
    #[default]
    BackOff,
    /// After this time, rounded up to a millisecond.
    After(Duration),
    /// Never: they become dead letters at once, with the reason `rejected`.
    Never,
}

impl Retry {
    pub(super) fn delay_ms(self) -> u32 {
        match self {
            Retry::BackOff => BACK_OFF,
            // Two values have a special meaning in the protocol and must not result from a time.
            Retry::After(time) => milliseconds(time).clamp(BACK_OFF + 1, DEAD_LETTER - 1),
            Retry::Never => DEAD_LETTER,
        }
    }
}

/// The result of extending a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Extended {
    /// The lease time from now, in milliseconds.
    pub lease_ms: u32,
    /// The number of its unsettled messages.
    pub unsettled: u32,
}

/// The result of [`Client::transfer`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transferred {
    /// The result of the acknowledgement.
    pub settlement: Settlement,
    /// The result of the put.
    pub placed: Placed,
}

client_methods! {
    /// Acknowledges ranges of a delivery. [`Error::Late`] if any message was not leased any more.
    ///
    /// After a lost reply the client asks again. The first request may have settled the messages
    /// that then count as `stale`, so they cause no error.
    fn ack(&self, taken: &Taken, ranges: &[Range]) -> Result<Settlement, Error> {
        taken.noting(self.ack_lease(taken.queue, taken.lease, ranges).await)
    }

    /// Returns ranges of a delivery to the queue, which delivers them again after its back-off.
    fn nack(&self, taken: &Taken, ranges: &[Range]) -> Result<Settlement, Error> {
        self.nack_with(taken, ranges, Retry::BackOff).await
    }

    /// Returns ranges of a delivery to the queue, and sets when they are delivered again.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use ringway_client::{Client, Options, Retry, TakeOptions};
    /// # let mut client = Client::connect("127.0.0.1:7311", &Options::default())?;
    /// # let queue = client.open("orders")?;
    /// let taken = client.take(queue, &TakeOptions::default())?;
    /// for message in taken.messages() {
    ///     let retry = match message.record.payload {
    ///         b"" => Retry::Never,
    ///         _ => Retry::After(Duration::from_secs(5)),
    ///     };
    ///     client.nack_with(&taken, &[message.range()], retry)?;
    /// }
    /// # Ok::<(), ringway_client::Error>(())
    /// ```
    fn nack_with(
        &self,
        taken: &Taken,
        ranges: &[Range],
        retry: Retry,
    ) -> Result<Settlement, Error> {
        taken.noting(self.nack_lease_with((taken.queue, taken.lease), ranges, retry).await)
    }

    /// Like [`Client::ack`], for a lease that another connection or program took.
    fn ack_lease(
        &self,
        queue: QueueId,
        lease: LeaseId,
        ranges: &[Range],
    ) -> Result<Settlement, Error> {
        check_ranges(ranges)?;
        let write = |outbox: &mut Outbox, number| outbox.ack(queue, lease, ranges, number);
        self.settle(Kind::Ack, (queue, lease), ranges, &write).await
    }

    /// Like [`Client::nack`], for a lease that another connection or program took.
    fn nack_lease(
        &self,
        queue: QueueId,
        lease: LeaseId,
        ranges: &[Range],
    ) -> Result<Settlement, Error> {
        self.nack_lease_with((queue, lease), ranges, Retry::BackOff).await
    }

    /// Like [`Client::nack_with`], for a lease that another connection or program took.
    fn nack_lease_with(
        &self,
        lease: (QueueId, LeaseId),
        ranges: &[Range],
        retry: Retry,
    ) -> Result<Settlement, Error> {
        check_ranges(ranges)?;
        let delay_ms = retry.delay_ms();
        let write =
            |outbox: &mut Outbox, number| outbox.nack_after(lease, ranges, delay_ms, number);
        self.settle(Kind::Nack, lease, ranges, &write).await
    }

    /// Extends the lease of a delivery to `lease` from now; zero for the queue's lease time.
    /// [`Code::NoSuchLease`] if the lease has ended.
    fn extend(&self, taken: &Taken, lease: Duration) -> Result<Extended, Error> {
        self.extend_lease(taken.queue, taken.lease, lease).await
    }

    /// Moves one message of a take to its own lease, which lasts `lease` or, for zero, the queue's
    /// time. Settle it through the returned delivery. The rest of `taken` keeps its time.
    fn extend_one(&self, taken: &Taken, index: u32, lease: Duration) -> Result<Taken, Error> {
        let message = taken.named(index)?;
        let own = self.extend_one_of(taken.queue, (taken.lease, index), lease).await?;
        Ok(taken.one(&message, own))
    }

    /// Like [`Client::extend_one`], for a lease and an index that another program took. Returns the
    /// new lease, and its time in milliseconds.
    fn extend_one_of(
        &self,
        queue: QueueId,
        message: (LeaseId, u32),
        time: Duration,
    ) -> Result<(LeaseId, u32), Error> {
        let (LeaseId(lease), index) = message;
        let ask = words::Ask::Queue(Ask::ExtendOne { lease, index, lease_ms: milliseconds(time) });
        let own: OwnLease = self.send_control(self.deadline(), queue, &ask).await?;
        Ok((LeaseId(own.lease), own.lease_ms))
    }

    /// Like [`Client::extend`], for a lease that another connection or program took.
    fn extend_lease(
        &self,
        queue: QueueId,
        lease: LeaseId,
        time: Duration,
    ) -> Result<Extended, Error> {
        let lease_ms = milliseconds(time);
        let extend = Request::Extend { queue, lease, lease_ms };
        let read =
            read!(Reply::Extended { lease_ms, unsettled } => Extended { lease_ms, unsettled });
        let extended = self.call(&extend, read).await;
        if is_unknown(&extended) && self.is_outdated(queue).await? {
            return Err(ended(Code::NoSuchLease));
        }
        extended
    }

    /// Acknowledges ranges of a delivery and puts their results into a queue, in one request.
    ///
    /// If one shard holds both queues, either both happen or neither: if any of the messages is no
    /// longer leased, the error is [`Code::Stale`], and a refused put acknowledges nothing. Between
    /// two shards the put happens first. After [`Error::TransferLate`] the results of the late
    /// messages may be stored twice.
    ///
    /// ```no_run
    /// # use ringway_client::{Batch, Client, Options, TakeOptions};
    /// # let mut client = Client::connect("127.0.0.1:7311", &Options::default())?;
    /// # let (orders, invoices) = (client.open("orders")?, client.open("invoices")?);
    /// let taken = client.take(orders, &TakeOptions::default())?;
    /// if !taken.is_empty() {
    ///     let results = Batch::of(&["the invoice"])?;
    ///     client.transfer(&taken, &[taken.all()], invoices, &results)?;
    /// }
    /// # Ok::<(), ringway_client::Error>(())
    /// ```
    fn transfer(
        &self,
        taken: &Taken,
        ranges: &[Range],
        queue: QueueId,
        results: &Batch,
    ) -> Result<Transferred, Error> {
        let lease = (taken.queue, taken.lease);
        let transferred = self.transfer_lease(lease, ranges, (queue, None), results).await;
        match &transferred {
            Ok(done) => taken.note(done.settlement),
            Err(Error::TransferLate(done)) => taken.note(done.settlement),
            Err(_) => {}
        }
        transferred
    }

    /// Like [`Client::transfer`], for a lease that another connection or program took, and
    /// optionally with a producer that numbers the results, so that a repeat stores them only once.
    fn transfer_lease(
        &self,
        lease: (QueueId, LeaseId),
        ranges: &[Range],
        to: (QueueId, Option<Producer>),
        results: &Batch,
    ) -> Result<Transferred, Error> {
        check_ranges(ranges)?;
        let results = &*self.holdings.name_in(results)?;
        check_batch(results, to.1)?;
        // The frame also has a header, both prefixes, a producer and the ranges.
        if results.as_bytes().len() + ranges.len() * 8 + 72 > FRAME_BYTES_MAX {
            return Err(invalid(Code::TooLarge, "the results do not fit a frame of 1 MiB"));
        }
        self.check_window(to.0, to.1, self.deadline()).await?;
        let mut queue = self.directory.current(to.0);
        loop {
            let to = (queue, to.1);
            let write =
                |outbox: &mut Outbox, number| outbox.transfer(lease, ranges, to, results, number);
            let call = Call { kind: Kind::Transfer, queue: lease.0, write: &write };
            let shard = (To::Partition(lease.1.partition()), Again::Never);
            let read = read!(Reply::Transferred(settlement, receipt) => {
                Transferred { settlement, placed: Placed::new(&receipt) }
            });
            let transferred = self.ask(shard, &call, self.deadline(), read).await;
            if is_unknown(&transferred) && self.is_outdated(lease.0).await? {
                return Err(ended(Code::Stale));
            }
            if !self.follow(&mut queue, is_unknown(&transferred), self.deadline()).await? {
                return match transferred? {
                    done if is_whole(done.settlement) => Ok(done),
                    done => Err(Error::TransferLate(Box::new(done))),
                };
            }
        }
    }
}

impl<L: Link> Hub<L> {
    /// Settling again is harmless: the messages count as stale. Leases end with their server, so
    /// their messages count as unknown after a restart.
    pub(super) async fn settle(
        &self,
        kind: Kind,
        (queue, lease): (QueueId, LeaseId),
        ranges: &[Range],
        write: &(dyn Fn(&mut Outbox, u32) + Sync),
    ) -> Result<Settlement, Error> {
        let sent = AtomicU32::new(0);
        let write = &|outbox: &mut Outbox, number| {
            sent.fetch_add(1, Ordering::Relaxed);
            write(outbox, number);
        };
        let call = Call { kind, queue: QueueId(0), write };
        let to = (To::Partition(lease.partition()), Again::Harmless);
        let read = read!(Reply::Settled(settlement, _) => settlement);
        let settled = self.ask(to, &call, self.deadline(), read).await;
        if is_unknown(&settled) && self.is_outdated(queue).await? {
            let unknown = ranges.iter().fold(0, |sum: u32, range| sum.saturating_add(range.count));
            return Err(Error::Late(Settlement { settled: 0, stale: 0, unknown }));
        }
        match settled? {
            repeated if repeated.unknown == 0 && sent.into_inner() > 1 => Ok(repeated),
            settlement => in_time(settlement),
        }
    }
}

fn is_whole(settlement: Settlement) -> bool {
    settlement.stale == 0 && settlement.unknown == 0
}

/// Turns a settlement that has missed any of its messages into an error.
pub(super) fn in_time(settlement: Settlement) -> Result<Settlement, Error> {
    if is_whole(settlement) { Ok(settlement) } else { Err(Error::Late(settlement)) }
}

impl<L: Link> GiveBack for Hub<L> {
    /// Without a connection the messages return when their lease ends.
    fn give_back(&self, queue: QueueId, lease: LeaseId, count: u32) {
        if let Some(link) = self.ready(To::Partition(lease.partition())) {
            link.shared().mux().give_back((queue, lease), count, BACK_OFF);
            link.nudge();
        }
    }
}

/// The error of a request that needs a lease of a server that has ended.
fn ended(code: Code) -> Error {
    let sentence = "the lease ended when its server did".to_owned();
    Error::Refused { code, sentence }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_never_becomes_a_value_with_a_special_meaning() {
        assert_eq!(Retry::After(Duration::ZERO).delay_ms(), 1);
        assert_eq!(Retry::After(Duration::from_micros(1500)).delay_ms(), 2);
        assert_eq!(Retry::After(Duration::MAX).delay_ms(), DEAD_LETTER - 1);
        assert_eq!((Retry::BackOff.delay_ms(), Retry::Never.delay_ms()), (0, u32::MAX));
    }
}
