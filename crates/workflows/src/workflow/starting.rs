//! Starts instances, by a request or by a message, and chooses their ids.

use std::num::NonZeroU32;
use std::rc::Rc;

use ringway_protocol::record::{OWNER, check_label};
use ringway_protocol::{Code, Record, Rejection};

use super::{Marks, Recorder, Refused, Send, Workflow, part_hash, refused};
use crate::advance::Now;
use crate::instance::{Caller, Instance, Origin, Part};
use crate::messages::{ID_BYTES_MAX, answer, is_id};

/// What an instance is started with.
#[derive(Clone)]
pub(super) struct Beginning<'a> {
    /// `None` if it is too long.
    pub input: Option<&'a [u8]>,
    pub caller: Option<Caller>,
    pub origin: Origin,
}

/// Returns the origin of the instance that a message starts.
pub(super) fn origin_of(message: &Record<'_>) -> Origin {
    let text = |label: Option<&[u8]>| {
        let label = label.filter(|it| check_label(it).is_ok()).unwrap_or_default();
        String::from_utf8_lossy(label).into()
    };
    let (tenant, owner) = (text(message.tenant()), text(message.header(OWNER)));
    Origin { tenant, priority: message.traits().priority, owner, stops: false }
}

impl Workflow {
    /// Starts an instance. Returns false if there is one with this id.
    pub(super) fn start(
        &mut self,
        id: &str,
        Beginning { input, caller, origin }: Beginning<'_>,
        now: Now,
        record: Recorder<'_>,
    ) -> Result<bool, Refused> {
        if !is_id(id) {
            let sentence = format!("the id of an instance has 1 to {ID_BYTES_MAX} bytes of text");
            return Err(refused(Code::InvalidName, sentence));
        }
        if let Some(old) = self.origin(id) {
            old.check_repeat(&origin.tenant, &origin.owner)?;
            self.check_input(id, input.unwrap_or_default())?;
            return Ok(false);
        }
        self.defined()?;
        let (version, last) = self.versions.iter_mut().next_back().expect("it was just found");
        let definition = last.definition.as_ref().expect("a workflow in use has definitions");
        let (of, input_or_none) = ((*version, &**definition), input.unwrap_or_default());
        let mut instance = Instance::new(of, now.wall_ms, caller, input_or_none);
        instance.origin = (origin != Origin::default()).then(|| origin.into());
        last.instances += 1;
        let shared: Rc<str> = id.into();
        self.mark(&shared, Marks::default(), Marks::of(id, &instance));
        self.instances.insert(shared, instance);
        self.change(id, now, record, |turn| {
            turn.changed.extend([Part::Head, Part::Input, Part::Origin]);
            match input {
                Some(_) => turn.advance(),
                None => turn.refuse_input(),
            }
        });
        Ok(true)
    }

    /// Refuses a start that has the id of an instance with another input.
    ///
    /// # Errors
    /// `Conflict`.
    pub fn check_input(&self, id: &str, input: &[u8]) -> Result<(), Rejection> {
        let known = self.instances.get(id).and_then(|instance| instance.input_hash(id));
        let known = known.or_else(|| self.packed.get(id)?.input_hash());
        if known.is_some_and(|it| it != short_hash(part_hash(id, input))) {
            let sentence = "an instance with another input has this id: choose another id";
            return Err(Rejection::new(Code::Conflict, sentence));
        }
        Ok(())
    }

    /// Starts an instance for a message. Unless its producer has chosen an id, that is the
    /// correlation or the sequence, and a number is appended if that is in use. Returns true if
    /// the start is dropped, and has no caller that could be told.
    pub(super) fn start_by_message(
        &mut self,
        id: Option<&str>,
        sequence: u64,
        beginning: Beginning<'_>,
        now: Now,
        record: Recorder<'_>,
    ) -> bool {
        let as_id = |bytes| std::str::from_utf8(bytes).ok().filter(|id| is_id(id));
        let caller = beginning.caller.clone();
        let id = id.map(str::to_owned).unwrap_or_else(|| {
            let correlation = caller.as_ref().and_then(|caller| as_id(&caller.correlation));
            let first = correlation.map_or_else(|| sequence.to_string(), str::to_owned);
            let others = (1..).map(|number| format!("{sequence}-{number}"));
            let mut ids = [first].into_iter().chain(others);
            ids.find(|id| self.origin(id).is_none()).expect("there are more numbers")
        });
        let is_new = self.start(&id, beginning, now, record) == Ok(true);
        let is_unnoticed = !is_new && caller.is_none();
        // Another caller does not get the result, because it may not be allowed to read it.
        let first = self.instances.get(&*id).and_then(|instance| instance.caller.as_deref());
        let is_first = |caller: &Caller| {
            Some(caller) == first || self.packed.get(&id).is_some_and(|it| it.has_caller(caller))
        };
        if let Some(caller) = caller.filter(|caller| !is_new && !is_first(caller)) {
            let why = format!("the workflow has an instance '{id}' already");
            let answer = answer(&caller, &id, true, why.as_bytes());
            self.rebuffs.extend(answer.map(Send::without_task));
        }
        is_unnoticed
    }
}

impl Instance {
    /// Returns a hash of its input, unless that is lost.
    pub(crate) fn input_hash(&self, id: &str) -> Option<NonZeroU32> {
        let shed = self.shed.iter().find(|it| it.part == Part::Input.number()).map(|it| it.hash);
        shed.or_else(|| (!self.is_damaged).then(|| part_hash(id, &self.input))).map(short_hash)
    }
}

fn short_hash(hash: u64) -> NonZeroU32 {
    NonZeroU32::new(hash as u32).unwrap_or(NonZeroU32::MIN)
}
