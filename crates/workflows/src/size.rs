//! The sizes of definitions and instances: in memory, in a checkpoint, and in the log.

use std::ops::{Add, Sub};

use crate::definition::{Definition, Step};
use crate::instance::{Caller, Instance, Origin, Part, Shed, StepState};
use crate::task::{Progress, Task, Withdrawal};

/// Bytes of the change of a part and of a shed one, without the id and the encoded part.
const PART_BYTES: usize = 21;
pub(crate) const SHED_BYTES: usize = 33;
/// Bytes of the counters of an `Rc`.
pub(crate) const COUNTERS_BYTES: usize = 16;

/// The bytes that some state needs.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Size {
    /// In memory.
    pub heap: usize,
    /// In a checkpoint.
    pub checkpoint: usize,
    /// In the files with payloads.
    pub stored: usize,
}

impl Size {
    /// Returns the size of state without payloads.
    #[inline(always)]
    pub const fn new(heap: usize, checkpoint: usize) -> Self {
        Self { heap, checkpoint, stored: 0 }
    }
}

impl Add for Size {
    type Output = Self;

    #[inline(always)]
    fn add(self, Self { heap, checkpoint, stored }: Self) -> Self {
        let stored = self.stored + stored;
        Self { heap: self.heap + heap, checkpoint: self.checkpoint + checkpoint, stored }
    }
}

impl Sub for Size {
    type Output = Self;

    #[inline(always)]
    fn sub(self, Self { heap, checkpoint, stored }: Self) -> Self {
        let stored = self.stored - stored;
        Self { heap: self.heap - heap, checkpoint: self.checkpoint - checkpoint, stored }
    }
}

/// Returns the memory of a B-tree with so many entries. A node has room for eleven, of which
/// ascending keys leave six in use. Every seventh node also has twelve links.
pub const fn tree_bytes<K, V>(entries: usize) -> usize {
    let node_bytes = 11 * (size_of::<K>() + size_of::<V>()) + 30;
    // The root has its links however few entries it has.
    entries.div_ceil(6) * node_bytes + if entries > 10 { node_bytes + 96 } else { 0 }
}

impl Instance {
    /// Returns the size of an instance whose id has so many bytes.
    pub(crate) fn size(&self, id_bytes: usize) -> Size {
        let (change, origin) = (PART_BYTES + id_bytes, self.origin.as_deref());
        let caller = self.caller.as_ref().map(|it| it.queue.len() + it.correlation.len());
        let caller = caller.map(|bytes| Size::new(size_of::<Caller>() + bytes, 4 + bytes));
        let origin = origin.map(|it| it.tenant.len() + it.owner.len());
        let origin = origin.map(|it| Size::new(size_of::<Origin>() + it, change + 3 + it));
        let id = COUNTERS_BYTES + id_bytes.next_multiple_of(8);
        let lists = size_of_val(&*self.steps) + self.shed.capacity() * size_of::<Shed>();
        let shed = self.shed.len() * (SHED_BYTES + id_bytes);
        let own = Size {
            heap: id + lists + self.input.len(),
            checkpoint: 2 * change + 36 + self.input.len() + shed,
            stored: self.shed.iter().map(|it| it.length as usize).sum(),
        };
        let steps = (0..self.steps.len()).map(|at| self.step_size(at, id_bytes));
        steps.chain(caller).chain(origin).fold(own, Size::add)
    }

    /// Returns the size of all that setting a part can change, if no part is shed.
    pub(crate) fn size_around(&self, part: Part, id_bytes: usize) -> Size {
        match part {
            _ if !self.has(part) => self.size(id_bytes),
            Part::Step(at) => self.step_size(at.into(), id_bytes),
            Part::Task(at, task) => self.steps[at as usize].tasks[task as usize].size(id_bytes),
            _ => self.size(id_bytes),
        }
    }

    fn step_size(&self, at: usize, id_bytes: usize) -> Size {
        let step = &self.steps[at];
        let mut own = Size::new(step.tasks.capacity() * size_of::<Task>(), 0);
        let is_last = at + 1 == self.steps.len();
        if is_last {
            own.heap += self.withdrawals.capacity() * size_of::<Withdrawal>();
            own.checkpoint += (self.withdrawals.len() + self.ended_withdrawals as usize) * 24;
        }
        if is_last || *step != StepState::default() {
            own.checkpoint += PART_BYTES + id_bytes + 16;
        }
        step.tasks.iter().map(|task| task.size(id_bytes)).fold(own, Size::add)
    }
}

impl Task {
    fn size(&self, id_bytes: usize) -> Size {
        // The reason of a refusal is not stored.
        let stored = if self.progress == Progress::Refused { 0 } else { self.text.len() };
        Size::new(self.text.len(), PART_BYTES + id_bytes + 17 + stored)
    }
}

impl Definition {
    /// Returns the memory of a shared definition.
    pub(crate) fn heap_bytes(&self) -> usize {
        let text = |text: &Option<String>| text.as_ref().map_or(0, String::capacity);
        let steps = self.steps.iter().map(|it| {
            let lists = [&it.after, &it.after_failure, &it.after_timeout, &it.results];
            let headers = it.headers.iter().map(|(name, value)| name.capacity() + value.capacity());
            let lists = lists.map(Vec::capacity).iter().sum::<usize>() * size_of::<usize>()
                + it.headers.capacity() * size_of::<(String, String)>()
                + headers.sum::<usize>();
            it.name.capacity() + it.work.queue().map_or(0, str::len) + text(&it.task) + lists
        });
        let own = COUNTERS_BYTES + size_of::<Self>() + self.steps.capacity() * size_of::<Step>();
        own + text(&self.finished) + steps.sum::<usize>()
    }
}
