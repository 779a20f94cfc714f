//! Moving messages between queues, and returning dead letters.

use std::sync::{Arc, Weak};
use std::time::Duration;

use ringway_protocol::limits::MOVE_MESSAGES_MAX;
use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_protocol::reply::Moved;
use ringway_protocol::request::{HeaderFilter, Move};
use ringway_protocol::{Code, GroupId, QueueId, Reply, Request};
use ringway_requests::definition::Value;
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
        match self.try_task(queue, wanted).await? {
            Some(moved) => whole(moved),
            None => self.redrive_in_steps(queue, &options).await.and_then(whole),
        }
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
        match self.try_task(from, wanted).await? {
            Some(moved) => Ok(moved),
            None => self.move_in_steps(from, to, options).await,
        }
    }

    /// Lets the server move messages. Returns `None` if it is too old, and nothing has begun.
    async fn try_task(
        &self,
        queue: QueueId,
        wanted: words::Move,
    ) -> Result<Option<MovedAll>, Error> {
        let mut awaited = None;
        let moved = self.if_known(async {
            let task = awaited.insert(Arc::new(AwaitedMove { queue, id: wanted.id.clone() }));
            self.moves().retain(|it| it.strong_count() > 0);
            self.moves().push(Arc::downgrade(task));
            self.run_task(queue, wanted).await
        });
        let moved = moved.await?;
        if moved.is_none() && awaited.is_some() {
            let sentence = "a host with an older version has taken over: if the move has begun, it \
                continues when an upgraded host leads";
            return Err(Error::Refused { code: Code::Conflict, sentence: sentence.into() });
        }
        Ok(moved)
    }

    /// Returns the dead letters of a queue on a server that is too old to follow them.
    async fn redrive_in_steps(
        &self,
        queue: QueueId,
        options: &MoveOptions<'_>,
    ) -> Result<MovedAll, Error> {
        let name = self.describe(queue).await?.name;
        let own = format!("{name}{DEAD_LETTER_SUFFIX}");
        let shared = match self.options_of(queue).await?.get("dead_letters") {
            Some(Value::Text(target)) if !target.is_empty() && *target != own => {
                Some(target.clone())
            }
            _ => None,
        };
        if shared.is_some() && options.filter.is_some() {
            let sentence = "the server is too old to select dead letters that have moved on".into();
            return Err(Error::Refused { code: Code::Unsupported, sentence });
        }
        let died_here = Some(HeaderFilter { name: "ringway-queue", value: name.as_bytes() });
        let mut sum = MovedAll::default();
        for (from, filter) in
            shared.map(|it| (it, died_here)).into_iter().chain([(own, options.filter)])
        {
            let from = match self.open(&from).await {
                Err(why) if why.code() == Some(Code::NoSuchQueue) => continue,
                opened => opened?,
            };
            let part = self.move_in_steps(from, None, &MoveOptions { filter, ..*options }).await?;
            (sum.moved, sum.refused) = (sum.moved + part.moved, sum.refused + part.refused);
        }
        Ok(sum)
    }

    /// Begins a move, and asks for it again until it has ended.
    async fn run_task(&self, queue: QueueId, mut wanted: words::Move) -> Result<MovedAll, Error> {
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

    /// Moves messages on a server that is too old to do that by itself.
    async fn move_in_steps(
        &self,
        from: QueueId,
        to: Option<QueueId>,
        options: &MoveOptions<'_>,
    ) -> Result<MovedAll, Error> {
        let MoveOptions { group, messages_max, filter, redrive } = *options;
        let figures = self.stat_queue(from).await?;
        let (from, to) = (self.directory.current(from), to.map(|to| self.directory.current(to)));
        let group = self.directory.current_group(from, group);
        // Messages that arrive during the move are not counted, since a queue that fills as fast as
        // it is emptied would never be done.
        let mut left = match messages_max {
            Some(most) => most,
            None => figures.get(0, "messages").max(figures.get(0, "ready")),
        };
        let mut sum = MovedAll::default();
        while left > 0 {
            let limit = left.min(MOVE_MESSAGES_MAX.into()) as u32;
            let wanted = Request::Move(Move { from, to, group, limit, redrive, filter });
            let moved = self.call(&wanted, read!(Reply::Moved(moved) => moved)).await?;
            let Moved { moved, refused, more } = moved;
            sum.moved += u64::from(moved);
            // Refused messages stay at the front and are tried again, so only the last count is
            // valid.
            sum.refused = refused.into();
            left = left.saturating_sub(moved.into());
            // A request may move nothing because it only saw messages that the filter excludes;
            // then the next one continues. After a refusal the next one would meet the same
            // messages.
            if !more || moved == 0 && refused > 0 {
                break;
            }
        }
        Ok(sum)
    }
}
