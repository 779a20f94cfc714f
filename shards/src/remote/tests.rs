//! Tests the way from the rings of one host to those of another, without sockets and shards.

use proptest::prelude::*;
use ringway_protocol::Request;

use super::*;
use crate::origin::Interface;
use crate::queue::journal::Journal;
use crate::queue::{Consumer, Quota, Quotas};
use crate::users::User;

/// The shards of each host, and the numbers of their first ones.
const COUNTS: [usize; 3] = [2, 3, 2];
const FIRSTS: [usize; 3] = [0, 2, 5];

struct Host {
    places: Vec<Place<LinuxSocket>>,
    remotes: Vec<Remote>,
    users: Arc<Table>,
}

impl Host {
    fn new(here: usize, names: &[&str]) -> Self {
        let user = |name: &&str| User { name: name.to_string(), ..User::default() };
        let quota =
            |prefix: &&str| Quota { prefix: prefix.to_string(), messages_max: 9, bytes_max: 0 };
        let quotas = Quotas::new(&names.iter().map(quota).collect::<Vec<_>>(), 16).expect("valid");
        let users: Vec<_> = names.iter().map(user).collect();
        let registry = Registry::new(Some(&users), quotas).expect("valid");
        let hosts = Hosts {
            shards: COUNTS.to_vec(),
            here,
            wakers: vec![Waker::noop().clone(); COUNTS.len()],
        };
        let doorbell = |_| Arc::new(Doorbell::new().expect("an eventfd"));
        let doorbells: Vec<_> = (0..COUNTS[here]).map(doorbell).collect();
        let users = registry.table();
        let (places, remotes) = connect(
            &hosts,
            Partitions::across(16, &COUNTS),
            &doorbells,
            &Arc::new(registry.into()),
        );
        Self { places, remotes, users }
    }

    fn remote(&mut self, host: usize) -> &mut Remote {
        self.remotes.iter_mut().find(|remote| remote.host == host).expect("another host")
    }

    fn bytes_for(&mut self, host: usize, reports: bool) -> Vec<u8> {
        for place in &mut self.places {
            place.handoffs.flush(&Journal::default(), &ShardStats::default(), |_| {});
        }
        let mut bytes = Vec::new();
        self.remote(host).outlet.take(&mut bytes, reports);
        bytes
    }

    fn receive(&mut self, host: usize, mut bytes: &[u8]) -> Result<(), Rejection> {
        let inlet = &mut self.remote(host).inlet;
        while let Some((header, rest)) = bytes.split_first_chunk() {
            let (mut body, length) = inlet.buffer_for(*header)?;
            let Some((own, rest)) = rest.split_at_checked(length) else { break };
            body.extend_from_slice(own);
            inlet.accept(*header, body)?;
            assert!(inlet.pass_on());
            bytes = rest;
        }
        Ok(())
    }

    fn ping(&mut self, shard: usize, user: UserId) {
        let asker = (1, Identity { user, interface: Interface::Native });
        let batch = self.places[0].handoffs.ask_for(shard, asker, &ShardStats::default());
        Request::Ping.encode(0, 0, batch);
    }
}

fn signals() -> [Handoff<LinuxSocket>; 9] {
    let late = Late { consumer: Consumer(9), queue: "jobs".into(), messages: 10 };
    [
        Handoff::Gone(1),
        Handoff::Spared(1),
        Handoff::Forgotten { peer: 2, requests: 3, had_effect: true },
        Handoff::Behind(4, true),
        Handoff::Undelivered(QueueId(5), LeaseId(6)),
        Handoff::Unnamed(BlobId(7)),
        Handoff::Late(Box::new(late)),
        Handoff::Settled(LeaseId(11), 12),
        Handoff::Cancelled(13, [14, 15].into()),
    ]
}

#[test]
fn each_shard_reaches_each_one_of_other_hosts() {
    let mut hosts = [0, 1, 2].map(|here| Host::new(here, &[]));
    for (one, other) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        for (from, to) in
            (0..COUNTS[one] * COUNTS[other]).map(|it| (it / COUNTS[other], it % COUNTS[other]))
        {
            let sender = &mut hosts[one].places[from].handoffs;
            signals().into_iter().for_each(|signal| sender.signal(FIRSTS[other] + to, signal));
            let bytes = hosts[one].bytes_for(other, false);
            hosts[other].receive(one, &bytes).expect("valid");
            let receiver = &mut hosts[other].places[to].handoffs;
            let arrived: Vec<_> =
                std::iter::from_fn(|| receiver.next_arrival(FIRSTS[one] + from)).collect();
            assert_eq!(format!("{arrived:?}"), format!("{:?}", signals()));
        }
    }
}

