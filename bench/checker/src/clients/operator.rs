//! A script for an operator. It pauses a queue, and then reads the lists of the whole server while
//! the other clients change them. Each survey must report that queue exactly once.

use ringway_protocol::{Reply, Request};
use ringway_requests::attention::Cause;
use ringway_requests::survey::{
    Connected, Consuming, ENTRIES_MAX, Listed, Place, Survey, Surveyed, id_of,
};
use ringway_requests::words::{Ask, from_json, to_json};

use super::script::{Script, Turn};

const QUEUE: &str = "watched";
const WALKS: u32 = 12;

/// The state of the script.
#[derive(Default, Debug)]
pub struct Operator {
    is_paused: bool,
    /// The finished walks over all shards. They read queues, consumers and connections in turn.
    walks: u32,
    /// How often this walk has seen the queue as paused.
    seen: usize,
}

impl Script for Operator {
    fn queues(&self) -> &'static [&'static str] {
        &[QUEUE]
    }

    fn is_done(&self) -> bool {
        self.walks == WALKS
    }

    fn ask(&mut self, turn: &mut Turn<'_, '_>) {
        self.seen = 0;
        turn.ask(Request::Declare { name: QUEUE, options: None });
    }

    fn learn(&mut self, reply: Reply<'_>, turn: &mut Turn<'_, '_>) {
        match reply {
            Reply::Declared { queue, .. } if !self.is_paused => {
                turn.ask(Request::Pause { queue, puts: true, takes: false });
            }
            Reply::Declared { .. } => self.ask_at((0, 0), turn),
            Reply::Control(page) => match self.read(page) {
                Some(next) => self.ask_at(next, turn),
                None => {
                    let is_right = !self.walks.is_multiple_of(3) || self.seen == 1;
                    turn.expect(is_right, || format!("a survey has {QUEUE} {} times", self.seen));
                    turn.outside.network.count("walks of an operator");
                    self.walks += 1;
                    turn.rest();
                }
            },
            Reply::Refused { .. } => turn.rest(),
            _ => self.is_paused = true,
        }
    }
}

impl Operator {
    fn ask_at(&self, (partition, position): Place, turn: &mut Turn<'_, '_>) {
        let survey = Survey { position, queues: 5, entries: ENTRIES_MAX, ..Survey::default() };
        let asks =
            [Ask::Survey(survey.into()), Ask::Consumers(position), Ask::Connections(position)];
        let ask = to_json(&asks[self.walks as usize % 3]);
        turn.ask(Request::Control { queue: id_of(partition), ask: &ask });
    }

    /// Returns where the walk continues after a page.
    fn read(&mut self, page: &str) -> Option<Place> {
        match self.walks % 3 {
            0 => {
                let Surveyed { entries, next, .. } = from_json(page).expect("a survey");
                let paused = entries.iter().filter(|entry| entry.cause == Cause::Paused);
                self.seen += paused.filter(|entry| entry.queue.as_deref() == Some(QUEUE)).count();
                next
            }
            1 => from_json::<Listed<Consuming>>(page).expect("consumers").next,
            _ => from_json::<Listed<Connected>>(page).expect("connections").next,
        }
    }
}
