//! Passes postings to the queues of other shards, and the questions of workflows about their steps.

use ringway_protocol::Tag;
use ringway_protocol::bytes::{Append, Reader};
use ringway_protocol::limits::CHUNK_BYTES_MAX;
use ringway_protocol::request::Finish;
use ringway_protocol::{Attribute, BlobId, Code, Kind, QueueId, Rejection, record};
use ringway_workflows::{Send, Stored};

use super::among::{BY_NAME, DEPARTURES, INQUIRE, STEP_CHUNKS};
use super::runner::{Begun, Runner};
use super::{Operation, Refusal, ShardReply};
use crate::origin::Origin;
use crate::path::perform::{Forward, Performer, Post, encode_inquiry};
use crate::queue::Posting;

/// The chunks of a step's blob in one request. They fit a frame.
const CHUNKS_PER_REQUEST: usize = 8;
/// A payload with more bytes is only written once its queue has said that it has room.
const ANNOUNCED_BYTES_MIN: u64 = 128 << 10;
/// The marks of departures in one request. They fit a frame.
const MARKS_BYTES_MAX: usize = 64 << 10;

const APART: &str = "it has an operation of its own";

impl Runner<'_> {
    /// Passes postings and questions on to other shards, and reports the outcomes to their senders.
    pub fn forward(&mut self, mut forwards: Vec<Forward>) {
        let is_apart = |it: &mut Forward| !matches!(it, Forward::Post(..) | Forward::Inquire(..));
        for forward in forwards.extract_if(.., is_apart) {
            match forward {
                Forward::LongStep(flow, send) => self.forward_long_step(flow, send),
                Forward::Departures(marks) => self.forward_departures(marks),
                Forward::Post(..) | Forward::Inquire(..) => unreachable!("these stay"),
            }
        }
        if forwards.is_empty() {
            return;
        }
        if let Err(why) = self.check_room(false) {
            // Questions are repeated by the next inspection.
            for forward in &forwards {
                if let Forward::Post(_, sender) = forward {
                    self.performer.note_posted(sender, Err((why.code, why.sentence)));
                }
            }
            return;
        }
        self.spawn((self.no_origin(), Kind::Put), None, |operation| async move {
            // Wait for the commit first. Otherwise a crash could undo the result or the request
            // from which a step follows, and the step would run a second time, or for an instance
            // that does not exist.
            operation.committed().await;
            operation.with(|runner| {
                for (number, forward) in (0..).zip(&forwards) {
                    match forward {
                        Forward::Post(posting, sender) => {
                            let shard = runner.performer.shard_named(&posting.queue);
                            let body = |out: &mut Vec<u8>| posting.encode(sender.post(), out);
                            runner.ask((shard, number), BY_NAME, body);
                        }
                        Forward::Inquire(_, inquiry) => {
                            let asked = runner.performer.asked(inquiry);
                            let shard = runner.performer.stores.partitions().shard_of(asked);
                            runner
                                .ask((shard, number), INQUIRE, |out| encode_inquiry(inquiry, out));
                        }
                        Forward::LongStep(..) | Forward::Departures(_) => unreachable!("{APART}"),
                    }
                }
            });
            let mut forwards: Vec<_> = forwards.into_iter().map(Some).collect();
            let hear = |runner: &mut Runner<'_>, reply: ShardReply<'_>| {
                let forward =
                    forwards[reply.part as usize].take().expect("a request has one reply");
                note(runner.performer, forward, &reply);
            };
            operation.replies(hear).await;
        });
    }

    /// Tells all other shards of departures. Without room for that, their calls only expire.
    fn forward_departures(&mut self, marks: Vec<u8>) {
        if self.handoffs.shards() == 1 || self.check_room(false).is_err() {
            return;
        }
        self.spawn((self.no_origin(), Kind::Put), None, |operation| async move {
            for marks in marks.chunks(MARKS_BYTES_MAX) {
                operation.tell_all(DEPARTURES, marks).await;
            }
        });
    }

    /// Puts a step whose payload has to become a blob, and tells its workflow the outcome.
    fn forward_long_step(&mut self, flow: QueueId, mut send: Send) {
        if let Err(why) = self.check_room(false) {
            let Performer { stores, now, .. } = self.performer;
            return stores.of(flow).note_step(flow, &send.ticket, Err(why.sentence), *now);
        }
        self.spawn((self.no_origin(), Kind::Put), None, move |operation| async move {
            // As for any other step, its cause has to be safe first.
            operation.committed().await;
            let mut blob = BlobId::NONE;
            let stored = put_long_step(&operation, flow, &mut send, &mut blob).await;
            operation.with(|runner| {
                if blob != BlobId::NONE {
                    // It stays if the step refers to it.
                    runner.give_up_blob(blob);
                }
                let Performer { stores, now, .. } = runner.performer;
                let (store, ticket) = (stores.of(flow), &send.ticket);
                match &stored {
                    Ok(stored) => store.note_step(flow, ticket, Ok(Some(*stored)), *now),
                    Err((Code::TooLarge, why)) => store.reject_step(flow, ticket, why, *now),
                    Err((_, why)) => store.note_step(flow, ticket, Err(why), *now),
                }
            });
        });
    }

    /// Ends a job whose caller has its queue on another shard. That shard replies after its commit,
    /// so the job cannot end before its result is safe.
    pub(super) fn finish(
        &mut self,
        origin: Origin,
        finish: &Finish<'_>,
    ) -> Result<Begun, Rejection> {
        let (posting, ending) = self.performer.plan_finish(origin.identity.user, finish)?;
        self.performer.count_request(origin);
        let posting = posting.map(|posting| (self.performer.shard_named(&posting.queue), posting));
        Ok(self.spawn((origin, Kind::Finish), None, |operation| async move {
            let mut stored = Ok(());
            if let Some((shard, posting)) = posting {
                let put = async |post| {
                    let body = |out: &mut Vec<u8>| posting.encode(post, out);
                    operation.ask(shard, BY_NAME, body, |_, it| Refusal::of(&it)).await
                };
                // During an upgrade, only a host of the new version knows replacements.
                if let Some(why) = put(Post::Answer).await
                    && !(why.is_for_lack_of_room()
                        && ending.post == Post::Replacement
                        && put(ending.post).await.is_none())
                {
                    let meaning = Code::from_number(why.code).and_then(|it| ending.despite(it));
                    stored = meaning.map_or(Err(why), |meaning| meaning.map_err(Refusal::from));
                }
            }
            operation.with(|runner| {
                let (ids, mut reply) = (Tag::new(origin.stream, origin.request), Vec::new());
                let ended =
                    stored.and_then(|()| Ok(runner.performer.end_job(ending, ids, &mut reply)?));
                match ended {
                    Ok(()) => runner.reply(0, |out, _| out.extend_from_slice(&reply)),
                    Err(why) => runner.refuse(&why),
                }
            });
        }))
    }
}

