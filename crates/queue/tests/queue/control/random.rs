//! Random requests to a queue with job control and the other features. Browsing does not use the
//! tables of job control, so it shows what these must contain.

use std::collections::BTreeSet;

use proptest::prelude::*;
use ringway_protocol::request::{
    Browse, DEAD_LETTER, Failed, GroupFlags, MessageState, Move, Outcome, Start,
};
use ringway_protocol::{
    Attribute, FullPolicy, GroupId, LeaseId, PriorityOrder, QueueOptions, record,
};
use ringway_requests::words::State;

use super::{Shop, id, tenant};
use crate::support::moving::move_within;
use crate::support::purge;

const NAMES: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

struct Run {
    shop: Shop,
    leases: Vec<LeaseId>,
    other: Option<GroupId>,
    /// Tenants switch key batches off.
    has_tenants: bool,
    /// The sequences of the jobs that were cancelled.
    cancelled: BTreeSet<u64>,
}

impl Run {
    /// Returns the sequences, ids and tenants of the default group's messages in a state.
    fn browse(&self, state: MessageState) -> Vec<(u64, String, String)> {
        let (queue, group, stage) = (self.shop.queue, GroupId::DEFAULT, &self.shop.stage);
        let (mut all, mut cursor) = (Vec::new(), 0);
        let text = |it: Option<&[u8]>| String::from_utf8_lossy(it.unwrap_or_default()).into_owned();
        loop {
            let browse = Browse { queue, group, state, cursor, limit: 1_024, bytes_max: 0 };
            // At the time 0 no message has expired.
            let next = stage.store.browse(&browse, Default::default(), |message, bytes| {
                let (record, _) = record::first(bytes).unwrap();
                all.push((message.sequence, text(record.id()), text(record.tenant())));
            });
            cursor = next.unwrap();
            if cursor == 0 {
                return all;
            }
        }
    }

    fn check(&self) {
        let mut present = BTreeSet::new();
        for state in MessageState::ALL {
            for (sequence, id, _) in
                self.browse(state).into_iter().filter(|it| NAMES.contains(&&*it.1))
            {
                let job = self.shop.job(&id).unwrap();
                let is_running = matches!(job.state, State::Running | State::Cancelling);
                assert_eq!(
                    (job.sequence, is_running),
                    (Some(sequence), state == MessageState::Leased)
                );
                assert_eq!(self.cancelled.contains(&sequence), job.state == State::Cancelling);
                present.insert(id);
            }
        }
        for id in NAMES {
            // A letter of the other group is unfinished when it has returned.
            let job = self.shop.stage.store.job(self.shop.queue, id, self.shop.stage.now).ok();
            let job = job.filter(|it| it.group.as_deref() != Some("other"));
            assert_eq!(job.is_some_and(|it| !it.state.is_finished()), present.contains(id), "{id}");
        }
        let leased = self.browse(MessageState::Leased);
        assert!(leased.len() <= 7);
        assert!(NAMES.iter().all(|name| leased.iter().filter(|it| it.2 == *name).count() <= 2));
    }

