//! [`Workflow`]: a workflow by its name, with all requests about it.

use std::sync::Arc;
use std::time::Duration;

use ringway_protocol::{QueueId, Reply, Request};
use ringway_workflows::SUFFIX;
use ringway_workflows::words::{
    Ask, Cancel, Defined, Done, List, Page, Retry, Start, Started, State, Step, Wait,
};
use serde::de::DeserializeOwned;

use crate::blocking::link::ThreadLink;
use crate::error::Error;
use crate::link::hub::Hub;
use crate::link::{Deadline, Link};
use crate::queue::Named;
use crate::random;
use crate::requests::control::understood;
use crate::requests::methods_of_both;
use crate::requests::waiting::Waiting;

/// The attributes that all steps of an instance inherit.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct StartOptions {
    /// The tenant, for the limits of the steps' queues.
    pub tenant: Option<String>,
    /// The priority.
    pub priority: u8,
}

/// A workflow, as its queue.
#[derive(Debug)]
pub(crate) struct Flow<L: Link> {
    queue: Named<L>,
}

impl<L: Link> Clone for Flow<L> {
    fn clone(&self) -> Self {
        Self { queue: self.queue.clone() }
    }
}

impl<L: Link> Flow<L> {
    pub fn new(hub: &Arc<Hub<L>>, name: &str) -> Self {
        let name = name.strip_suffix(SUFFIX).unwrap_or(name);
        Self { queue: Named::new(hub, &format!("{name}{SUFFIX}")) }
    }

    async fn ask<T: DeserializeOwned>(&self, ask: &Ask) -> Result<T, Error> {
        self.ask_within(self.queue.hub.deadline(), ask).await
    }

    async fn ask_within<T: DeserializeOwned>(
        &self,
        deadline: Deadline,
        ask: &Ask,
    ) -> Result<T, Error> {
        understood(&self.ask_text(deadline, ask).await?)
    }

    async fn ask_text(&self, deadline: Deadline, ask: &Ask) -> Result<String, Error> {
        let ask = ringway_requests::words::to_json(ask);
        let queue: QueueId = self.queue.id().await?;
        let request = |queue| Request::Workflow { queue, ask: &ask };
        let reply = self.queue.hub.call_on_within(deadline, queue, request, |reply| match reply {
            Reply::Workflow(reply) => Some(reply.to_owned()),
            _ => None,
        });
        self.queue.note(reply.await)
    }

    async fn define(&self, definition: &str) -> Result<u32, Error> {
        let queue = self.queue.hub.declare(self.queue.name(), None).await?;
        let defined: Defined = self.ask(&Ask::Define(definition.into())).await?;
        self.queue.hub.directory.defined(queue, definition);
        Ok(defined.version)
    }

    async fn definition(&self) -> Result<Defined, Error> {
        self.ask(&Ask::Definition {}).await
    }

    async fn start(&self, id: &str, input: &[u8]) -> Result<bool, Error> {
        self.start_with(id, input, &StartOptions::default()).await
    }

    async fn start_with(
        &self,
        id: &str,
        input: &[u8],
        options: &StartOptions,
    ) -> Result<bool, Error> {
        let StartOptions { tenant, priority } = options.clone();
        let start = Start { tenant, priority, ..Start::new(id.into(), input) };
        let started: Started = self.ask(&Ask::Start(start)).await?;
        Ok(started.started)
    }

    async fn start_new(&self, input: &[u8]) -> Result<String, Error> {
        self.start_new_with(input, &StartOptions::default()).await
    }

    async fn start_new_with(&self, input: &[u8], options: &StartOptions) -> Result<String, Error> {
        let id = format!("{:016x}", random::number());
        self.start_with(&id, input, options).await?;
        Ok(id)
    }

    async fn state(&self, id: &str) -> Result<State, Error> {
        self.ask(&Ask::Show(id.into())).await
    }

    async fn instances(&self, wanted: &List) -> Result<Page, Error> {
        self.ask(&Ask::List(wanted.clone())).await
    }

    async fn signal(&self, id: &str, step: &str, result: &[u8]) -> Result<(), Error> {
        let step = Step::new(id.into(), step.into(), result);
        let Done {} = self.ask(&Ask::Signal(step)).await?;
        Ok(())
    }

    async fn complete(&self, id: &str, step: &str, result: &[u8]) -> Result<(), Error> {
        let step = Step::new(id.into(), step.into(), result);
        let Done {} = self.ask(&Ask::Complete(step)).await?;
        Ok(())
    }

