//! Begins the moves of clients, and gives their messages to the operations that carry them.

use ringway_protocol::bytes::{Reader, text};
use ringway_protocol::limits::ATTRIBUTE_VALUE_BYTES_MAX;
use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_protocol::{
    Code, Frame, Header, Kind, Permission, QueueId, Record, Rejection, Request,
};
use ringway_requests::moves::Portion;
use ringway_requests::words::{Move, from_json, to_json};
use ringway_workflows::Refused;

use super::{Asker, Performed, Performer};
use crate::origin::Origin;
use crate::path::operations::among::answer;
use crate::queue::Return;
use crate::world::Outgoing;

/// Queues of one shard in which a dead letter is searched. Their names fit into one frame.
const HOLDERS_MAX: usize = 1_024;

const NO_HEADER: Rejection =
    Rejection::new(Code::InvalidOption, "no header has such a name and value");

impl Performer {
    /// Returns the reply, or `None` if it follows as an answer. The queues to which dead letters
    /// return are checked when the move finds them.
    pub(super) fn begin_move(
        &mut self,
        origin: Origin,
        queue: QueueId,
        wanted: Move,
    ) -> Result<Option<String>, Refused> {
        let (user, store) = (origin.identity.user, self.stores.get(queue));
        if let Some((name, value)) = &wanted.header
            && (name.is_empty() || name.len() + value.len() >= ATTRIBUTE_VALUE_BYTES_MAX)
        {
            return Err(NO_HEADER.into());
        }
        let mut names = Vec::from_iter(wanted.to.clone());
        if wanted.dead_letters {
            names.push([store.name(queue)?, DEAD_LETTER_SUFFIX].concat());
        }
        for name in names {
            self.gate.check(user, Some(Permission::Administer), &name).map_err(|why| Refused {
                code: why.code,
                sentence: format!("{name:.255}: {}", why.sentence),
            })?;
        }
        if !store.has_move(queue, &wanted.id) {
            self.may_put()?;
        }
        let user = self.gate.name_of(user);
        Ok(self.stores.of(queue).move_and_wait(queue, wanted, user, origin, self.now)?)
    }

    /// Answers the request `PORTION` of an operation.
    pub(crate) fn serve_move(
        &mut self,
        asker: Asker,
        frame: Frame<'_>,
        out: &mut Outgoing,
    ) -> Performed {
        let served = self.write_portion(frame, out).map(|()| Performed::Answered);
        served.unwrap_or_else(|why| self.park_or_refuse(asker, frame, Some(Kind::Move), why, out))
    }

    /// Carries out the request `MOVED` of an operation.
    pub(crate) fn settle_moved(&mut self, frame: Frame<'_>) -> Result<(), Rejection> {
        let header = Header { kind: Kind::Ack as u8, ..frame.header };
        let Request::Ack(moved) = Request::decode(Frame { header, ..frame })? else {
            unreachable!("the kind was set")
        };
        self.stores.of(moved.queue).settle_moved(&moved, self.now);
        Ok(())
    }

    /// Returns the reply to the request `HOLDERS` of an operation.
    pub(crate) fn holders_of_letter(&self, wanted: &str) -> String {
        let names: Vec<String> = from_json(wanted).expect("shards speak one protocol");
        let all = self.stores.iter().flat_map(|store| store.holders_of_letter(&names[1..]));
        to_json(&Vec::from_iter(all.take(HOLDERS_MAX)))
    }

    /// Adds a message that has left another queue to a queue of this shard.
    pub fn enqueue_moved(
        &mut self,
        queue: QueueId,
        record: &Record<'_>,
        how: Return,
    ) -> Result<(), Rejection> {
        self.may_add_to(queue)?;
        self.stores.of(queue).put_moved(queue, record, how, self.now)?;
        self.stats().puts.add(1);
        Ok(())
    }

    /// Returns the queue whose dead letters this queue receives. If that is a part of a spread
    /// queue, returns the id of the whole queue.
    fn base_of(&self, dead_letters: QueueId) -> Option<QueueId> {
        let base = self.stores.get(dead_letters).base_of(dead_letters).ok()?;
        Some(self.spreads.whole(base).unwrap_or(base))
    }

    fn write_portion(&mut self, frame: Frame<'_>, out: &mut Outgoing) -> Result<(), Rejection> {
        let mut reader = Reader::new(frame.body);
        let queue = QueueId(reader.u64()?);
        if reader.is_empty() {
            let spans = to_json(&self.stores.get(queue).spans(queue)?);
            answer(out, frame.header, |out| out.extend_from_slice(spans.as_bytes()));
            return Ok(());
        }
        let mut portion: Portion =
            from_json(text(reader.rest())?).expect("shards speak one protocol");
        self.stores.of(queue).lease_portion(queue, &mut portion, self.now, &mut self.taken)?;
        let (rest, base) = (to_json(&portion), self.base_of(queue).map_or(0, |base| base.0));
        answer(out, frame.header, |out| {
            let words = [self.taken.lease.0, base, rest.len() as u64].map(u64::to_le_bytes);
            out.extend_from_slice(words.as_flattened());
            out.extend_from_slice(rest.as_bytes());
            self.taken.runs.drain(..).for_each(|run| out.extend_from_slice(&run.slice));
        });
        Ok(())
    }
}
