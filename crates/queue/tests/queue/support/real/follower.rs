//! A second store that applies the changes recorded by the first one, and must have the same
//! contents.

use std::collections::BTreeMap;

use ringway_protocol::request::{Browse, GroupFlags, MessageState, Take};
use ringway_protocol::{GroupId, QueueId};
use ringway_queue::Now;
use ringway_queue::cache::COLD;
use ringway_queue::origin::Origin;
use ringway_queue::{Store, Taken};

/// Messages on a page of browsing.
const PAGE: u32 = 500;

/// The messages of a group by state and sequence. Blocked messages count as ready, since it is not
/// recorded in which order keys were examined.
type Messages = BTreeMap<(u8, u64), String>;

/// All queues, groups and messages that a journal has to restore.
pub fn contents(store: &Store, now: Now) -> BTreeMap<String, (String, Messages)> {
    contents_if_loaded(store, now).expect("all payloads are in memory")
}

/// Like [`contents`]. Returns `None` if a payload has to be loaded first.
pub fn contents_if_loaded(store: &Store, now: Now) -> Option<BTreeMap<String, (String, Messages)>> {
    let (mut queues, mut from) = (Vec::new(), Some(0));
    while let Some(slot) = from {
        from = store.list(slot, 100, "", &mut |entry| {
            queues.push((entry.queue, entry.name.to_owned()));
        });
    }
    let mut all = BTreeMap::new();
    for (queue, name) in queues {
        let description = store.describe(queue, 1).expect("the queue is there");
        all.insert(name.clone(), (format!("{queue:?} {description:?}"), Messages::new()));
        let mut groups = Vec::new();
        let visit = |group, flags, name: &str, _: &[u64]| {
            groups.push((group, format!("{flags:?} {name}")));
        };
        store.groups(queue, visit).expect("the queue is there");
        for (group, flags) in groups {
            let messages = messages(store, queue, group, now)?;
            all.insert(format!("{name} {group:?}"), (flags, messages));
        }
    }
    Some(all)
}

fn messages(store: &Store, queue: QueueId, group: GroupId, now: Now) -> Option<Messages> {
    let mut all = Messages::new();
    for state in MessageState::ALL {
        let mut cursor = 0;
        loop {
            let browse = Browse { queue, group, state, cursor, limit: PAGE, bytes_max: 0 };
            let next = store.browse(&browse, now, |message, record| {
                let place = match state {
                    MessageState::Blocked => MessageState::Ready as u8,
                    state => state as u8,
                };
                let (put_ms, due_ms) = (message.put_ms, message.due_ms);
                let history = format!("{} times, put {put_ms} due {due_ms}", message.deliveries);
                let text = format!(
                    "{history}: {} bytes {:x?}",
                    record.len(),
                    &record[..24.min(record.len())]
                );
                let before = all.insert((place, message.sequence), text);
                assert!(before.is_none(), "a message is shown only once");
            });
            cursor = Some(next).filter(|next| *next != Err(COLD))?.expect("the group is there");
            if cursor == 0 {
                break;
            }
        }
    }
    Some(all)
}

/// Panics with the first difference between the contents of two stores.
pub fn compare(leader: &Store, follower: &Store, now: Now) {
    let [led, followed] = [leader, follower].map(|store| contents(store, now));
    let names = |all: &BTreeMap<String, _>| all.keys().cloned().collect::<Vec<_>>();
    assert_eq!(
        names(&led),
        names(&followed),
        "queues and groups of the store, then of the follower"
    );
    for (name, (traits, messages)) in &led {
        let (followed_traits, followed_messages) = &followed[name];
        assert_eq!(traits, followed_traits, "{name}, then in the follower");
        let missing: Vec<_> =
            messages.iter().filter(|(at, text)| followed_messages.get(at) != Some(text)).collect();
        let extra: Vec<_> =
            followed_messages.iter().filter(|(at, text)| messages.get(at) != Some(text)).collect();
        assert!(
            missing.is_empty() && extra.is_empty(),
            "{name} has {missing:?}, and its follower {extra:?}"
        );
    }
    assert_eq!(leader.messages(), follower.messages(), "messages held, then by the follower");
}

/// Lets the follower take over. Each group of a queue must then get every ready message once.
pub fn take_over(follower: &mut Store, name: &str, now: Now) {
    let expected = contents(follower, now);
    follower.lead();
    let queue = follower.open(name).expect("the queue is there");
    let mut groups = Vec::new();
    let visit = |group, flags: GroupFlags, _: &str, _: &[u64]| groups.push((group, flags.paused));
    follower.groups(queue, visit).expect("the queue is there");
    follower.pause(queue, false, false).expect("the queue is there");
    for (group, _) in groups.into_iter().filter(|(_, is_paused)| !is_paused) {
        let (_, messages) = &expected[&format!("{name} {group:?}")];
        let waiting = messages.keys().filter(|(state, _)| *state == MessageState::Ready as u8);
        let waiting: Vec<u64> = waiting.map(|(_, sequence)| *sequence).collect();
        let take = Take {
            queue,
            messages_max: 50,
            bytes_max: 0,
            wait_ms: 0,
            lease_ms: 0,
            group,
            acknowledged: true,
        };
        let origin = Origin::of_server(1, 1);
        let (mut all, mut taken) = (Vec::new(), Taken::new());
        while follower.take_for(&take, origin, now, &mut taken).is_ok() && taken.count > 0 {
            let runs = taken.runs.iter().map(|run| run.run);
            all.extend(runs.flat_map(|run| (run.first_sequence..).take(run.count as usize)));
        }
        all.sort_unstable();
        assert_eq!(all, waiting, "messages taken from {name}, then its ready ones");
    }
}
