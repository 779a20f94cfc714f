//! A shard proposes more changes than its ring holds, and sleeps until commits make room.

#[allow(dead_code, reason = "the model has no full disks and no old readers")]
#[path = "../../src/replication.rs"]
mod replication;

use std::sync::Arc;
use std::task::{Wake, Waker};

use self::queue::stores::Stores;
use crate::machine::doorbell::Doorbell;
use crate::{Weakened, check};

pub mod queue {
    pub use ringway_shards::queue::{Late, journal, trials};

    pub mod stores {
        use ringway_shards::queue::journal::Journal;
        use ringway_shards::queue::partitions::Partitions;

        /// A journal, and a partition that always has a change.
        #[derive(Default)]
        pub struct Stores(Journal, Store);

        #[derive(Default)]
        pub struct Store;

        impl Store {
            pub fn has_changes(&self) -> bool {
                true
            }

            pub fn queue_ids(&self) -> Vec<u64> {
                Vec::new()
            }

            pub fn append_changes(&mut self, _: &mut Vec<u8>) -> usize {
                0
            }
        }

        impl Stores {
            pub fn journal(&self) -> &Journal {
                &self.0
            }

            pub fn partitions(&self) -> Partitions {
                Partitions::new(1, 1)
            }

            pub fn active_partitions_mut(&mut self) -> impl Iterator<Item = (usize, &mut Store)> {
                std::iter::once((0, &mut self.1))
            }
        }
    }
}

impl Wake for Doorbell {
    fn wake(self: Arc<Self>) {
        self.ring();
    }
}

fn replicate() {
    const CHANGES: u64 = 2;
    let [bell, node_bell]: [Arc<Doorbell>; 2] = Default::default();
    let (mut proposer, mut proposals) = replication::connect(node_bell.clone().into());
    proposer.wake_with(bell.clone());
    let node = loom::thread::spawn(move || {
        let mut committed = 0;
        while committed < CHANGES {
            node_bell.wait();
            while let Some(proposal) = proposals.take() {
                committed += 1;
                assert_eq!(proposal.position, committed);
                proposals.commit(committed);
            }
        }
        proposals
    });
    let mut stores = Stores::default();
    while stores.journal().committed() < CHANGES {
        if stores.journal().appended() < CHANGES {
            stores.journal().append();
        } else {
            bell.park_unless(|| proposer.has_work(&stores));
        }
        proposer.note_committed(&stores, |_| ());
        proposer.propose(0, &mut stores, || 0);
    }
    node.join().expect("the node does not panic");
}

fn depose_during_the_start() {
    let (proposer, proposals) = replication::connect(Waker::noop().clone());
    let bell = Arc::<Doorbell>::default();
    loom::thread::spawn(|| drop(proposals));
    proposer.wake_with(bell.clone());
    while !proposer.is_deposed() {
        bell.park_unless(|| proposer.has_work(&Stores::default()));
    }
}

#[test]
fn a_commit_wakes_the_shard_and_frees_a_slot() {
    check(replicate, 3, Weakened::Nothing);
}

#[test]
fn a_starting_shard_notices_that_it_is_deposed() {
    check(depose_during_the_start, 6, Weakened::Nothing);
}

#[test]
#[should_panic(expected = "deadlock")]
fn a_wake_up_is_lost_without_fences() {
    check(replicate, 3, Weakened::Fences);
}

#[test]
#[should_panic(expected = "the ring has a slot for each proposal")]
fn a_relaxed_commit_overtakes_the_free_slot() {
    check(replicate, 3, Weakened::Commits);
}