    fn act(&mut self, (what, bits): (u8, u32)) {
        let pick = |shift: u32, count: u32| (bits >> shift) % count;
        let name = |shift, count| NAMES[pick(shift, count) as usize];
        let (shop, job) = (&mut self.shop, name(0, 8));
        let (queue, now, range) = (shop.queue, shop.stage.now, [(pick(3, 3), 1 + pick(6, 4))]);
        let lease =
            self.leases.iter().rev().nth(pick(9, 3) as usize).copied().unwrap_or(LeaseId(1));
        match what {
            0..8 => {
                let attributes = [
                    (pick(3, 4) > 0).then(|| id(job)),
                    (self.has_tenants && pick(5, 4) > 0).then(|| tenant(name(7, 3))),
                    (pick(10, 3) == 0).then(|| Attribute::Key(name(12, 2).as_bytes())),
                    (pick(14, 5) == 0).then_some(Attribute::Priority(3)),
                    (pick(17, 5) == 0).then_some(Attribute::DelayMs(70)),
                    (pick(20, 5) == 0).then_some(Attribute::TimeToLiveMs(150)),
                    (pick(23, 7) == 0).then(|| Attribute::DeduplicationId(name(25, 4).as_bytes())),
                ];
                let attributes = Vec::from_iter(attributes.into_iter().flatten());
                // A full queue may refuse it.
                shop.put(&"p".repeat(pick(1, 3_000) as usize), &attributes, 1 + pick(28, 6)).ok();
            }
            8..13 => {
                let group = self.other.filter(|_| what == 8).unwrap_or(GroupId::DEFAULT);
                let (lease, _) = shop.stage.take_for_group(queue, group, 1 + pick(0, 6));
                self.leases.extend((lease != LeaseId::NONE).then_some(lease));
            }
            13..16 => {
                shop.report(lease, Outcome::Done(job.as_bytes()));
                shop.stage.ack(queue, lease, &range);
            }
            16..18 => {
                shop.report(lease, Outcome::Failed(Failed { error: job, ..Failed::default() }));
                shop.stage.nack_with(
                    queue,
                    lease,
                    &range,
                    [1, 90, DEAD_LETTER][pick(12, 3) as usize],
                );
            }
            18..21 => shop.stage.advance(pick(0, 120).into()),
            21 | 22 => {
                self.cancelled.extend(
                    shop.job(job).filter(|it| !it.state.is_finished()).and_then(|it| it.sequence),
                );
                shop.cancel(job);
            }
            23 => _ = shop.retry(job),
            24 => drop(shop.stage.store.delete_job(queue, job, now)),
            25 => {
                let jobs = |shop: &Shop| {
                    NAMES.map(|id| {
                        shop.job(id).map(|it| (it.state, it.attempts, it.errors, it.result))
                    })
                };
                let repeated = Attribute::DeduplicationId(name(25, 4).as_bytes());
                let is_put = pick(5, 2) == 0 && shop.put("p", &[id(job), repeated], 1).is_ok();
                let before = jobs(shop);
                shop.restart(pick(0, 2) == 0);
                assert_eq!(before, jobs(shop));
                assert!(!is_put || shop.put("p", &[repeated], 1) == Ok(0), "the id is forgotten");
            }
            26 if self.other.take().is_some() => {
                shop.stage.store.delete_group(queue, "other").unwrap();
            }
            26 => {
                let made = shop.stage.store.create_group(
                    queue,
                    "other",
                    Start::Earliest,
                    GroupFlags::default(),
                    now,
                );
                self.other = Some(made.unwrap().0);
            }
            27 => {
                let Ok(from) = shop.stage.store.open("q.dead") else { return };
                let back = Move {
                    from,
                    to: None,
                    group: GroupId::DEFAULT,
                    limit: 3,
                    redrive: true,
                    filter: None,
                };
                move_within(&mut shop.stage.store, &back, now).unwrap();
            }
            30 | 31 => {
                let own =
                    shop.stage.store.extend_one(queue, (lease, pick(0, 3)), pick(4, 400), now);
                self.leases.extend(own.map(|own| LeaseId(own.lease)));
            }
            32 => shop.configure(&format!(r#""key_batches": {}"#, pick(0, 3) > 0)),
            33 => assert_eq!(shop.stage.store.end_delays(queue, now), Ok(false)),
            34 => _ = shop.stage.store.forget_history(queue, [pick(0, 4_000).into(); 2], 3, now),
            28 if pick(0, 3) == 0 => drop(purge(&mut shop.stage.store, queue, now).unwrap()),
            _ => {
                let (track_ms, rate) =
                    (pick(0, 3) * 300, ["0", "30/s", "1/2s"][pick(4, 3) as usize]);
                shop.configure(&format!(r#""track_ms": {track_ms}, "tenant_rate": "{rate}""#));
            }
        }
    }
}

proptest! {
    #[test]
    fn jobs_agree_with_their_messages_and_all_messages_are_delivered(
        flags: [bool; 7],
        steps in prop::collection::vec((0..35_u8, any::<u32>()), 0..300),
    ) {
        play(flags, &steps);
    }
}

fn play(flags: [bool; 7], steps: &[(u8, u32)]) {
    let options = QueueOptions {
        messages_max: 40,
        lease_ms: 200,
        deliveries_max: 4,
        dedup_ms: 100,
        dedup_max: 100,
        full_policy: if flags[0] { FullPolicy::DropOldest } else { FullPolicy::Reject },
        priority: PriorityOrder::ALL[usize::from(flags[1])],
        dead_letter_expired: flags[2],
        keep_messages: if flags[3] { 10 } else { 0 },
        ..QueueOptions::default()
    };
    let shop = Shop::with(r#""track_ms": 900, "concurrency": 7, "tenant_concurrency": 2"#, options);
    let mut run = Run {
        shop,
        leases: Vec::new(),
        other: None,
        has_tenants: flags[4],
        cancelled: BTreeSet::new(),
    };
    if flags[5] {
        run.shop.use_cache();
    }
    run.shop.has_standby = flags[6];
    for step in steps {
        run.act(*step);
        run.shop.end_entry();
        run.check();
    }
    let (queue, stage) = (run.shop.queue, &mut run.shop.stage);
    for _ in 0..300 {
        stage.advance(2_000);
        for group in run.other.into_iter().chain([GroupId::DEFAULT]) {
            let (lease, _) = stage.take_for_group(queue, group, 9);
            stage.ack(queue, lease, &[(0, 9)]);
        }
    }
    assert_eq!(stage.figure(queue, "messages"), 0);
    // A dead job is known for as long as its letter exists, and for 30 days after a move.
    if let Ok(dead_letters) = stage.store.open("q.dead") {
        while stage.figure(dead_letters, "messages") > 0 {
            let (lease, _) = stage.take_for_group(dead_letters, GroupId::DEFAULT, 9);
            stage.ack(dead_letters, lease, &[(0, 9)]);
            stage.advance(2_000);
        }
    }
    stage.advance(ringway_queue::limits::MOVED_LETTER_KEPT_MS);
    assert_eq!(NAMES.map(|id| run.shop.state(id)), [None; 8]);
}
