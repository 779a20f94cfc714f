//! Random producers keep a queue busy. A run that ends by emptying its queue cannot show that a
//! message would have waited for ever, so this one judges each delivery by the manual's order.

use std::collections::VecDeque;

use proptest::prelude::*;
use ringway_protocol::request::Take;
use ringway_protocol::{Attribute, GroupId, PriorityOrder, QueueOptions};
use ringway_queue::Taken;

use super::{Shop, tenant};
use crate::leases::stage::take_of;
use crate::support::records_in;

const TAKES: usize = 400;
/// Takes within which the oldest message of a priority is delivered, unless it is outranked.
const PATIENCE: usize = 200;
/// From this take on, all producers have begun, and no message is returned.
const STEADY: usize = 40;
const NAMES: [&str; 3] = ["a", "b", "c"];

/// From the take `begins` on, it replaces each of its messages that is done.
#[derive(Debug)]
struct Producer {
    priority: u8,
    key: Option<usize>,
    tenant: Option<usize>,
    bytes: usize,
    backlog: usize,
    begins: usize,
}

#[derive(Debug)]
struct Case {
    producers: Vec<Producer>,
    order: PriorityOrder,
    key_batches: bool,
    has_ttl: bool,
    take_messages: u32,
    take_bytes: u32,
    /// The takes that are returned, and the one before which the store restarts.
    returned: Vec<usize>,
    restart: usize,
}

fn one_of<T: Clone + std::fmt::Debug>(values: &'static [T]) -> impl Strategy<Value = T> {
    prop::sample::select(values)
}

prop_compose! {
    fn producer([priorities, keys, tenants]: [bool; 3])(
        priority in one_of(&[0, 2, 7]),
        key in prop::option::of(0..NAMES.len()),
        tenant in prop::option::of(0..NAMES.len()),
        bytes in one_of(&[1, 100, 2_000]),
        backlog in one_of(&[1, 5, 40]),
        begins in 0..STEADY / 2,
    ) -> Producer {
        let (key, tenant) = (key.filter(|_| keys), tenant.filter(|_| tenants));
        let priority = if priorities { priority } else { 0 };
        Producer { priority, key, tenant, bytes, backlog, begins }
    }
}

prop_compose! {
    fn case()(features in any::<[bool; 3]>())(
        producers in prop::collection::vec(producer(features), 2..6),
        order in one_of(&PriorityOrder::ALL),
        (key_batches, has_ttl) in any::<(bool, bool)>(),
        take_messages in one_of(&[1, 3, 20]),
        take_bytes in one_of(&[0, 1_000]),
        returned in prop::collection::vec(0..STEADY, 0..4),
        restart in 0..2 * TAKES,
    ) -> Case {
        Case {
            producers, order, key_batches, has_ttl, take_messages, take_bytes, returned, restart,
        }
    }
}

proptest! {
    #[test]
    fn each_message_gets_its_turn_in_a_queue_that_is_never_empty(case in case()) {
        play(&case);
    }
}

fn play(case: &Case) {
    let ttl_ms = if case.has_ttl { 3_600_000 } else { 0 };
    let options = QueueOptions { priority: case.order, ttl_ms, ..QueueOptions::default() };
    let mut shop = Shop::with(&format!(r#""key_batches": {}"#, case.key_batches), options);
    // For each priority: the producers of its messages, and how long the first one has been due.
    let mut waiting: [(VecDeque<usize>, usize); 8] = Default::default();
    let mut counts = [0; 8];
    for round in 0..TAKES {
        if round == case.restart {
            shop.restart(round % 2 == 0);
        }
        for (number, producer) in
            case.producers.iter().enumerate().filter(|it| it.1.begins <= round)
        {
            producer.refill(number, &mut shop, &mut waiting[usize::from(producer.priority)].0);
        }
        let Some(highest) = waiting.iter().rposition(|it| !it.0.is_empty()) else { continue };
        let lowest_due = if case.order == PriorityOrder::Strict { highest } else { 0 };
        let priority_of = |number: usize| usize::from(case.producers[number].priority);

        let is_done = !case.returned.contains(&round);
        let delivered = consume(case, &mut shop, is_done);
        let first = delivered.first().expect("messages wait, and none is leased");
        assert!(priority_of(*first) >= lowest_due, "take {round} has passed an urgent message");
        for number in delivered.into_iter().filter(|_| is_done) {
            let (messages, age) = &mut waiting[priority_of(number)];
            let at = messages.iter().position(|it| *it == number).expect("it was put");
            messages.remove(at);
            counts[priority_of(number)] += usize::from(round >= STEADY);
            *age = if at == 0 { 0 } else { *age };
        }
        for (messages, age) in waiting[lowest_due..].iter_mut().filter(|it| !it.0.is_empty()) {
            *age += 1;
            assert!(*age < PATIENCE, "producer {} starves", messages[0]);
        }
    }
    if case.order == PriorityOrder::Weighted {
        // These priorities have had a message ready at each of their turns.
        let is_ready =
            |it: &&Producer| it.key.is_none() && it.backlog >= case.take_messages as usize;
        let priorities = case.producers.iter().filter(is_ready).map(|it| usize::from(it.priority));
        let turns = priorities.map(|it| counts[it] / (it + 1));
        assert!(turns.clone().max() <= turns.min().map(|it| it + 3), "shares of {counts:?}");
    }
}

impl Producer {
    fn refill(&self, number: usize, shop: &mut Shop, waiting: &mut VecDeque<usize>) {
        let missing = self.backlog - waiting.iter().filter(|it| **it == number).count();
        let mut attributes = Vec::new();
        attributes.extend((self.priority > 0).then_some(Attribute::Priority(self.priority)));
        attributes.extend(self.key.map(|it| Attribute::Key(NAMES[it].as_bytes())));
        attributes.extend(self.tenant.map(|it| tenant(NAMES[it])));
        if missing > 0 {
            shop.put(&number.to_string().repeat(self.bytes), &attributes, missing as u32).unwrap();
            waiting.extend(std::iter::repeat_n(number, missing));
        }
    }
}

/// Takes messages, acknowledges or returns them, and names their producers.
fn consume(case: &Case, Shop { stage, queue, .. }: &mut Shop, is_done: bool) -> Vec<usize> {
    let take = take_of(*queue, GroupId::DEFAULT, case.take_messages);
    let mut taken = Taken::new();
    stage.store.take(&Take { bytes_max: case.take_bytes, ..take }, stage.now, &mut taken).unwrap();
    let all = [(0, taken.count.max(1))];
    let settled = match is_done {
        true => stage.ack(*queue, taken.lease, &all).settled,
        false => stage.nack_with(*queue, taken.lease, &all, 0),
    };
    assert_eq!(settled, taken.count);
    let records = taken.runs.iter().flat_map(|run| records_in(&run.slice));
    records.map(|(record, _)| usize::from(record.payload[0] - b'0')).collect()
}
