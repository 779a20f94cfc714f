//! The client over gRPC has the same job control as the async one on the native protocol.

use ringway_client::Options;

use super::*;

async fn compare(address: String) -> Result<(), Error> {
    let native = ringway_client::tokio::Client::connect(&address, &Options::default()).await?;
    let grpc = ringway_client::grpc::Client::connect(&address, &Options::default()).await?;
    let jobs = native.queue("jobs");
    let limit = Controls {
        tenant_concurrency: Some(2),
        dead_letters: Some("jobs.dead".into()),
        key_batches: Some(true),
        ..Controls::default()
    };
    let all = Controls { track_ms: Some(3_600_000), ..limit.clone() };
    assert_eq!(grpc.configure("jobs", &limit).await?, all);
    assert_eq!(grpc.controls("jobs").await?, jobs.controls().await?);

    let message = NewMessage::new("x").id("a").tenant("shop");
    assert!(!grpc.put_job("jobs", &message).await?.existed);
    assert_eq!(grpc.put_job("jobs", &message).await?, jobs.put_job(&message).await?);
    assert_eq!(code(grpc.put_job("jobs", &message.id("@1")).await), Some(Code::InvalidOption));
    assert_eq!(grpc.job("jobs", "a").await?.tenant.as_deref(), Some("shop"));
    let late = grpc.wait_for_job("jobs", "a", Duration::ZERO).await;
    assert!(matches!(late, Err(Error::NoAnswer { .. })), "{late:?}");
    let taken = jobs.take(&TakeOptions::default()).await?;
    let failed = Failed { error: "no", retry: Retry::Never, ..Failed::default() };
    native.finish(&taken, taken.all(), &Outcome::Failed(failed)).await?;
    assert_eq!(grpc.job("jobs", "a").await?, jobs.wait_for_job("a", PATIENCE).await?);
    assert_eq!(grpc.retry_job("jobs", "a").await?.state, JobState::Waiting);
    let taken = jobs.take(&TakeOptions::default()).await?;
    assert_eq!(grpc.cancel_job("jobs", "a").await?.state, JobState::Cancelling);
    assert_eq!(grpc.watch_jobs("jobs").await?, jobs.watch_jobs().await?);
    native.finish(&taken, taken.all(), &Outcome::Done(b"\xff")).await?;
    assert_eq!(grpc.wait_for_job("jobs", "a", PATIENCE).await?, jobs.job("a").await?);
    assert_eq!(grpc.delete_job("jobs", "a").await?.result_base64.as_deref(), Some("/w=="));
    assert_eq!(code(grpc.job("jobs", "a").await), Some(Code::NoSuchJob));

    let yearly = ScheduleRule { payload_base64: Some("/w==".into()), ..rule("s", "@yearly") };
    assert_eq!(grpc.set_schedule("jobs", &yearly).await?.rule, yearly);
    assert!(grpc.pause_schedule("jobs", "s").await?.paused);
    let run = grpc.run_schedule("jobs", "s").await?.last.expect("it has run");
    assert_eq!(id_of(&*grpc.take("jobs", &TakeOptions::default()).await?), run.id);
    assert_eq!(vec![grpc.resume_schedule("jobs", "s").await?], jobs.schedules().await?);
    assert_eq!(grpc.all_schedules(None).await?, native.all_schedules(None).await?);
    grpc.remove_schedule("jobs", "s").await?;
    assert_eq!(grpc.schedules("jobs").await?, []);

    grpc.put("jobs", &["b", "c"].map(|id| NewMessage::new("x").id(id))).await?;
    let both = grpc.take("jobs", &TakeOptions { messages_max: 2, ..Default::default() }).await?;
    let own = grpc.extend_one(&both, 1, HOUR).await?;
    grpc.ack(&own, &[own.all()]).await?;
    assert_eq!((&*id_of(&own), jobs.job("c").await?.state), ("c", JobState::Done));
    Ok(())
}

#[test]
fn both_async_clients_see_the_same_jobs_and_schedules() {
    let server = serve();
    tracked(&server, "");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime");
    // As a task, so that all futures have to be `Send`.
    let compared = runtime.block_on(runtime.spawn(compare(server.address.clone())));
    compared.expect("no panic").expect("no refusal");
}
