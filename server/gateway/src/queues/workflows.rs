//! Workflows by their names.

use super::jobs::parse;
use super::{Queues, Refused};
use ringway_protocol::{Code, QueueId, Reply, Request};
use ringway_workflows::SUFFIX;
use ringway_workflows::words::Ask;
use serde::de::DeserializeOwned;

impl Queues {
    /// Asks something of a workflow, and returns the reply as JSON.
    pub async fn ask_workflow(&self, workflow: &str, ask: &Ask) -> Result<String, Refused> {
        let flow = format!("{workflow}{SUFFIX}");
        if let Ask::Define(_) = ask {
            self.declare_with_id(&flow, None).await?;
        }
        let about = async |queue| self.ask_workflow_of(queue, ask).await;
        self.on_existing(&flow, about).await.map_err(|why| match why.code {
            Code::NoSuchQueue => {
                let sentence = format!("there is no workflow of the name '{workflow}'");
                Refused::new(Code::NoSuchQueue, sentence)
            }
            _ => why,
        })
    }

    /// Asks something of a workflow, and returns the reply.
    pub async fn read_workflow<T: DeserializeOwned>(
        &self,
        workflow: &str,
        ask: &Ask,
    ) -> Result<T, Refused> {
        self.ask_workflow(workflow, ask).await.map(|reply| parse(&reply))
    }

    /// Like [`Queues::read_workflow`], for the workflow of a queue.
    pub async fn read_workflow_of<T: DeserializeOwned>(
        &self,
        queue: QueueId,
        ask: &Ask,
    ) -> Result<T, Refused> {
        self.ask_workflow_of(queue, ask).await.map(|reply| parse(&reply))
    }

    async fn ask_workflow_of(&self, queue: QueueId, ask: &Ask) -> Result<String, Refused> {
        let ask = serde_json::to_string(ask).expect("a request is text");
        let request = Request::Workflow { queue, ask: &ask };
        self.ask(request, read!(Reply::Workflow(reply) => reply.to_owned())).await
    }
}
