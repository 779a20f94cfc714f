//! The last hour of the queues, with simulated time.

use ringway_protocol::request::Put;
use ringway_protocol::{QueueId, QueueOptions, Records, record};
use ringway_queue::Now;
use ringway_queue::history::{History, SERIES_MAX};
use ringway_queue::partitions::Partitions;
use ringway_queue::stores::Stores;
use ringway_queue::{StoreConfig, Stored};
use ringway_requests::words::MINUTE_MS;

struct Stage {
    stores: Stores,
    history: History,
    now: Now,
}

impl Stage {
    fn new() -> Self {
        let config = StoreConfig::for_checkpoints(QueueOptions::default(), 1);
        let stores = Stores::new(Partitions::new(1, 1), 0, config);
        Self { stores, history: History::new(), now: Now::default() }
    }

    /// Sleeps for some minutes, and returns the number of turns of the sweep.
    fn sleep(&mut self, minutes: u64) -> usize {
        self.now.ns += minutes * MINUTE_MS * 1_000_000;
        self.now.wall_ms += minutes * MINUTE_MS;
        self.stores.tell_time(self.now);
        (1..99).find(|_| !self.history.advance(&self.stores, self.now)).expect("it ends")
    }

    fn put(&mut self, name: &str, count: u32) -> QueueId {
        let (store, mut bytes) = (self.stores.first(), Vec::new());
        let (queue, _) = store.declare(name, None).expect("declared");
        (0..count).for_each(|_| record::write(&mut bytes, &[], b"x"));
        let put = Put::new(queue, Records::parse(&bytes, count).expect("records"));
        store.put_at_once(&put, self.now, &mut Stored::new()).expect("put");
        queue
    }

    /// Returns the start in minutes, the waiting messages and the puts of each minute.
    fn of(&self, queue: QueueId) -> Vec<[u64; 3]> {
        let minutes = self.history.of(&self.stores, queue, self.now).expect("a queue").minutes;
        minutes.iter().map(|it| [it.start_ms / MINUTE_MS, it.waiting, it.put]).collect()
    }
}

#[test]
fn puts_count_in_their_minute_however_long_the_shard_sleeps() {
    let mut stage = Stage::new();
    let restored = stage.put("restored", 9);
    stage.sleep(0);
    stage.sleep(1);
    let jobs = stage.put("jobs", 5);
    assert_eq!(stage.of(jobs), [[0, 0, 0], [1, 5, 5]]);
    assert_eq!(stage.of(restored), [[0, 9, 0], [1, 9, 0]]);
    stage.sleep(2);
    stage.put("jobs", 2);
    assert_eq!(stage.of(jobs), [[0, 0, 0], [1, 5, 5], [2, 5, 0], [3, 7, 2]]);
    stage.sleep(59);
    assert_eq!(stage.of(jobs)[..2], [[3, 7, 2], [4, 7, 0]]);
    stage.sleep(1_000);
    assert_eq!(stage.of(jobs), Vec::from_iter((1_003..1_063).map(|at| [at, 7, 0])));
}

#[test]
fn a_full_table_gets_room_from_deleted_and_quiet_queues() {
    let mut stage = Stage::new();
    stage.sleep(0);
    let early = Vec::from_iter((0..SERIES_MAX).map(|at| stage.put(&at.to_string(), 1)));
    let [late, later] = ["late", "later"].map(|name| stage.put(name, 1));
    assert!(stage.sleep(1) > 4, "a turn reads only some queues");
    assert!(stage.of(late).is_empty());
    let work = |stage: &mut Stage| {
        for _ in 0..3 {
            stage.put("late", 2);
            stage.put("later", 2);
            stage.sleep(1);
        }
    };
    stage.stores.first().delete(early[0]).expect("deleted");
    work(&mut stage);
    assert_eq!((stage.of(late), stage.of(later)), (vec![[3, 7, 2], [4, 7, 0]], vec![]));
    stage.sleep(60);
    work(&mut stage);
    assert_eq!(stage.of(later), [[66, 13, 2], [67, 13, 0]]);
    assert!(stage.of(early[1]).is_empty());
}
