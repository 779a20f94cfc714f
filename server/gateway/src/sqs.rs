//! Amazon SQS, in its JSON and its Query protocol. `docs/sqs.md` describes it for users.
//!
//! | module | job |
//! |---|---|
//! | `signature` | finds the user of a request |
//! | `input`, `output`, `fault` | both protocols, so that each action is written once |
//! | `message`, `attributes` | how a message and a queue of SQS are stored |
//! | `urls` | how requests and answers name a queue |
//! | `counts` | the metrics |
//! | `sending`, `receiving`, `admin`, `policy`, `moves` | the actions |
//!
//! All state is in the queues. A shard only remembers their definitions, as it does their names.

mod admin;
mod attributes;
mod counts;
mod fault;
mod input;
mod message;
mod moves;
mod output;
mod policy;
mod receiving;
mod sending;
mod signature;
mod urls;

pub use counts::AllCounts;
pub use signature::{AccessKey, AccessKeys, Signer};

use crate::browsers;
use crate::front::is_account;
use crate::http::body;
use crate::queues::{Queues, random_id};
use crate::response::{Body, Owed};
use attributes::Queue;
use bumpalo::Bump;
use counts::{Action, Counts};
use fault::{Fault, Kind};
use http::request::Parts;
use http::{HeaderName, Method, Response, header};
use hyper::body::Incoming;
use input::Value;
use output::{Output, Uuid};
use ringway_requests::queues::Ask;
use ringway_shards::executor::Handle;
use signature::Signature;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use urls::{name_in, queue_in};

/// The header with the action of a request in JSON, and how its value begins.
const TARGET: HeaderName = HeaderName::from_static("x-amz-target");
const SERVICE: &str = "AmazonSQS.";
/// The region of requests whose signature names none.
const REGION: &str = "us-east-1";
/// Bytes of a message with its attributes, and of a batch.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// Bytes of a body with messages, for each byte of which JSON can need six, and of other bodies.
const LONG_BODY_BYTES_MAX: u64 = 6 * MESSAGE_BYTES_MAX as u64 + BODY_BYTES_MAX;
const BODY_BYTES_MAX: u64 = 128 << 10;
/// Bytes that are hashed or escaped before other connections get their turn.
const STEP_BYTES: usize = 16 << 10;
/// Bytes with which the arena of a request begins at most.
const ARENA_BYTES_MAX: usize = 8 << 10;
/// Queues that a shard remembers; beyond that it begins anew.
const KNOWN_MAX: usize = 4_096;

/// What the requests of one shard share.
pub struct State {
    keys: AccessKeys,
    counts: Arc<Counts>,
    /// Queues by name, each with the number of renames for which it is valid.
    known: RefCell<HashMap<String, (Rc<Queue>, u64)>>,
    /// The last id and the distance to the next one. Both begin at random.
    ids: Cell<(u128, u128)>,
}

impl State {
    pub fn new(keys: AccessKeys, all_counts: AllCounts) -> Self {
        let random = || u128::from_str_radix(&random_id(), 16).expect("it has 32 digits");
        let (counts, ids) = (all_counts.for_shard(), Cell::new((random(), random() | 1)));
        Self { keys, counts, known: RefCell::default(), ids }
    }

    pub(crate) fn new_id(&self) -> Uuid {
        let (last, step) = self.ids.get();
        self.ids.set((last.wrapping_add(step), step));
        Uuid::random(last)
    }
}

