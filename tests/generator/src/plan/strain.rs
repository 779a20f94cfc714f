//! The ways in which data outgrows a server. Chance alone seldom combines the sizes, requests and
//! workflow that one of them needs, so half of the large runs are set up for one.

use ringway_protocol::Kind;

use super::Operation::{self, Frame, Workflow};
use super::Plan;
use crate::draw::Attribute;

/// So many requests of a strain come for each one that the seed has chosen.
const DOMINANCE: usize = 200;

const LATE_WORKERS: &str = "
    s0 = { queue = 'a' }
    s1 = { queue = 'b', after = 's0', input = 's0' }
    s2 = { queue = 'a', after = 's1', input = 's0' }";
const SIGNALS: &str = "
    s0 = { queue = 'a' }
    s1 = { signal = true, after = 's0' }
    s2 = { signal = true, after = 's1' }
    s3 = { queue = 'b', after = 's2', input = 's1' }";
const JOIN: &str = "
    s0 = { queue = 'a', headers = { wants = 'list' } }
    s1 = { queue = 'b', after = 's0', each = 's0' }
    s2 = { queue = 'a', after = 's1', input = 's1' }";

impl Plan {
    /// Sets the run up for the strain of its seed. Any ten seeds in a row have all strains.
    pub(crate) fn strain(&mut self, seed: u64) {
        let [put, group, take] = [Kind::Put, Kind::Group, Kind::Take].map(Frame);
        let start = Workflow("start");
        match seed % 10 {
            // Each new group has an index of a backlog with many keys and tenants.
            1 => {
                self.repeat(None, [&[put], &[group, take]]);
                self.attributes = vec![Attribute::Key, Attribute::Tenant];
            }
            // Each group makes its own dead letter of a long message.
            3 => {
                self.repeat(None, [&[put, group], &[take, Frame(Kind::Nack)]]);
                (self.payload_bytes_max, self.batch_max, self.short_ms_max) = (60_000, 4, 300);
            }
            // The results of first steps pile up before any later step runs.
            5 => {
                self.repeat(Some(LATE_WORKERS), [&[start], &[take, Frame(Kind::Finish)]]);
                (self.neglected, self.short_ms_max) = (vec!["b"], 300);
            }
            // Long signals arrive before their steps.
            7 => {
                self.repeat(Some(SIGNALS), [&[start], &[Workflow("signal")]]);
                self.labels = 3_000;
            }
            // One step takes most of the memory as its input.
            9 => {
                self.repeat(Some(JOIN), [&[start], &[Workflow("show")]]);
                (self.labels, self.batch_max, self.first_fan_out) = (2, 1, 600);
            }
            _ => {}
        }
    }

    /// Makes the two phases consist mostly of these operations, on a queue or on one workflow.
    fn repeat(&mut self, definition: Option<&'static str>, phases: [&[Operation]; 2]) {
        for (weights, repeated) in self.phases.iter_mut().zip(phases) {
            let others: usize = weights.iter().map(|it| it.1).sum();
            weights.extend(repeated.iter().map(|it| (*it, DOMINANCE * others / repeated.len())));
        }
        self.queues = definition.map_or(vec!["a"], |_| vec!["a", "b", "outer.flow"]);
        (self.definition, self.phase_requests) = (definition, 1_000);
        (self.neglected, self.attributes) = Default::default();
        self.options.truncate(2);
        (self.batch_max, self.payload_bytes_max, self.result_bytes_max) = (1_000, 8, 60_000);
        (self.labels, self.names) = (1_000_000, 200);
    }
}
