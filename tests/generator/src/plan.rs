//! What a seed chooses at its start and stays with: some operations, kinds of queues, options and
//! attributes. A run with all of them would never remain in one state for long.

mod strain;

use ringway_checker::chance::Chance;
use ringway_protocol::Kind;
use ringway_requests::definition::{OPTIONS, QueueOption};
use ringway_requests::operations;

use crate::draw::Attribute;

/// The queues of each kind. Workflows have their steps in the first two.
pub(crate) const QUEUES: [&str; 11] = [
    "a",
    "b",
    "c",
    "a.dead",
    "b.dead",
    "c.fifo",
    "outer.flow",
    "inner.flow",
    "outer.flow.dead",
    "ringway-replies/r",
    ringway_protocol::name::REPORTS,
];

/// Workflows of which each is too small to fill a server.
const SMALL_WORKFLOWS: &str =
    "0.flow 1.flow 2.flow 3.flow 4.flow 5.flow 6.flow 7.flow 8.flow 9.flow";

/// A row of one of the three tables of requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// A kind of frame that carries no JSON operation.
    Frame(Kind),
    /// An operation of job control, by its name.
    Control(&'static str),
    /// An operation of workflows, by its name.
    Workflow(&'static str),
}

impl Operation {
    /// Returns the rows of all tables.
    pub fn all() -> impl Iterator<Item = Self> {
        let kinds = Kind::ALL.into_iter().filter(|it| !operations::has_operation(*it as u8));
        let control = operations::Operation::CONTROL.iter().map(|it| Self::Control(it.name));
        let workflow = operations::Operation::WORKFLOW.iter().map(|it| Self::Workflow(it.name));
        kinds.map(Self::Frame).chain(control).chain(workflow)
    }

    fn key(self) -> (u8, &'static str) {
        match self {
            Self::Frame(kind) => (kind as u8, ""),
            Self::Control(name) => (Kind::Control as u8, name),
            Self::Workflow(name) => (Kind::Workflow as u8, name),
        }
    }
}

impl Ord for Operation {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.key().cmp(&other.key())
    }
}

impl PartialOrd for Operation {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// How large requests get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scale {
    /// Few and short messages, and times of milliseconds, for the simulator.
    Small,
    /// Enough to fill the memory and the disk of a small server.
    Large,
}

/// The choices of a seed.
pub struct Plan {
    pub(crate) scale: Scale,
    /// The weights of the operations in the two phases of the run, which alternate.
    phases: [Vec<(Operation, usize)>; 2],
    phase_requests: u64,
    /// The names of the queues.
    pub queues: Vec<&'static str>,
    /// The queues that get no consumer before the drain.
    pub(crate) neglected: Vec<&'static str>,
    pub(crate) options: Vec<&'static QueueOption>,
    pub(crate) attributes: Vec<Attribute>,
    pub(crate) connections: usize,
    /// The most unanswered requests of a connection.
    pub(crate) depth: usize,
    /// The most messages of a put or a take, and items of a fan-out.
    pub(crate) batch_max: usize,
    pub(crate) payload_bytes_max: usize,
    pub(crate) result_bytes_max: usize,
    /// The number of different ids, keys and tenants, and that of groups and schedules.
    pub(crate) labels: usize,
    pub(crate) names: usize,
    /// The longest delay, lease or wait that the drain can wait for.
    pub(crate) short_ms_max: usize,
    /// The definition of all workflows, unless each is drawn.
    pub(crate) definition: Option<&'static str>,
    /// The items of the first list that the drain returns.
    pub(crate) first_fan_out: usize,
}

