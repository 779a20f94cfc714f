//! Which worker of a pool has which session. The server keeps the jobs of a session in order, and
//! with one pool.

use std::collections::HashMap;

use super::worker::{State, Worker};

/// Sessions that are remembered.
const SESSIONS_MAX: usize = 100_000;

/// The worker of each session, and the number of the process that it had.
#[derive(Default)]
pub struct Sessions(HashMap<Box<[u8]>, (usize, u64)>);

impl Sessions {
    /// The worker whose process has had the last job of this session, if it still gets jobs.
    pub fn worker_of(&self, session: &[u8], workers: &[Worker]) -> Option<usize> {
        let &(number, start) = self.0.get(session)?;
        let worker = &workers[number];
        (worker.start == start && worker.state == State::Running).then_some(number)
    }

    /// Notes that a worker gets a job of this session.
    pub fn bind(&mut self, session: &[u8], number: usize, workers: &mut [Worker]) {
        if self.0.get(session) == Some(&(number, workers[number].start)) {
            return;
        }
        let release = |(number, start): (usize, u64), workers: &mut [Worker]| {
            if workers[number].start == start {
                workers[number].sessions -= 1;
            }
        };
        if self.0.len() == SESSIONS_MAX {
            let mut stays = false;
            self.0.retain(|_, worker| {
                stays = !stays;
                if !stays {
                    release(*worker, workers);
                }
                stays
            });
        }
        workers[number].sessions += 1;
        if let Some(before) = self.0.insert(session.into(), (number, workers[number].start)) {
            release(before, workers);
        }
    }
}
