//! Finds scheduled messages that become due in a later slice than their own. The change names only
//! a sequence, so their lengths and stubs are read again, for many of them in one pass.

use std::io;
use std::ops::Range;

use ringway_protocol::record;

use super::survey::{Address, Kind, Position, Step, Survey};
use super::{Slice, Slots, unfit};
use crate::containers::varint::write_lengths;
use crate::log::changes::{Change, UNFIT};
use crate::log::logs::{SCHEDULED, priority_of};
use crate::replay::payloads::{visit_messages, write_row};

/// The list of messages may take this fraction of a slice's memory, and so may their stubs.
const SLICE_DIVISOR: u64 = 4;

struct Message {
    address: Address,
    /// The bytes of its record, or 0 if it was not found.
    length: u32,
    stub: Range<u32>,
}

/// The scheduled messages that become due next.
pub(super) struct DueMessages<'a> {
    survey: &'a Survey<'a>,
    slots: &'a Slots,
    /// In the order of their addresses.
    messages: Vec<Message>,
    stubs: Vec<u8>,
    row: Vec<u8>,
}

impl<'a> DueMessages<'a> {
    pub fn new(survey: &'a Survey<'a>, slots: &'a Slots) -> Self {
        Self { survey, slots, messages: Vec::new(), stubs: Vec::new(), row: Vec::new() }
    }

    /// Returns a change that appends the message that is due in this step to a slice.
    pub fn outlined(
        &mut self,
        step: &Step<'_>,
        sequence: u64,
        slice: &Slice,
    ) -> io::Result<Change<'_>> {
        let address = (step.slot, sequence);
        let mut found = self.find(address);
        if found.is_none() {
            let bytes_max = (slice.bytes_max / SLICE_DIVISOR).min(1 << 30) as usize;
            self.list(step.position, bytes_max / size_of::<Message>())?;
            while !self.read(bytes_max)? {
                self.list(step.position, self.messages.len() / 2)?;
            }
            found = self.find(address);
        }
        let Message { length, stub, .. } = &self.messages[found.ok_or_else(|| unfit(UNFIT))?];
        let stub = &self.stubs[stub.start as usize..stub.end as usize];
        let (record, _) = record::first(stub).ok_or_else(|| unfit(UNFIT))?;
        self.row.clear();
        write_row(&mut self.row, 1, 0, Some(sequence), stub);
        write_lengths(&mut self.row, (1, *length));
        let queue = slice.store.catalog.at(step.slot);
        let sequence = queue.logs.next_sequence(record.traits().priority.into());
        Ok(Change::Outlined { queue: queue.id, sequence, rows: &self.row })
    }

    fn find(&self, address: Address) -> Option<usize> {
        let found = self.messages.binary_search_by_key(&address, |it| it.address).ok();
        found.filter(|index| self.messages[*index].length > 0)
    }

    /// Lists the next messages that become due, at least one.
    fn list(&mut self, from: Position, most: usize) -> io::Result<()> {
        self.messages = Vec::new();
        self.messages.reserve_exact(most);
        let (mut scan, mut has_room) = (self.survey.scan(self.slots, from), true);
        while has_room && scan.read_next(|block| block.has(Kind::Named, self.slots))? {
            has_room = scan.visit(|step| {
                if let Change::Due { queue, sequence } = step.change {
                    let address = (queue, sequence);
                    self.messages.push(Message { address, length: 0, stub: 0..0 });
                }
                Ok(self.messages.len() < most)
            })?;
        }
        self.messages.sort_unstable_by_key(|it| it.address);
        Ok(())
    }

    /// Reads the listed messages. Returns false if their stubs have too many bytes.
    fn read(&mut self, bytes_max: usize) -> io::Result<bool> {
        let Self { survey, slots, messages, stubs, .. } = self;
        stubs.clear();
        let addresses = messages[0].address..=messages[messages.len() - 1].address;
        let (mut scan, mut fits) = (survey.scan(slots, Position::default()), true);
        while fits && scan.read_next(|block| block.meets(Kind::Delay, addresses.clone()))? {
            fits = scan.visit(|step| {
                if let Change::Stored { sequence, .. }
                | Change::Held { sequence, .. }
                | Change::Outlined { sequence, .. } = step.change
                    && priority_of(sequence) == SCHEDULED
                {
                    let from = messages.partition_point(|it| it.address < (step.slot, sequence));
                    let mut rest = messages[from..].iter_mut().peekable();
                    let visited = visit_messages(&step.change, |first, alike| {
                        let end = (step.slot, first + u64::from(alike.count));
                        while let Some(message) = rest.next_if(|it| it.address < end) {
                            if !stubs.ends_with(alike.stub) {
                                stubs.extend_from_slice(alike.stub);
                            }
                            let start = stubs.len() - alike.stub.len();
                            message.stub = start as u32..stubs.len() as u32;
                            message.length = alike.length;
                        }
                    });
                    visited.map_err(unfit)?;
                }
                Ok(stubs.len() <= bytes_max || messages.len() == 1)
            })?;
        }
        Ok(fits)
    }
}
