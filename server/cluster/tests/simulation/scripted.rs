//! Cases that random faults seldom cause, or whose outcome they do not judge.

use std::sync::Arc;
use std::task::Waker;

use prost::Message as _;
use raft::eraftpb::{Entry, Message, MessageType};
use ringway_checker::chance::Rate;
use ringway_cluster::coordinator::Coordinator;
use ringway_cluster::jobs::Worker;
use ringway_cluster::node::NodeConfig;
use ringway_cluster::roster::Roster;
use ringway_cluster::wire::{Body, END, Envelope, Piece, Raft};
use ringway_gateway::cluster::Request;
use ringway_proto::{LeaveClusterRequest, MoveLeaderRequest};
use ringway_shards::storage::archive::Archive;
use ringway_shards::storage::folder::Folder;
use ringway_shards::storage::format::NEWEST_VERSION;
use ringway_shards::storage::inspect::Snapshot;
use ringway_shards::storage::replicated::MEMBERS;

use crate::faults::PASSING;
use crate::host::{Host, SIZES};
use crate::world::World;

#[test]
fn a_leader_with_a_bad_disk_hands_over_and_delays_no_put_afterwards() {
    let faults: [fn(&mut Host); 2] =
        [|host| host.stalled_until_ms = u64::MAX, |host| host.full_until_ms = u64::MAX];
    for (seed, fault) in (1..=6).zip(faults.into_iter().cycle()) {
        let mut world = World::new(seed, None);
        world.until("the cluster is whole", World::is_whole);
        let old = world.leader().expect("it is whole");
        fault(&mut world.hosts[old]);
        world.pass(5_000);
        assert!(world.leader().is_some_and(|new| new != old), "seed {seed}");
        let entries = world.shared.applied;
        world.pass(1_000);
        assert!(world.shared.applied > entries + 5, "seed {seed}");
    }
}

#[test]
fn hosts_that_give_up_consumed_payloads_survive_any_further_fault() {
    let (seeds, mut thinned) = (crate::seeds(12), 0);
    for seed in seeds.clone() {
        println!("to repeat this: SEED={seed}");
        let mut world = World::new(seed, None);
        world.shared.clients.backlog = 15;
        let count = |world: &World| world.shared.counts.get("thinned checkpoints").copied();
        for round in 0..4 {
            world.make_whole();
            world.pass(1_000);
            let (victim, until_ms) = (round % world.hosts.len(), world.shared.now_ms + 9_000);
            (world.hosts[victim].full_until_ms, world.shared.is_disk_tight) = (until_ms, true);
            let before = count(&world);
            while count(&world) == before && world.shared.now_ms < until_ms + 5_000 {
                world.pass(1);
            }
            world.cause_fault(false);
            world.pass(2_000);
        }
        world.make_whole();
        world.consume_all();
        thinned += count(&world).unwrap_or(0);
    }
    println!("{thinned} checkpoints were thinned");
    assert!(thinned > 0 || seeds.count() == 1);
}

/// Returns a cluster in which three hosts lead a partition each, and one of them that follows.
fn balanced(seed: u64) -> (World, usize) {
    let mut world = World::new(seed, None);
    world.until("the cluster is whole", World::is_whole);
    world.ask_any(Request::Balance);
    world.until("it is balanced", |world| world.serving().len() == 3);
    world.pass(1_000);
    let follower = world.serving().into_iter().find(|host| Some(*host) != world.leader());
    (world, follower.expect("two of them follow"))
}

#[test]
fn partitions_move_away_from_a_host_that_fails_and_return_later() {
    for (seed, fault) in crate::some_of((1..=10).zip(PASSING.into_iter().cycle())) {
        let (mut world, follower) = balanced(seed);
        let before = world.shared.layout();
        fault(&mut world, follower);
        world.pass(6_000);
        let next = (before.0, before.1 + 1);
        assert!(world.shared.layout() == next && !world.serving().contains(&follower), "{seed}");
        world.pass(15_000);
        assert_eq!(world.shared.layout(), next, "seed {seed}: it returns too early");
        world.until("it is balanced again", |world| world.serving().len() == 3);
    }
}

#[test]
fn a_layout_outlasts_lost_messages_and_ends_on_request() {
    for seed in crate::some_of(1..=4) {
        let (mut world, follower) = balanced(seed);
        let (before, entries) = (world.shared.layout(), world.shared.applied);
        world.loss = Rate(20_000);
        world.pass(20_000);
        assert!(world.shared.layout() == before && world.shared.applied > entries + 100);
        world.heal();
        let member = world.hosts[follower].address.clone();
        world.hosts[follower].ask(Request::Lead(MoveLeaderRequest { member }));
        world.pass(40_000);
        assert_eq!((world.leader(), world.serving()), (Some(follower), vec![follower]));
    }
}

