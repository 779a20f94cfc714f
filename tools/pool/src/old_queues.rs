//! Earlier versions moved jobs with a session to the queues `NAME.session-[GROUP-]N`. A pool gets
//! the jobs that are left there.

use std::collections::HashSet;
use std::time::Duration;

use ringway_client::pool::{MAIN, Source};
use tokio::time::sleep;

use super::job::Job;

/// How many queues for sessions an earlier version has, and how often they are looked for.
const OLD_QUEUES: u32 = 32;
const OLD_QUEUES_EVERY: Duration = Duration::from_secs(10);

/// Starts a source for each such queue that has jobs. `main` returns the source of the pool.
pub async fn empty(main: impl Fn() -> Source<Job>) {
    let Source { client, queue, group, .. } = main();
    let group = group.filter(|group| *group != "default");
    let group = group.map(|group| format!("{group}-")).unwrap_or_default();
    let (prefix, mut joined) = (format!("{queue}.session-{group}"), HashSet::new());
    loop {
        let listed = client.list(&prefix).await.unwrap_or_else(|error| {
            log::debug!("the queues {prefix}N cannot be listed: {error}");
            Vec::new()
        });
        for listed in listed.into_iter().filter(|listed| listed.ready + listed.leased > 0) {
            let ending = listed.name.strip_prefix(&prefix).and_then(|it| it.parse().ok());
            if ending.is_some_and(|it: u32| it < OLD_QUEUES && joined.insert(it)) {
                log::info!("getting the jobs that an earlier version left in {}", listed.name);
                let (queue, number) = (listed.name, MAIN + joined.len());
                let find = super::finder(client.clone(), false);
                tokio::spawn(Source { queue, number, group: None, find, ..main() }.run());
            }
        }
        sleep(OLD_QUEUES_EVERY).await;
    }
}