impl Plan {
    pub(crate) fn draw(scale: Scale, chance: &mut Chance) -> Self {
        let is_large = scale == Scale::Large;
        let mut size = |small: &[usize], large| chance.pick(if is_large { large } else { small });
        let batch_max = size(&[1, 4, 4, 30], &[4, 100, 1_000, 1_000]);
        let payload_bytes_max = size(&[8, 8, 300, 3_000], &[8, 8, 1_000, 60_000]);
        let result_bytes_max = size(&[8, 8, 3_000], &[8, 3_000, 60_000, 60_000]);
        let labels = size(&[2, 5, 20, 1_000], &[5, 5_000, 1_000_000, 1_000_000]);
        let names = size(&[1, 2, 4], &[2, 4, 200]);
        let short_ms_max = size(&[3, 30, 300], &[3, 30, 300]);
        let phase_requests = size(&[50, 300], &[300, 5_000]) as u64;
        let mut queues = vec![QUEUES[0]];
        queues.extend(some(&QUEUES[1..], chance));
        let has_workflows = chance.once_in(3);
        queues.extend(["b", "outer.flow"].into_iter().filter(|_| has_workflows));
        if is_large && has_workflows && chance.once_in(2) {
            queues.extend(SMALL_WORKFLOWS.split(' '));
        }
        let chosen = some(&Vec::from_iter(Operation::all()), chance);
        let phases = [(); 2].map(|()| weights(&chosen, has_workflows, chance));
        Self {
            scale,
            phases,
            phase_requests,
            neglected: chance.few(&queues, 1),
            queues,
            options: some(&Vec::from_iter(OPTIONS), chance),
            attributes: some(Attribute::ALL, chance),
            connections: chance.between(1, 4) as usize,
            // Real waits would hold up a connection with few requests.
            depth: chance.pick(&[1, 2, 8, 32]) * if is_large { 8 } else { 1 },
            batch_max,
            payload_bytes_max,
            result_bytes_max,
            labels,
            names,
            short_ms_max,
            definition: None,
            first_fan_out: 3,
        }
    }

    /// Draws the operation that follows so many requests.
    pub(crate) fn next_operation(&self, requests: u64, chance: &mut Chance) -> Operation {
        let weights = &self.phases[(requests / self.phase_requests % 2) as usize];
        let mut left = chance.below(weights.iter().map(|it| it.1).sum());
        let mut rows = weights.iter();
        let found =
            rows.find(|(_, weight)| left.checked_sub(*weight).map(|it| left = it).is_none());
        found.expect("the number is below the sum").0
    }
}

/// Returns a tenth, a quarter or half of the values.
fn some<T: Copy>(values: &[T], chance: &mut Chance) -> Vec<T> {
    let one_in = chance.pick(&[2, 4, 4, 10]);
    values.iter().copied().filter(|_| chance.once_in(one_in)).collect()
}

/// Gives the chosen operations weights, and adds those without which nothing happens.
fn weights(
    chosen: &[Operation],
    has_workflows: bool,
    chance: &mut Chance,
) -> Vec<(Operation, usize)> {
    use Operation::{Control, Frame, Workflow};
    let mut weights = Vec::from_iter(chosen.iter().map(|it| (*it, chance.pick(&[1, 1, 4, 16]))));
    let share = 1 + weights.iter().map(|it| it.1).sum::<usize>() / 4;
    weights.extend([(Control("alter"), 1 + share / 8), (Frame(Kind::Group), 1)]);
    if chosen.iter().any(|it| matches!(it, Control(name) if name.ends_with("_schedule"))) {
        weights.push((Control("set_schedule"), 2));
    }
    weights.extend(has_workflows.then_some((Workflow("signal"), 1)));
    let starts = has_workflows.then_some(Workflow("start"));
    for basic in [Kind::Put, Kind::Take, Kind::Finish].map(Frame).into_iter().chain(starts) {
        weights.push((basic, share * chance.pick(&[1, 2, 8])));
    }
    weights
}

impl std::fmt::Debug for Plan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let options = Vec::from_iter(self.options.iter().map(|it| it.name));
        let Self { queues, attributes, batch_max, payload_bytes_max, result_bytes_max, .. } = self;
        write!(
            f,
            "queues {queues:?}, options {options:?}, attributes {attributes:?}, up to {batch_max} \
             messages of {payload_bytes_max} bytes, results of {result_bytes_max} bytes"
        )
    }
}
