//! The actions about dead-letter queues: their sources, and the tasks that move their messages. The
//! queue runs a task itself, so the task continues after a restart.

use super::attributes::Defined;
use super::fault::{Fault, Kind};
use super::input::Value;
use super::output::Output;
use super::{Call, name_in};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringway_protocol::Code;
use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_requests::queues::{Ask, MoveState, MoveTask, Order};
use std::collections::BTreeSet;

const SOURCE: &str = "SourceArn";
const DESTINATION: &str = "DestinationArn";
const RATE: &str = "MaxNumberOfMessagesPerSecond";
const MOVED: &str = "ApproximateNumberOfMessagesMoved";

impl Call<'_> {
    pub(super) async fn list_sources(&self, out: &mut Output) -> Result<(), Fault> {
        let queue = self.look_up(self.queue_name()?).await?;
        self.write_page(self.sources(queue.name).await?, "queueUrls", out)
    }

    pub(super) async fn start_move(&self, out: &mut Output) -> Result<(), Fault> {
        let from = self.resource(SOURCE, self.input.required(SOURCE)?).await?;
        let (id, rate) = (self.queues.shard.sqs.new_id(), self.input.number(RATE, 1..=500)?);
        let mut order = Order { id: id.to_string(), rate, ..Order::default() };
        let sources = self.sources(from.name).await?;
        let destination = self.input.text(DESTINATION)?.filter(|arn| !arn.is_empty());
        // A user who names the destination need not see the queues in which the messages died.
        let sees_all = self.queues.session.shows("");
        if sources.is_empty() && sees_all {
            return Err(
                Kind::Parameter.with("Source queue must be configured as a Dead Letter Queue.")
            );
        }
        if sources.is_empty() && destination.is_none() {
            return Err(Kind::AccessDenied
                .with("The user has no queue whose dead letters go there: name a destination."));
        }
        if let Some(arn) = destination {
            let to = self.resource(DESTINATION, arn).await?;
            if to.is_fifo() != from.is_fifo() && !from.name.ends_with(DEAD_LETTER_SUFFIX) {
                return Err(Fault::value(DESTINATION, arn, "The queues must be of the same type"));
            }
            order.to = Some(to.name.to_owned());
        } else {
            order.origins.extend(sources);
        }
        out.text("TaskHandle", &self.task_handle(from.name, &id));
        self.queues.ask_about(from.id, Ask::StartMove(order)).await.map_err(|why| match why.code {
            Code::Conflict => Kind::Parameter.with(
                "There is already a task running. Only one active task is allowed for a source \
                 queue arn at a given time.",
            ),
            _ => why.into(),
        })
    }

    pub(super) async fn list_moves(&self, out: &mut Output) -> Result<(), Fault> {
        const ENTRY: &str = "ListMessageMoveTasksResultEntry";
        let from = self.resource(SOURCE, self.input.required(SOURCE)?).await?;
        let most = self.input.number("MaxResults", 1..=10)?.unwrap_or(1);
        let tasks: Vec<MoveTask> = self.queues.ask_about(from.id, Ask::Moves {}).await?;
        out.begin_list("Results");
        for MoveTask { order, started_ms, total, moved, state } in tasks.iter().take(most as usize)
        {
            out.begin_item(ENTRY);
            out.text(SOURCE, &self.arn(from.name));
            order.to.iter().for_each(|to| out.text(DESTINATION, &self.arn(to)));
            order.rate.iter().for_each(|rate| out.plain(RATE, rate));
            out.plain(MOVED, moved);
            out.plain("ApproximateNumberOfMessagesToMove", total);
            out.plain("StartedTimestamp", started_ms);
            let status = match state {
                MoveState::Running => {
                    out.text("TaskHandle", &self.task_handle(from.name, &order.id));
                    "RUNNING"
                }
                MoveState::Failed => {
                    out.text("FailureReason", &failure_reason(order));
                    "FAILED"
                }
                MoveState::Completed => "COMPLETED",
                MoveState::Cancelled => "CANCELLED",
            };
            out.text("Status", status);
            out.end_item(ENTRY);
        }
        out.end_list();
        Ok(())
    }

    pub(super) async fn cancel_move(&self, out: &mut Output) -> Result<(), Fault> {
        let handle = STANDARD.decode(self.input.required("TaskHandle")?).unwrap_or_default();
        let handle = Value::of_json(&handle, self.arena).unwrap_or(Value::Null);
        let (Ok(id), Ok(arn)) = (handle.required("taskId"), handle.required("sourceArn")) else {
            return Err(Kind::Parameter.with("Value for parameter TaskHandle is invalid."));
        };
        let (from, cancel) = (self.resource(SOURCE, arn).await?, Ask::CancelMove(id.to_owned()));
        let tasks: Vec<MoveTask> = self.queues.ask_about(from.id, cancel).await?;
        match tasks.iter().find(|task| task.order.id == id) {
            Some(MoveTask { state: MoveState::Running, moved, .. }) => out.plain(MOVED, moved),
            Some(_) => return Err(Kind::Parameter.with("Only active tasks can be cancelled.")),
            None => return Err(Kind::NotFound.with("Task does not exist.")),
        }
        Ok(())
    }

    /// Returns the queues whose dead letters go to this one. Asks each queue that the user may see.
    async fn sources(&self, of: &str) -> Result<BTreeSet<String>, Fault> {
        self.names("", async |name, id| match self.queues.ask_about(id, Ask::Definition {}).await {
            Ok(definition) => {
                Ok(Defined { id, name, definition }.dead_letters().as_deref() == Some(of))
            }
            Err(why) if matches!(why.code, Code::NoSuchQueue | Code::Unsupported) => Ok(false),
            Err(why) => Err(why.into()),
        })
        .await
    }

    async fn resource<'n>(&self, parameter: &str, arn: &'n str) -> Result<Defined<'n>, Fault> {
        let name =
            name_in(arn).ok_or_else(|| Fault::value(parameter, arn, "Not the ARN of a queue"))?;
        self.find(name).await?.ok_or_else(|| {
            Kind::NotFound.with(format!(
                "The resource that you specified for the {parameter} parameter doesn't exist."
            ))
        })
    }

    fn task_handle(&self, queue: &str, id: &str) -> String {
        let handle = serde_json::json!({ "taskId": id, "sourceArn": self.arn(queue) });
        STANDARD.encode(handle.to_string())
    }
}

fn failure_reason(order: &Order) -> String {
    const CAUSES: &str = "is deleted, full or paused, or has unfinished jobs with their ids";
    match &order.to {
        Some(to) => format!("Messages were refused: the queue {to} {CAUSES}."),
        None => format!("Messages did not die in a source of this queue, or that {CAUSES}."),
    }
}
