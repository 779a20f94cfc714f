//! Tests of parking: which events wake a shard, and that it misses none.

use super::*;
use std::io::Write;

const SECOND_NS: u64 = 1_000_000_000;

/// Waits for the doorbell and reads its eventfd. Returns true if it rang in time.
fn rung(stage: &Stage, within: Duration) -> bool {
    let fd = stage.world.doorbells[0].as_fd().as_raw_fd();
    let mut poll = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
    let mut count = 0u64;
    // SAFETY: one pollfd and eight bytes, valid for the calls.
    unsafe {
        libc::poll(&raw mut poll, 1, within.as_millis() as i32) == 1
            && libc::read(fd, (&raw mut count).cast(), 8) == 8
    }
}

fn in_ns(stage: &mut Stage, delay_ns: u64) -> Option<u64> {
    Some(stage.world.now_ns() + delay_ns)
}

#[test]
fn the_alarm_rings_on_time_and_is_not_the_shards_business_on_io_uring() {
    let mut stage = Stage::new(&LinuxConfig::default());
    for delay_ns in [0, 1_000_000, 30_000_000] {
        let started = Instant::now();
        let deadline = in_ns(&mut stage, delay_ns);
        if stage.world.prepare_to_park(deadline) {
            assert!(rung(&stage, PATIENCE), "slept through {delay_ns} ns");
            assert!(started.elapsed().as_nanos() as u64 >= delay_ns, "rang too early");
        }
        stage.world.unpark();
        assert_eq!(stage.turn(), []);
        assert!(!stage.world.pending() && stage.world.under_way() == 0);
    }
}

#[test]
fn an_earlier_deadline_moves_the_alarm_and_a_later_one_does_not_on_io_uring() {
    let mut stage = Stage::new(&LinuxConfig::default());
    let late = in_ns(&mut stage, 3600 * SECOND_NS);
    assert!(stage.world.prepare_to_park(late));
    stage.world.unpark();
    let started = Instant::now();
    let early = in_ns(&mut stage, 40_000_000);
    assert!(stage.world.prepare_to_park(early), "moving an alarm is no reason to stay awake");
    stage.world.unpark();
    let entered = stage.world.counters().enters;
    assert!(stage.world.prepare_to_park(late), "the earlier alarm stays");
    assert!(stage.world.counters().enters - entered <= 1, "nothing was to be handed over");
    assert!(rung(&stage, PATIENCE));
    assert!(started.elapsed() >= Duration::from_millis(40));
    stage.world.unpark();
    assert_eq!(stage.turn(), []);
    assert_eq!(stage.world.under_way(), 0, "there was only one alarm");
}

#[test]
fn completions_ring_only_for_a_parked_shard_on_io_uring() {
    for mode in MODES {
        let mut stage = Stage::new(&small_config(mode));
        let (mut client, socket) = stage.connect();
        stage.world.receive(&socket, receive_token(0), BufferSize::Small);
        stage.turn();
        client.write_all(b"a").expect("open");
        let first = stage.wait_for(receive_token(0));
        assert!(!rung(&stage, Duration::from_millis(20)), "{mode:?}: rung while awake");

        if !first.more {
            stage.world.receive(&socket, receive_token(0), BufferSize::Small);
        }
        assert!(stage.world.prepare_to_park(None), "{mode:?}");
        client.write_all(b"b").expect("open");
        assert!(rung(&stage, PATIENCE), "{mode:?}: slept through a message");
        stage.world.unpark();
        assert!(stage.world.pending(), "{mode:?}");
        assert_eq!(stage.wait_for(receive_token(0)).result, 1);
    }
}

#[test]
fn what_is_there_already_keeps_a_shard_awake() {
    let mut stage = Stage::new(&small_config(ReceiveMode::Multishot));
    let (mut client, socket) = stage.connect();
    stage.world.receive(&socket, receive_token(0), BufferSize::Small);
    client.write_all(b"a").expect("open");
    assert!(!stage.world.prepare_to_sleep(None));
    assert!(!stage.world.prepare_to_park(None));
    assert_eq!(stage.wait_for(receive_token(0)).result, 1);
}

#[test]
fn nothing_is_slept_through() {
    race(3_000, LinuxWorld::prepare_to_sleep, Stage::is_woken);
}

