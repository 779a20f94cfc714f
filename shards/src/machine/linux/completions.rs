//! Sorts the completions of a shard's ring: what concerns the world itself, and what the shard has
//! to handle.

use super::{LinuxWorld, Own};
use crate::machine::ring::RawCompletion;
use crate::world::{Completion, Purpose, Token};
use std::io;

impl LinuxWorld {
    /// Handles the world's own part of a completion. Returns the part that the shard has to handle.
    #[inline]
    pub(super) fn record(&mut self, completion: RawCompletion) -> Option<Completion> {
        self.counters.completions += 1;
        let token = Token(completion.user_data);
        let RawCompletion { result, more, .. } = completion;
        match token.purpose().expect("the kernel returns what it was given") {
            Purpose::Internal => {
                self.record_own(token.slot(), result);
                None
            }
            Purpose::Receive => self.received_raw(token, completion),
            Purpose::Send => {
                self.sends.completed(token);
                Some(Completion { token, result, more, buffer: None })
            }
            Purpose::Accept => {
                if result >= 0 {
                    self.unclaimed.push_back(result);
                }
                Some(Completion { token, result, more, buffer: None })
            }
            Purpose::Disk => {
                self.disk.completed();
                Some(Completion { token, result, more, buffer: None })
            }
            Purpose::Cancel | Purpose::Close => {
                Some(Completion { token, result, more, buffer: None })
            }
        }
    }

    fn record_own(&mut self, operation: u32, result: i32) {
        if operation == Own::Alarm as u32 {
            self.alarm.has_ended();
        } else if operation == Own::Bell as u32 {
            (self.hears_bell, self.was_rung) = (false, true);
        } else if operation == Own::Close as u32 && result < 0 {
            let error = io::Error::from_raw_os_error(-result);
            log::error!("closing a connection failed: {error}");
        }
    }
}
