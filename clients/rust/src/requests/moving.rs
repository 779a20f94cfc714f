//! Moving messages between queues, and returning dead letters.

use std::sync::{Arc, Weak};
use std::time::Duration;

use ringway_protocol::request::HeaderFilter;
use ringway_protocol::{Code, GroupId, QueueId};
use ringway_requests::queues::{self, MOVE_UNFINISHED, MoveState};
use ringway_requests::words::{self, Ask};

use super::waiting::Waiting;
use crate::error::Error;
use crate::link::Link;
use crate::link::hub::{AwaitedMove, Hub};
use crate::random;

/// Which messages to move. [`Default`] moves all messages that are ready for the group `default`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MoveOptions<'a> {
    /// The group whose ready messages are moved. Other groups keep them.
    pub group: GroupId,
    /// Most messages; `None` for all that the queue has when the move begins.
    pub messages_max: Option<u64>,
    /// Only messages with this header; `None` for all.
    pub filter: Option<HeaderFilter<'a>>,
    /// Whether to remove the headers that dead letters have.
    pub redrive: bool,
}

impl Default for MoveOptions<'_> {
    fn default() -> Self {
        Self { group: GroupId::DEFAULT, messages_max: None, filter: None, redrive: false }
    }
}

/// The result of a move.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MovedAll {
    /// Messages that were moved.
    pub moved: u64,
    /// Messages that stayed because their target queue refused them or does not exist.
    pub refused: u64,
}

client_methods! {
    /// Moves the messages that wait now to another queue in their order, and waits for the end of
    /// that. The server continues after a restart or a failover, also without this client.
    ///
    /// A message is put before it is acknowledged. If the server ends in between, the message may
    /// exist twice, but is never lost. [`Error::MoveRefused`] if the target refuses any.
    fn move_messages(
        &self,
        from: QueueId,
        to: QueueId,
        options: &MoveOptions<'_>,
    ) -> Result<MovedAll, Error> {
        self.move_all(from, Some(to), options).await.and_then(whole)
    }

    /// Returns dead letters to the queues from which they came, for the group in which they failed,
    /// without the headers that state the reason. Dead letters stay if the queue or group no longer
    /// exists or the queue is full.
    ///
    /// ```no_run
    /// # use ringway_client::{Client, HeaderFilter, Options};
    /// # let mut client = Client::connect("127.0.0.1:7311", &Options::default())?;
    /// let dead = client.open("orders.dead")?;
    /// let expired = HeaderFilter { name: "ringway-reason", value: b"expired" };
    /// println!("{} are back", client.redrive(dead, Some(expired))?.moved);
    /// # Ok::<(), ringway_client::Error>(())
    /// ```
    fn redrive(&self, dead: QueueId, filter: Option<HeaderFilter<'_>>) -> Result<MovedAll, Error> {
        self.move_all(dead, None, &MoveOptions { filter, redrive: true, ..Default::default() })
            .await
            .and_then(whole)
    }

    /// Like [`redrive`](Self::redrive), for the dead letters of this queue: those in
    /// `NAME.dead`, and in the queue that its option `dead_letters` names.
    fn redrive_into(
        &self,
        queue: QueueId,
        filter: Option<HeaderFilter<'_>>,
    ) -> Result<MovedAll, Error> {
        let options = MoveOptions { filter, redrive: true, ..Default::default() };
        let wanted = words::Move { dead_letters: true, ..task(&options) };
        self.run_task(queue, wanted).await.and_then(whole)
    }

    /// Stops the moves and redrives for which this client is waiting, and returns their number.
    /// Their calls then fail. Messages that have moved stay in their new queues.
    fn cancel_moves(&self) -> Result<usize, Error> {
        let moves = Vec::from_iter(self.moves().iter().filter_map(Weak::upgrade));
        for task in &moves {
            let ask = Ask::Queue(queues::Ask::CancelMove(task.id.clone()));
            self.control::<Vec<queues::MoveTask>>(task.queue, ask).await?;
        }
        Ok(moves.len())
    }

    /// Moves each message to the queue that its header `ringway-queue` names.
    fn move_home(&self, from: QueueId, options: &MoveOptions<'_>) -> Result<MovedAll, Error> {
        self.move_all(from, None, options).await.and_then(whole)
    }
}

fn whole(moved: MovedAll) -> Result<MovedAll, Error> {
    if moved.refused == 0 { Ok(moved) } else { Err(Error::MoveRefused(moved)) }
}

fn task(options: &MoveOptions<'_>) -> words::Move {
    words::Move {
        id: format!("{:016x}", random::number()),
        redrive: options.redrive,
        header: options.filter.map(|it| (it.name.to_owned(), it.value.to_vec())),
        messages_max: options.messages_max,
        ..words::Move::default()
    }
}

impl<L: Link> Hub<L> {
    async fn move_all(
        &self,
        from: QueueId,
        to: Option<QueueId>,
        options: &MoveOptions<'_>,
    ) -> Result<MovedAll, Error> {
        let mut wanted = task(options);
        // Fails early if a queue does not exist, and restores both after a restart of the server.
        self.describe(from).await?;
        if let Some(to) = to {
            wanted.to = Some(self.describe(to).await?.name);
        }
        wanted.group = self.directory.current_group(from, options.group).0;
        self.run_task(from, wanted).await
    }

    /// Begins a move, and asks for it again until it has ended.
    async fn run_task(&self, queue: QueueId, mut wanted: words::Move) -> Result<MovedAll, Error> {
        let awaited = Arc::new(AwaitedMove { queue, id: wanted.id.clone() });
        self.moves().retain(|it| it.strong_count() > 0);
        self.moves().push(Arc::downgrade(&awaited));
        let mut waiting = Waiting::new(Duration::MAX, &self.options);
        loop {
            wanted.wait_ms = waiting.next_request().unwrap_or(0);
            let (deadline, ask) = (waiting.reply_deadline(), Ask::Move(wanted.clone()));
            let words::Moved { moved, refused, state } =
                match self.control_within(deadline, queue, &ask).await {
                    // The move continues when the Raft group of its queue is back.
                    Err(error) if error.code() == Some(Code::Draining) => {
                        self.keep_waiting(&mut waiting, Some(error)).await?;
                        continue;
                    }
                    answer => answer?,
                };
            match state {
                MoveState::Running => self.keep_waiting(&mut waiting, None).await?,
                MoveState::Completed => return Ok(MovedAll { moved, refused }),
                MoveState::Cancelled => {
                    let sentence = format!("the move was cancelled after {moved} messages");
                    return Err(Error::Refused { code: MOVE_UNFINISHED.code, sentence });
                }
                MoveState::Failed => {
                    let sentence = format!("{} ({moved} have moved)", MOVE_UNFINISHED.sentence);
                    return Err(Error::Refused { code: MOVE_UNFINISHED.code, sentence });
                }
            }
        }
    }
}
