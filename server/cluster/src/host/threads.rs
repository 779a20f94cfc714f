//! Threads for the copying of bytes. A task stays on the one that had the fewest at its start, so
//! its sockets wake no other thread. Tokio's own pool would do that for each read.

use super::{runtime, spawn};
use std::future::pending;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// Threads that start when they are needed, and end with the process.
pub struct Threads {
    name: &'static str,
    /// Each task has a reference to the handle of its thread.
    running: Mutex<Vec<Arc<Handle>>>,
    count_max: usize,
}

impl Threads {
    /// `first` is a thread that runs already, and counts as one of them.
    pub fn new(name: &'static str, first: Option<Handle>, count_max: usize) -> Self {
        Self { name, running: Mutex::new(first.into_iter().map(Arc::new).collect()), count_max }
    }

    /// Runs a task on the thread that has the fewest, or on the current one if none can start.
    pub fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        if running.len() < self.count_max && running.iter().all(|it| Arc::strong_count(it) > 1) {
            let name = format!("{}-{}", self.name, running.len());
            match start(&name) {
                Ok(handle) => running.push(Arc::new(handle)),
                Err(why) => log::debug!("the host continues without the thread {name}: {why}"),
            }
        }
        let Some(thread) = running.iter().min_by_key(|it| Arc::strong_count(it)) else {
            return tokio::spawn(task);
        };
        let counted = thread.clone();
        thread.spawn(async move { (task.await, counted).0 })
    }
}

fn start(name: &str) -> io::Result<Handle> {
    let (to, started) = std::sync::mpsc::channel();
    // A runtime that is not needed must not be dropped within another one.
    spawn(name, move || {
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
        let (threads, (to, names)) = (Threads::new("test", None, 3), channel());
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
