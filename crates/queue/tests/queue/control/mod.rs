//! Job control: ids, limits, turns of tenants and schedules, also after another store takes over.

mod accounts;
mod bursts;
mod fairness;
mod history;
mod jobs;
mod limits;
mod pools;
mod random;
mod restored;
mod retries;
mod schedules;
mod standby;
mod weights;

use std::rc::Rc;

use ringway_protocol::record::{self, ID, TENANT};
use ringway_protocol::request::{Finish, Outcome, Put, Range};
use ringway_protocol::{Attribute, Code, LeaseId, QueueId, QueueOptions, Records};
use ringway_queue::cache::Cache;
use ringway_queue::{StoreConfig, Stored};
use ringway_requests::words::{Job, State, from_json};

use crate::leases::stage::Stage;
use crate::support::sliced;

/// A store with the queue `q`, and all changes that it has recorded.
struct Shop {
    stage: Stage,
    queue: QueueId,
    log: Vec<u8>,
    /// Where the entries of `log` end.
    ends: Vec<usize>,
    /// Whether a standby takes over at a restart.
    has_standby: bool,
    /// With a cache, history becomes records. It stands for the disk, and survives a restart.
    cache: Option<Rc<Cache>>,
}

fn id(id: &str) -> Attribute<'_> {
    Attribute::Header { name: ID, value: id.as_bytes() }
}

fn tenant(tenant: &str) -> Attribute<'_> {
    Attribute::Header { name: TENANT, value: tenant.as_bytes() }
}

impl Shop {
    fn new(controls: &str) -> Self {
        Self::with(controls, QueueOptions::default())
    }

    fn with(controls: &str, options: QueueOptions) -> Self {
        let mut stage = Stage::durable();
        stage.store.record_changes();
        let mut shop = Self {
            queue: stage.declare("q", options),
            stage,
            log: Vec::new(),
            ends: Vec::new(),
            has_standby: false,
            cache: None,
        };
        shop.configure(controls);
        shop
    }

    fn use_cache(&mut self) {
        let cache = self.cache.insert(Rc::default());
        cache.set_bytes_max(1 << 40);
        self.stage.store.use_cache(cache.clone());
    }

    fn configure(&mut self, controls: &str) {
        let controls = from_json(&format!("{{{controls}}}")).unwrap();
        let store = &mut self.stage.store;
        let name = ringway_protocol::QueueName::new(store.name(self.queue).unwrap()).unwrap();
        let new = store.resolve(&name, &store.definition_of(self.queue).unwrap(), &controls);
        store.define(self.queue, new.unwrap(), self.stage.now).unwrap();
    }

    fn end_entry(&mut self) {
        self.stage.store.append_changes(&mut self.log);
        self.ends.push(self.log.len());
    }

    fn entries(&self) -> Vec<Vec<u8>> {
        let borders = [&[0], &self.ends[..], &[self.log.len()]].concat();
        borders.windows(2).map(|it| self.log[it[0]..it[1]].to_vec()).collect()
    }

    /// Continues with a store that has read the log, or a checkpoint of it.
    fn restart(&mut self, from_checkpoint: bool) {
        self.stage.store.append_changes(&mut self.log);
        crate::support::standby::compare(|| Stage::durable().store, &self.entries());
        if from_checkpoint {
            self.ends.clear();
            let config = StoreConfig::for_checkpoints(QueueOptions::default(), 1);
            let parts = sliced::checkpoint(
                config,
                std::slice::from_ref(&self.log),
                1 + self.log.len() as u32 / 64,
            );
            crate::support::standby::compare(|| Stage::durable().store, &parts);
            let mut follower = Stage::durable().store;
            follower.apply(&std::mem::take(&mut self.log)).unwrap();
            follower
                .write_state(&mut |part| std::io::Write::write_all(&mut self.log, part))
                .unwrap();
        }
        self.stage.store = Stage::durable().store;
        if self.has_standby {
            self.stage.store.keep_indexes();
        }
        self.entries().iter().for_each(|changes| self.stage.store.apply(changes).unwrap());
        self.stage.store.lead();
        self.cache.iter().for_each(|cache| self.stage.store.use_cache(cache.clone()));
        self.stage.store.record_changes();
        self.stage.store.tell_time(self.stage.now);
    }

    /// Puts a message so many times in one batch, and returns how many were stored.
    fn put(
        &mut self,
        payload: &str,
        attributes: &[Attribute<'_>],
        count: u32,
    ) -> Result<u64, Code> {
        let (mut one, mut stored) = (Vec::new(), Stored::new());
        record::write(&mut one, attributes, payload.as_bytes());
        let bytes = one.repeat(count as usize);
        let put = Put::new(self.queue, Records::parse(&bytes, count).unwrap());
        let outcome = self.stage.store.put_at_once(&put, self.stage.now, &mut stored);
        outcome.map(|()| stored.new_messages()).map_err(|why| why.code)
    }

    /// Takes messages, and joins their payloads.
    fn take(&mut self, most: u32) -> (LeaseId, String) {
        let (lease, messages) = self.stage.take(self.queue, most);
        (lease, messages.into_iter().map(|message| message.payload).collect())
    }

    fn ack(&mut self, lease: LeaseId, index: u32) {
        assert_eq!(self.stage.ack(self.queue, lease, &[(index, 1)]).settled, 1);
    }

    fn nack(&mut self, lease: LeaseId, delay_ms: u32) {
        assert_eq!(self.stage.nack_with(self.queue, lease, &[(0, 1)], delay_ms), 1);
    }

    fn report(&mut self, lease: LeaseId, outcome: Outcome<'_>) {
        let finish =
            Finish { queue: self.queue, lease, range: Range { first: 0, count: 1 }, outcome };
        let report = self.stage.store.report_of(&finish, self.stage.now);
        report.iter().for_each(|report| self.stage.store.note_report(&finish, report));
    }

    fn job(&self, id: &str) -> Option<Job> {
        self.stage.store.job(self.queue, id, self.stage.now).ok().map(|it| it.job)
    }

    fn state(&self, id: &str) -> Option<State> {
        self.job(id).map(|job| job.state)
    }

    fn cancel(&mut self, id: &str) -> Option<State> {
        self.stage.store.cancel_job(self.queue, id, self.stage.now).ok().map(|job| job.state)
    }

    fn retry(&mut self, id: &str) -> Result<State, Code> {
        let retried = self.stage.store.retry_job(self.queue, id, self.stage.now);
        retried.map(|job| job.state).map_err(|why| why.code)
    }
}
