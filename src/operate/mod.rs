//! The commands that run the tasks of `ringway-operator` over a connection.

pub mod connection;
pub mod definitions;
pub mod failed;
pub mod status;

use futures_util::FutureExt;
use ringway_client::{Client, Code, Error, HeaderFilter, QueueId, QueuePatch};
use ringway_command::confirm::confirm;
use ringway_command::remedy::failure;
use ringway_operator::{Administered, Server};
use ringway_protocol::{Reply, Request};

use crate::failure::Failure;

/// A server, as a client reaches it.
pub struct Remote<'a, C>(pub &'a C);

macro_rules! server {
    ($client:ty $(, $await:tt)?) => {
        impl Server for Remote<'_, $client> {
            type Error = Error;

            async fn ask<T>(
                &self,
                request: Request<'_>,
                read: impl FnOnce(Reply<'_>) -> Option<T>,
            ) -> Result<T, Error> {
                self.0.ask_as_given(request, read)$(.$await)?
            }

            fn refusal(code: Code, sentence: String) -> Error {
                Error::Refused { code, sentence }
            }

            fn code_of(error: &Error) -> Option<Code> {
                error.code()
            }
        }
    };
}

server!(Client);
server!(ringway_client::tokio::Client, await);

impl Administered for Remote<'_, Client> {
    async fn declare_or_update(&self, name: &str, options: &QueuePatch) -> Result<(), Error> {
        self.0.declare_or_update(name, options).map(drop)
    }

    async fn remove_all(&self, queue: QueueId, sequences: &[u64]) -> Result<u32, Error> {
        Ok(self.0.remove(queue, sequences)?.removed)
    }

    async fn redrive_with(
        &self,
        (_, letters): (&str, QueueId),
        (name, value): (&str, &str),
    ) -> Result<u64, Error> {
        let moved = self.0.redrive(letters, Some(HeaderFilter { name, value: value.as_bytes() }));
        Ok(moved.or_else(ringway_client::Error::allow_partial)?.moved)
    }
}

/// Runs a task over a blocking client.
pub fn finish<T>(task: impl Future<Output = Result<T, Error>>) -> Result<T, Failure> {
    now(task).map_err(failure)
}

fn now<T>(task: impl Future<Output = T>) -> T {
    task.now_or_never().expect("a blocking client waits within its calls")
}