/// Returns true if a request looks like one of SQS.
pub fn claims(head: &Parts) -> bool {
    let begins = |name, start: &str| text(head, name).is_some_and(|it| it.starts_with(start));
    let path = head.uri.path();
    if path.starts_with("/v1/") || !matches!(head.method, Method::GET | Method::POST) {
        return false;
    }
    begins(TARGET, SERVICE)
        || begins(header::AUTHORIZATION, signature::ALGORITHM)
        || path.split('/').any(is_account)
        || head.uri.query().is_some_and(|it| it.split('&').any(|it| it.starts_with("Action=")))
        || (path == "/" || path.starts_with("/queue/"))
            && begins(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
}

/// Answers a request, unless it turns out to be none of SQS.
pub async fn answer(
    queues: &mut Queues,
    head: &Parts,
    body: &mut Incoming,
) -> Option<Response<Body>> {
    let target = text(head, TARGET).and_then(|target| target.strip_prefix(SERVICE));
    let mut out = Output::new(target.is_none(), queues.shard.sqs.new_id());
    let mut action = Action::named(target.unwrap_or_default());
    let done = carry_out(queues, head, target, body, &mut out, &mut action).await;
    let error = done.as_ref().err().map(|fault| fault.kind);
    if error == Some(Kind::UnknownOperation) && head.uri.path() == "/" {
        return None;
    }
    queues.shard.sqs.counts.add(action, error);
    Some(match done {
        Ok(owed) => out.response(owed),
        Err(fault) => out.refusal(&fault),
    })
}

async fn carry_out(
    queues: &mut Queues,
    head: &Parts,
    target: Option<&str>,
    body: &mut Incoming,
    out: &mut Output,
    counted: &mut Action,
) -> Result<Option<Owed>, Fault> {
    // Even a link is a request of the Query protocol.
    if browsers::is_browser(&head.headers) {
        return Err(Kind::AccessDenied.with("SQS is not served to browsers."));
    }
    queues.check_leader()?;
    let signature = Signature::of(head);
    let signer = signature::admit(queues, head, signature.as_ref())?;
    let is_short = target.is_some_and(|action| !action.starts_with("SendMessage"));
    let bytes_max = if is_short { BODY_BYTES_MAX } else { LONG_BODY_BYTES_MAX };
    let (body, _share) = body::read(queues, body, bytes_max).await?;
    if let Some((signer, signature)) = signer.as_ref().zip(signature.as_ref()) {
        Box::pin(signer.log_in(queues, signature, head, &body)).await?;
    }
    let arena = &Bump::with_capacity(ARENA_BYTES_MAX.min(2 * body.len()));
    let input = match target {
        Some(_) => Value::of_json(&body, arena)?,
        None => Value::of_query(head.uri.query().unwrap_or_default(), &body, arena)?,
    };
    let action = target.or(input.text("Action")?).ok_or(Kind::UnknownOperation.with(""))?;
    if target.is_none() {
        *counted = Action::named(action);
    }
    if action == "ReceiveMessage" {
        queues.session.begin_receive();
    }
    let region = signature.as_ref().and_then(Signature::region).unwrap_or(REGION);
    let sender = signer.as_ref().map_or("", |signer| signer.user());
    let call = Call { queues, head, input: &input, arena, region, sender };
    if target.is_none()
        && queue_in(head.uri.path()).is_some()
        && matches!(action, "CreateQueue" | "ListQueues")
    {
        return Err(Fault::action(action));
    }
    out.begin(action);
    let mut done = call.act(action, out).await;
    if done.as_ref().is_err_and(|fault| fault.kind == Kind::NoSuchQueue) {
        // The name may stand for a new queue by now.
        queues.shard.sqs.known.borrow_mut().remove(call.queue_name().unwrap_or_default());
        out.begin(action);
        done = call.act(action, out).await;
    }
    out.end(action);
    done
}

fn text(head: &Parts, name: HeaderName) -> Option<&str> {
    head.headers.get(name)?.to_str().ok()
}

/// Returns the host and port under which the client knows the server.
fn host(head: &Parts) -> &str {
    text(head, header::HOST).or(head.uri.authority().map(|it| it.as_str())).unwrap_or("localhost")
}

/// A request whose user is known.
struct Call<'a> {
    queues: &'a Queues,
    head: &'a Parts,
    input: &'a Value<'a>,
    /// Holds the parameters, and texts that are made from them.
    arena: &'a Bump,
    region: &'a str,
    /// The user who signed the request. Empty if no signature was checked.
    sender: &'a str,
}

impl<'a> Call<'a> {
    async fn act(&self, action: &str, out: &mut Output) -> Result<Option<Owed>, Fault> {
        match action {
            "SendMessage" => self.send(out).await?,
            "SendMessageBatch" => Box::pin(self.send_batch(out)).await?,
            "ReceiveMessage" => return Box::pin(self.receive(out)).await,
            "DeleteMessage" | "ChangeMessageVisibility" => self.settle(action).await?,
            "DeleteMessageBatch" | "ChangeMessageVisibilityBatch" => {
                self.settle_batch(action, out).await?
            }
            _ => Box::pin(self.administer(action, out)).await?,
        }
        Ok(None)
    }

    async fn administer(&self, action: &str, out: &mut Output) -> Result<(), Fault> {
        match action {
            "CreateQueue" => self.create_queue(out).await,
            "GetQueueUrl" => self.get_queue_url(out).await,
            "ListQueues" => self.list_queues(out).await,
            "DeleteQueue" => self.delete_queue().await,
            "PurgeQueue" => self.purge_queue().await,
            "GetQueueAttributes" => self.get_attributes(out).await,
            "SetQueueAttributes" => self.set_attributes().await,
            "ListQueueTags" => self.list_tags(out).await,
            "TagQueue" => self.tag().await,
            "UntagQueue" => self.untag().await,
            "AddPermission" => self.add_permission().await,
            "RemovePermission" => self.remove_permission().await,
            "ListDeadLetterSourceQueues" => self.list_sources(out).await,
            "StartMessageMoveTask" => self.start_move(out).await,
            "ListMessageMoveTasks" => self.list_moves(out).await,
            "CancelMessageMoveTask" => self.cancel_move(out).await,
            _ => Err(Fault::action(action)),
        }
    }

    /// Returns the queue of the request, with the settings that messages need.
    async fn queue(&self) -> Result<Rc<Queue>, Fault> {
        let (name, Queues { session, .. }) = (self.queue_name()?, self.queues);
        let (known, renames) = (&self.queues.shard.sqs.known, session.renames(name));
        if let Some((queue, _)) = known.borrow().get(name).filter(|(_, then)| *then == renames)
            && session.shows(name)
        {
            return Ok(queue.clone());
        }
        let queue = Rc::new(Queue::of(&Box::pin(self.look_up(name)).await?));
        let mut known = known.borrow_mut();
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        known.insert(name.to_owned(), (queue.clone(), renames));
        Ok(queue)
    }

    /// Reads the current definition of a queue.
    async fn look_up<'n>(&self, name: &'n str) -> Result<attributes::Defined<'n>, Fault> {
        if ringway_protocol::name::is_internal(name) {
            return Err(Fault::no_queue());
        }
        let read = async |id| Ok((id, self.queues.ask_about(id, Ask::Definition {}).await?));
        let (id, definition) = self.queues.on_existing(name, read).await?;
        Ok(attributes::Defined { id, name, definition })
    }
}

/// Hashes bytes, and lets other connections be served meanwhile.
async fn in_steps(bytes: &[u8], executor: &Handle, mut hash: impl FnMut(&[u8])) {
    for step in bytes.chunks(STEP_BYTES) {
        hash(step);
        if step.len() == STEP_BYTES {
            executor.pause().await;
        }
    }
}

#[cfg(test)]
mod tests;
