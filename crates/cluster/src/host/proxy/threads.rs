//! The threads of the proxy. A connection stays on the one that had the fewest at its start, so its
//! bytes wake no other thread. Tokio's own pool would do that for each read.

use crate::host::{runtime, spawn};
use std::future::pending;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::runtime::Handle;

/// Threads that start when they are needed, and end with the process.
pub struct Threads {
    /// Each task has a reference to the handle of its thread.
    running: Mutex<Vec<Arc<Handle>>>,
    count_max: usize,
}

impl Threads {
    pub fn new(first: Handle, count_max: usize) -> Self {
        Self { running: Mutex::new(vec![Arc::new(first)]), count_max }
    }

    /// Runs a task on the thread that has the fewest. Its sockets must not belong to a runtime yet.
    pub fn spawn<T>(&self, task: impl Future<Output = T> + Send + 'static) {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        if running.len() < self.count_max && running.iter().all(|it| Arc::strong_count(it) > 1) {
            match start(running.len()) {
                Ok(handle) => running.push(Arc::new(handle)),
                Err(why) => log::info!("the proxy continues without another thread: {why}"),
            }
        }
        let idlest = running.iter().min_by_key(|it| Arc::strong_count(it));
        let thread = idlest.expect("the first thread stays");
        let counted = thread.clone();
        thread.spawn(async move { drop((task.await, counted)) });
    }
}

fn start(number: usize) -> io::Result<Handle> {
    let (to, started) = std::sync::mpsc::channel();
    // A runtime that is not needed must not be dropped within another one.
    spawn(&format!("proxy-{number}"), move || {
        match runtime() {
            Ok(runtime) => {
                // `start` waits for this.
                let _ = to.send(Ok(runtime.handle().clone()));
                runtime.block_on(pending::<()>());
            }
            Err(why) => _ = to.send(Err(why)),
        }
        io::Result::Ok(())
    })?;
    started.recv().map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use std::sync::mpsc::channel;

    #[test]
    fn tasks_are_spread_over_no_more_threads_than_allowed() {
        let (threads, (to, names)) = (Threads::new(start(0).expect("a thread"), 3), channel());
        for to in vec![to; 6] {
            threads.spawn(async move {
                to.send(std::thread::current().name().map(str::to_owned)).expect("the test waits");
                pending::<()>().await
            });
        }
        let mut tasks = BTreeMap::<_, u32>::new();
        names.iter().take(6).for_each(|name| *tasks.entry(name).or_default() += 1);
        assert_eq!(Vec::from_iter(tasks.into_values()), [2, 2, 2]);
    }
}
