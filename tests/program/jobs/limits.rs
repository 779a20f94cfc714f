//! Limits count deliveries, so a pool must begin each job when it gets it.

use std::time::Instant;

use super::*;

#[test]
fn jobs_obey_a_new_rate_after_a_slow_job() {
    let server = serve();
    let jobs = tracked(&server, "");
    let pool = python(&server, GATED, "1");
    jobs.put(&["fast"; 500]).expect("put");
    wait("the pool has done fast jobs", || figure(&jobs, "messages") == 0);
    command(&server, "queue alter jobs --rate 100/s").well();
    jobs.put(&["fast"; 40]).expect("put");
    pool.wait_for_log("the queue has limits");
    jobs.put(&[&["fast"; 40][..], &["wait"], &["fast"; 30]].concat()).expect("put");
    wait("the slow job runs", || pool.lines("begun").len() == 581);
    std::thread::sleep(Duration::from_millis(300));
    wait("the jobs behind it have returned", || figure(&jobs, "leased") == 1);
    let since = Instant::now();
    pool.touch("go");
    wait("all have begun", || {
        let begun = pool.lines("begun").len() as u128 - 581;
        assert!(begun <= 7 + since.elapsed().as_millis() / 10, "{begun} exceed rate and burst");
        begun == 30
    });
}

#[test]
fn two_pools_use_all_of_the_concurrency_and_no_more() {
    let server = serve();
    let jobs = tracked(&server, "--concurrency 3 --tenant-concurrency 2");
    jobs.put(&["fast"; 200]).expect("put");
    let pools = [(); 2].map(|()| python(&server, GATED, "2"));
    let running = |expected: &[&str]| {
        wait("the allowed jobs run", || {
            let mut begun: Vec<_> = pools.iter().flat_map(|pool| pool.lines("begun")).collect();
            begun.retain(|line| line != "fast");
            begun.sort();
            begun == expected && figure(&jobs, "leased") == expected.len() as u64
        });
    };
    command(&server, "queue put jobs wait-a wait-a wait-a --tenant a").well();
    running(&["wait-a", "wait-a"]);
    command(&server, "queue put jobs wait-b wait-b wait-b --tenant b").well();
    running(&["wait-a", "wait-a", "wait-b"]);
    command(&server, "queue alter jobs --concurrency 4").well();
    running(&["wait-a", "wait-a", "wait-b", "wait-b"]);
    pools.iter().for_each(|pool| pool.touch("go"));
    wait("all are done", || figure(&jobs, "messages") == 0);
}

#[test]
fn no_job_is_delivered_for_a_worker_that_has_ended() {
    let server = serve();
    let jobs = tracked(&server, "--concurrency 9");
    let starts_once = r#"
while os.path.exists("begun") and not os.path.exists("go"):
    time.sleep(0.02)
"#;
    let arguments = ["-n1", "--fresh", "--python=tasks:handle"];
    let pool = Pool::start(&server, &[GATED, starts_once].concat(), &arguments);
    put(&jobs, "wait");
    put(&jobs, "next");
    wait("the first job runs", || !pool.lines("begun").is_empty());
    let before = figure(&jobs, "takes");
    jobs.cancel_job("wait").expect("cancelled");
    assert_eq!(ended(&jobs, "wait").state, JobState::Cancelled);
    assert!(before > 0 && figure(&jobs, "takes") == before);
    pool.touch("go");
    assert_eq!(ended(&jobs, "next").state, JobState::Done);
}

#[test]
fn a_duplicate_does_not_wait_for_room() {
    let server = serve();
    let jobs = tracked(&server, "--messages-max 1 --when-full hold");
    put(&jobs, "first");
    std::thread::scope(|scope| {
        let held = [server.client(), server.client()]
            .map(|it| scope.spawn(move || put(&it.queue("jobs"), "held")));
        wait("both are held", || figure(&jobs, "held_puts") == 2);
        assert!(put(&jobs, "first"));
        jobs.cancel_job("first").expect("cancelled");
        let [one, other] = held.map(|thread| thread.join().expect("it is answered"));
        assert_ne!(one, other);
    });
}