    async fn retry(&self, id: &str, step: Option<&str>) -> Result<(), Error> {
        let retry = Retry { id: id.into(), step: step.map(Into::into) };
        let Done {} = self.ask(&Ask::Retry(retry)).await?;
        Ok(())
    }

    async fn cancel(&self, id: &str) -> Result<(), Error> {
        let Done {} = self.ask(&Ask::Cancel(Cancel { id: id.into(), stop: false })).await?;
        Ok(())
    }

    async fn stop(&self, id: &str) -> Result<(), Error> {
        let Done {} = self.ask(&Ask::Cancel(Cancel { id: id.into(), stop: true })).await?;
        Ok(())
    }

    async fn wait(&self, id: &str, timeout: Duration) -> Result<State, Error> {
        let hub = &self.queue.hub;
        let mut waiting = Waiting::new(timeout, &hub.options);
        loop {
            let ask = match waiting.next_request() {
                Some(wait_ms) => Ask::Wait(Wait { id: id.into(), wait_ms, known: None }),
                None => Ask::Show(id.into()),
            };
            match self.ask_within::<State>(waiting.reply_deadline(), &ask).await {
                Ok(state) if state.state != "running" => return Ok(state),
                state => match hub.keep_waiting(&mut waiting, state.err()).await {
                    Err(error) if error.may_pass() && !matches!(error, Error::NoAnswer { .. }) => {
                        break;
                    }
                    waited => waited?,
                },
            }
        }
        // The time has ended during an outage. A loop of short waits must outlast a restart too.
        let state = self.state(id).await?;
        if state.state == "running" { Err(Error::NoAnswer { after: timeout }) } else { Ok(state) }
    }
}

/// A workflow by its name. Made by [`Client::workflow`](crate::Client::workflow); cheap to clone.
///
/// ```no_run
/// use std::time::Duration;
/// use ringway_client::{Client, Options};
///
/// let client = Client::connect("127.0.0.1:7311", &Options::default())?;
/// let order = client.workflow("order");
/// order.define("[charge]\nqueue = 'payments'\n[ship]\nqueue = 'shipping'\nafter = 'charge'\n")?;
/// order.start("4711", br#"{"sum": 7}"#)?;
/// println!("{:?}", order.wait("4711", Duration::from_secs(60))?.result);
/// # Ok::<(), ringway_client::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Workflow {
    pub(crate) flow: Flow<ThreadLink>,
}

methods_of_both! {
    Workflow.flow:

    /// Replaces the definition, which is described in `docs/workflows.md`, and returns its version.
    /// Running instances keep theirs.
    fn define(&self, definition: &str) -> Result<u32, Error>;

    /// The current definition.
    fn definition(&self) -> Result<Defined, Error>;

    /// Starts an instance. Returns false if there is one with this id and this input.
    fn start(&self, id: &str, input: &[u8]) -> Result<bool, Error>;

    /// Starts an instance whose steps have a tenant or a priority.
    fn start_with(&self, id: &str, input: &[u8], options: &StartOptions) -> Result<bool, Error>;

    /// Starts an instance with a random id, and returns the id.
    fn start_new(&self, input: &[u8]) -> Result<String, Error>;

    /// Like `start_new`, with a tenant or a priority.
    fn start_new_with(&self, input: &[u8], options: &StartOptions) -> Result<String, Error>;

    /// The state of an instance.
    fn state(&self, id: &str) -> Result<State, Error>;

    /// Waits until an instance has ended or failed.
    fn wait(&self, id: &str, timeout: Duration) -> Result<State, Error>;

    /// A part of the instances, and how many there are in each state.
    fn instances(&self, wanted: &List) -> Result<Page, Error>;

    /// Gives a step that waits for a signal its result.
    fn signal(&self, id: &str, step: &str, result: &[u8]) -> Result<(), Error>;

    /// Gives any step its result, for example one that has failed.
    fn complete(&self, id: &str, step: &str, result: &[u8]) -> Result<(), Error>;

    /// Runs all failed steps again, or one step that has failed or is under way.
    fn retry(&self, id: &str, step: Option<&str>) -> Result<(), Error>;

    /// Ends an instance. Results that still arrive are ignored.
    fn cancel(&self, id: &str) -> Result<(), Error>;

    /// Like `cancel`, and pools also stop the steps that they have begun.
    fn stop(&self, id: &str) -> Result<(), Error>;
}