/// Uploads the payload of a step with one piece in each turn, and then puts its message. Sets
/// `blob` once there is one.
async fn put_long_step(
    operation: &Operation,
    flow: QueueId,
    Send { ticket, record, long }: &mut Send,
    blob: &mut BlobId,
) -> Result<Stored, (Code, String)> {
    let long = long.as_mut().expect("only such steps have an operation of their own");
    let shard = operation.with(|runner| runner.performer.shard_named(&ticket.queue));
    let post = Post::of_step(ticket);
    let (step, _) = record::first(record).expect("a workflow writes whole records");
    let new = || Posting { queue: ticket.queue.to_string(), records: Vec::new(), count: 0 };
    let hear = |_: &mut Runner<'_>, reply: ShardReply<'_>| stored_by(&reply);
    let upload = async |place: [u64; 3], chunks: &[u8]| {
        let (mut posting, priority) = (new(), Attribute::Priority(step.traits().priority));
        for chunk in chunks.chunks(CHUNK_BYTES_MAX) {
            record::write(&mut posting.records, &[priority], chunk);
            posting.count += 1;
        }
        let body = move |out: &mut Vec<u8>| {
            out.u64s(place);
            posting.encode(post, out);
        };
        operation.ask(shard, STEP_CHUNKS, body, hear).await.map(|it| BlobId(it.sequence))
    };
    if long.bytes_min >= ANNOUNCED_BYTES_MIN {
        // The exact length is not known yet, so this blob is only a trial.
        let trial = upload([BlobId::NONE.0, 0, long.bytes_min], b"[").await?;
        operation.with(|runner| runner.give_up_blob(trial));
    }
    let mut length = 0;
    while !long.is_empty() {
        operation.next_turn().await;
        let piece =
            operation.with(|it| it.performer.stores.of(flow).next_piece(flow, ticket, long));
        let piece = piece.ok_or((Code::Conflict, "the attempt has ended".to_owned()))?;
        for chunks in piece.chunks(CHUNKS_PER_REQUEST * CHUNK_BYTES_MAX) {
            *blob = upload([blob.0, length, 0], chunks).await?;
            length += chunks.len() as u64;
        }
    }
    let mut posting = Posting { count: 1, ..new() };
    let attributes = step.attributes().chain([Attribute::Blob { id: *blob, length }]);
    record::write(&mut posting.records, &Vec::from_iter(attributes), b"");
    operation.ask(shard, BY_NAME, |out| posting.encode(post, out), hear).await
}

/// Passes the reply to a posting or to questions on to their sender.
fn note(performer: &mut Performer, forward: Forward, reply: &ShardReply<'_>) {
    match forward {
        Forward::Inquire(flow, inquiry) => performer.note_findings(flow, inquiry, reply.frame.body),
        Forward::Post(_, sender) => match stored_by(reply) {
            Ok(stored) => performer.note_posted(&sender, Ok(stored)),
            Err((code, why)) => performer.note_posted(&sender, Err((code, &why))),
        },
        Forward::LongStep(..) | Forward::Departures(_) => unreachable!("{APART}"),
    }
}

/// Reads where a posting is stored, or why it is not.
fn stored_by(reply: &ShardReply<'_>) -> Result<Stored, (Code, String)> {
    let (code, body) = (Code::from_number(reply.frame.header.code), reply.frame.body);
    let mut reader = Reader::new(body);
    match (code, reader.u64(), reader.u64()) {
        (Some(Code::Ok), Ok(queue), Ok(sequence)) => Ok(Stored { queue: QueueId(queue), sequence }),
        _ => Err((code.unwrap_or(Code::Malformed), String::from_utf8_lossy(body).into())),
    }
}