#[test]
fn followers_that_do_not_reach_each_other_do_not_lead_together() {
    let (mut world, one) = balanced(1);
    let others = (0..world.hosts.len()).filter(|host| Some(*host) != world.leader());
    world.cut.extend(others.flat_map(|other| [(one, other), (other, one)]).collect::<Vec<_>>());
    world.pass(15_000);
    let layout = world.shared.layout();
    world.pass(70_000);
    assert_eq!(world.shared.layout(), layout, "the attempts do not end");
    assert!(!world.serving().contains(&one) || world.serving().len() == 2);
}

#[test]
fn a_host_stays_while_the_cluster_needs_it_after_a_failure() {
    for seed in crate::some_of(1..=6) {
        let mut world = World::new(seed, None);
        world.until("the cluster is whole", World::is_whole);
        // The leader does not know yet that these hosts are gone.
        (1..=world.hosts.len() / 2).for_each(|host| world.hosts[host].erase(&mut world.shared));
        let member = world.hosts.last().expect("a host").address.clone();
        world.hosts[0].ask(Request::Leave(LeaveClusterRequest { member }));
        world.pass(5_000);
        world.until("the cluster is whole again", World::is_whole);
    }
}

#[test]
fn a_recovery_keeps_entries_that_were_not_committed() {
    for seed in crate::some_of(1..=8) {
        let mut world = World::new(seed, None);
        world.until("the cluster is whole", World::is_whole);
        let last = world.leader().expect("it is whole");
        for other in (0..world.hosts.len()).filter(|host| *host != last) {
            world.hosts[other].crash(u64::MAX, &mut world.shared);
        }
        world.pass(5_000);
        assert_eq!(world.leader(), None);
        world.hosts[last].ask(Request::Recover(crate::splits::RECOVER));
        world.until("the last host leads", |world| world.leader() == Some(last));
        world.consume_all();
    }
}

#[test]
fn a_checkpoint_ends_later_entries_of_an_earlier_leader() {
    let path = tempfile::tempdir().expect("a temporary folder");
    let folder = Arc::new(Folder::open(path.path(), 1, 0, [7, 7]).expect("it is empty"));
    let archive = Archive::open(folder, SIZES).expect("it is empty");
    let mut worker = Worker::new(archive.clone());
    let (address, clients) = Default::default();
    let config = NodeConfig {
        group: 0,
        archive: archive.clone(),
        address,
        clients,
        hosts: Vec::new(),
        zone: String::new(),
        shards: 1,
        piece_bytes: 1,
        format: NEWEST_VERSION.into(),
        run: 1,
    };
    let mut node = Coordinator::open(config).expect("it is empty");
    // Returns the index of the checkpoint, and the number of entries after it.
    let mut receive = |from, body| {
        let format = NEWEST_VERSION.into();
        node.receive(Envelope { cluster: 1, from, to: 7, body, format, ..Envelope::default() });
        while let Some(jobs) = Some(node.advance(Waker::noop()).0.jobs).filter(|it| !it.is_empty())
        {
            let done = jobs.into_iter().filter_map(|job| worker.run(job).expect("the disk works"));
            done.for_each(|done| node.done(done));
        }
        let files = Snapshot::open(path.path()).expect("it is readable");
        let replica = files.replica().expect("it is intact");
        (archive.checkpoint().last(0), replica.entries.len())
    };
    let append = |term, count| {
        let (msg_type, entries) =
            (MessageType::MsgAppend, vec![Entry { term, ..Entry::default() }; count].into());
        Raft::of(Message { msg_type, term, index: 1, log_term: 1, entries, ..Message::default() })
            .map(Body::Raft)
    };
    let checkpoint = |term: u32, index| {
        let parts = vec![Roster { cluster: 1, ..Roster::default() }.encode_to_vec().into()];
        let (leader_term, partitions) = (term.into(), vec![MEMBERS.into()]);
        Some(Body::Piece(Piece {
            leader_term,
            index,
            term,
            offset: 0,
            next: END,
            partitions,
            parts,
            ..Piece::default()
        }))
    };
    receive(1, append(1, 0));
    receive(1, checkpoint(1, 1));
    assert_eq!(receive(1, append(1, 8)), (1, 8));
    receive(2, append(2, 0));
    assert_eq!(receive(2, checkpoint(2, 5)), (1, 3));
    receive(2, append(2, 0));
    assert_eq!(receive(2, checkpoint(2, 5)), (5, 0));
}