/// Sleeps like a shard that has other tasks on its executor. Each wake-up may take the kernel 16
/// ms.
#[test]
fn nothing_is_slept_through_beside_other_tasks_on_io_uring() {
    race(200, LinuxWorld::prepare_to_park, |stage| rung(stage, PATIENCE));
}

/// Tests for lost wake-ups. A client answers each byte with another one, after a delay that varies
/// around the time that it takes to fall asleep. A lost wake-up ends in the timeout.
fn race(
    rounds: usize,
    prepare: fn(&mut LinuxWorld, Option<u64>) -> bool,
    sleep: impl Fn(&mut Stage) -> bool,
) {
    let mut stage = Stage::new(&LinuxConfig::default());
    let (mut client, socket) = stage.connect();
    stage.world.receive(&socket, receive_token(0), BufferSize::Small);
    stage.turn();
    let (go, gone) = std::sync::mpsc::channel::<usize>();
    let writing = std::thread::spawn(move || {
        for round in gone {
            let until = Instant::now() + Duration::from_nanos((round % 100) as u64 * 300);
            while Instant::now() < until {
                std::hint::spin_loop();
            }
            client.write_all(b"x").expect("open");
        }
    });
    let (mut slept, mut round, began) = (0, 0, Instant::now());
    // On a busy host the byte has often arrived before the shard could sleep, so more rounds are
    // needed.
    while round < rounds || slept <= rounds / 10 && began.elapsed() < PATIENCE {
        round += 1;
        go.send(round).expect("the client waits");
        let mut received = 0;
        while received == 0 {
            if prepare(&mut stage.world, None) {
                slept += 1;
                assert!(sleep(&mut stage), "a byte was slept through in round {round}");
            }
            stage.world.unpark();
            for completion in stage.turn() {
                received += completion.result;
                assert!(completion.more);
                stage.world.give_back(completion.buffer.expect("a byte has arrived"));
            }
        }
    }
    drop(go);
    writing.join().expect("it has written");
    assert!(slept > rounds / 10, "it slept {slept} times: the race was not tried");
}

#[test]
fn shards_wake_each_other() {
    let doorbells: Vec<_> =
        (0..2).map(|_| Arc::new(Doorbell::new().expect("a descriptor is left"))).collect();
    let config = LinuxConfig::default();
    let mut first = LinuxWorld::new(&config, 0, doorbells.clone(), Vec::new()).expect("a ring");
    first.ring_doorbell(1);
    doorbells[1].prepare_to_park();
    first.ring_doorbell(1);
    assert_eq!(doorbells[1].wait(), 1, "rung once, while it was parked");
}

#[test]
fn each_ring_ends_one_sleep_with_one_system_call_on_io_uring() {
    let mut stage = Stage::new(&LinuxConfig::default());
    let doorbell = stage.world.doorbells[0].clone();
    for round in 0..100 {
        let (entered, began) = (stage.world.counters().enters, Instant::now());
        assert!(stage.world.prepare_to_sleep(None));
        doorbell.ring();
        stage.world.sleep();
        assert!(began.elapsed() < Duration::from_millis(900), "slept through ring {round}");
        assert_eq!(stage.world.counters().enters - entered, 1);
        assert!(!rung(&stage, Duration::ZERO), "the next sleep would end at once");
    }
}

#[test]
fn a_sleep_ends_at_the_earliest_deadline_and_not_before() {
    let mut stage = Stage::new(&LinuxConfig::default());
    for delay_ns in [0, 1_000_000, 30_000_000] {
        let late = in_ns(&mut stage, 3600 * SECOND_NS);
        assert!(stage.world.prepare_to_sleep(late));
        let deadline = in_ns(&mut stage, delay_ns);
        assert!(!stage.world.prepare_to_sleep(deadline) || stage.is_woken(), "{delay_ns} ns");
        assert!(Some(stage.world.now_ns()) >= deadline, "it rang before {delay_ns} ns");
        assert_eq!(stage.settle(), [], "the alarm is not the business of the shard");
    }
}

#[test]
fn a_ring_just_before_the_last_check_ends_the_sleep() {
    let mut stage = Stage::new(&LinuxConfig::default());
    for round in 0..100 {
        stage.world.doorbells[0].ring();
        if round % 2 == 0 {
            std::thread::sleep(Duration::from_micros(10));
            stage.world.pending();
        }
        assert!(!stage.world.prepare_to_sleep(None) || stage.is_woken(), "round {round}");
    }
}
