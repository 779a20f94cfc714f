//! Compiles the JSON code of requests and replies once, in this crate.
//!
//! A crate calls the instances of [`from_json`] and [`to_json`] that its dependencies have. Without
//! this list, the client, the gateway and the shards would each compile and optimize their own.

use ringway_workflows::words as workflows;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::words::{from_json, to_json};
use crate::{definition, moves, queues, words};

fn both_ways<T: Serialize + DeserializeOwned>(json: &str) -> Option<String> {
    Some(to_json(&from_json::<T>(json).ok()?))
}

#[used]
static INSTANCES: &[fn(&str) -> Option<String>] = &[
    both_ways::<definition::Patch>,
    both_ways::<moves::Portion>,
    both_ways::<moves::Task>,
    both_ways::<queues::Definition>,
    both_ways::<queues::OwnLease>,
    both_ways::<Vec<queues::Found>>,
    both_ways::<Vec<queues::MoveTask>>,
    both_ways::<crate::usage::Usage>,
    both_ways::<words::Ask>,
    both_ways::<words::Defined>,
    both_ways::<words::FullRule>,
    both_ways::<words::FullSchedule>,
    both_ways::<words::History>,
    both_ways::<words::Job>,
    both_ways::<words::Moved>,
    both_ways::<words::Page>,
    both_ways::<words::Schedule>,
    both_ways::<words::Watched>,
    both_ways::<workflows::Defined>,
    both_ways::<workflows::Page>,
    both_ways::<workflows::State>,
];