#[test]
fn users_are_known_by_their_names() {
    let (mut one, mut other) = (Host::new(0, &["a", "b", "c"]), Host::new(1, &["b", "a"]));
    let [a, b, c] = ["a", "b", "c"].map(|name| one.users.by_name()[name]);
    [a, a, UserId::CLIENT, b, c].into_iter().for_each(|user| one.ping(2, user));
    other.receive(0, &one.bytes_for(1, false)).expect("valid");
    let Some(Handoff::Requests(batch)) = other.places[0].handoffs.next_arrival(0) else { panic!() };
    let entries = std::iter::successors(first_entry(&batch), |(_, rest)| first_entry(rest));
    let users: Vec<_> = entries.map(|(entry, _)| entry.identity.user).collect();
    assert_eq!(users, [b, b, UserId::CLIENT, a, UserId::STRANGER]);
}

#[test]
fn figures_follow_with_reports_and_renames_at_once() {
    let (mut one, mut other) = (Host::new(0, &["a", "b"]), Host::new(1, &["b"]));
    let (stats, copy) = (one.places[0].stats.clone(), other.places[0].stats.clone());
    let users = [one.users.clone(), other.users.clone()];
    let [held, copied] = users.each_ref().map(|it| it.quotas.as_ref().expect("quotas"));
    (1..).zip(held.of_partition(0)).for_each(|(count, (_, [messages, _]))| messages.set(count));
    let (quota, [messages, _]) = copied.of_partition(0).next().expect("one quota");
    other.remote(0).inlet.assume(&[QuotaUse { quota, messages: 7, ..QuotaUse::default() }]);
    other.receive(0, &one.bytes_for(1, true)).expect("valid");
    assert_eq!(messages.get(), 7, "shards report their usage only after their first turn");
    stats.iter().for_each(|it| it.turns.add(1));
    stats[1].syncs.add(5);
    other.receive(0, &one.bytes_for(1, true)).expect("valid");
    assert_eq!(copy[1].syncs.sum_ns(), 5);
    assert_eq!(copied.of_partition(0).map(|(_, [it, _])| it.get()).collect::<Vec<_>>(), [2]);
    stats[1].puts.add(1);
    assert!(one.bytes_for(1, false).is_empty());
    stats[0].renames.add(1);
    other.receive(0, &one.bytes_for(1, false)).expect("valid");
    assert_eq!(copy[0].renames.get(), 1);
}

#[test]
fn a_full_ring_delays_the_next_message_and_a_long_one_is_refused() {
    let (mut one, mut other) = (Host::new(0, &[]), Host::new(1, &[]));
    one.bytes_for(1, false);
    one.places[0].handoffs.signal(2, Handoff::Gone(1));
    let bytes = one.bytes_for(1, false);
    (0..REMOTE_SLOTS).for_each(|_| other.receive(0, &bytes).expect("valid"));
    let (header, body) = bytes.split_first_chunk().expect("a message");
    other.remote(0).inlet.accept(*header, body.to_vec()).expect("valid");
    assert!(!other.remote(0).inlet.pass_on());
    assert!(other.places[0].handoffs.next_arrival(0).is_some() && other.remote(0).inlet.pass_on());
    let arrived = std::iter::from_fn(|| other.places[0].handoffs.next_arrival(0));
    assert_eq!(arrived.count(), REMOTE_SLOTS);
    assert!(other.remote(0).inlet.buffer_for([1, 0, 0, 64, REQUESTS, 0, 2, 0]).is_err());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]
    #[test]
    fn changed_bytes_give_whole_entries_or_an_error(changes: [(usize, u8); 2]) {
        let (mut one, mut other) = (Host::new(0, &["a"]), Host::new(1, &["a"]));
        one.ping(2, one.users.by_name()["a"]);
        signals().into_iter().for_each(|signal| one.places[0].handoffs.signal(2, signal));
        one.places[0].stats[0].puts.add(1);
        let mut bytes = one.bytes_for(1, true);
        let length = bytes.len();
        changes.into_iter().for_each(|(at, byte)| bytes[at % length] = byte);
        let _ = other.receive(0, &bytes);
        if let Some(Handoff::Requests(batch)) = other.places[0].handoffs.next_arrival(0) {
            let entries = std::iter::successors(first_entry(&batch), |(_, rest)| first_entry(rest));
            prop_assert!(entries.last().is_none_or(|(_, rest)| rest.is_empty()));
        }
        prop_assert!(other.places[0].stats[2..].iter().all(|it| it.all().all(|it| it.get() == 0)));
    }
}
