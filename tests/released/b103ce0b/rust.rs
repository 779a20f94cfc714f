//! A program with the job control of the Rust client of commit b103ce0b.

use std::time::Duration;

use ringway_client::{Controls, Error, JobState, NewMessage, ScheduleRule, TakeOptions, Watched};

use crate::command::Server;

#[test]
fn programs_with_jobs_and_schedules_go_on_working() -> Result<(), Error> {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let (id, api) = (client.declare("api", None)?, client.queue("api"));
    api.configure(&Controls {
        rate: None,
        concurrency: Some(20),
        tenant_rate: None,
        tenant_concurrency: Some(2),
        track_ms: Some(86_400_000),
        dead_letters: None,
        key_batches: None,
    })?;

    let order = NewMessage::new("books").id("order-7").tenant("shop-3");
    assert!(!api.put_job(&order)?.existed && api.put_job(&order)?.existed);
    let taken = client.take(id, &TakeOptions::default())?;
    let message = taken.message(0).expect("the job");
    assert_eq!(api.cancel_job("order-7")?.state, JobState::Cancelling);
    assert_eq!(api.watch_jobs()?, Watched { cancelling: vec![0], limited: true });
    client.ack(&taken, &[message.range()])?;
    assert_eq!(api.wait_for_job("order-7", Duration::from_secs(60))?.state, JobState::Done);
    api.delete_job("order-7")?;

    api.set_schedule(&ScheduleRule {
        name: "leap".into(),
        cron: "0 3 29 2 *".into(),
        zone: Some("Europe/Berlin".into()),
        payload: Some("report".into()),
        payload_base64: None,
        tenant: None,
        overlap: false,
        skip_missed: true,
    })?;
    let run = api.run_schedule("leap")?.last.expect("it has run");
    assert_eq!(api.job(&run.id)?.state, JobState::Waiting);
    assert!(api.pause_schedule("leap")?.paused && !api.resume_schedule("leap")?.paused);
    assert_eq!(client.all_schedules(None)?.len(), 1);
    api.remove_schedule("leap")?;
    assert!(api.schedules()?.is_empty());
    Ok(())
}
