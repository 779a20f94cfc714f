//! Records attempts to store messages, and checks their replies.

use super::event::{Batch, Place, Stretch};
use super::state::{Outcome, Publish, Put, SCHEDULED, band};
use super::switch::During;
use super::{Checker, Verdict};

impl Checker {
    pub(super) fn put_asked(
        &mut self,
        (connection, order): (u64, u64),
        asked_ns: u64,
        batch: Batch,
    ) -> usize {
        let Batch { queue, messages, producer } = batch;
        let put = self.puts.len();
        for message in &messages {
            self.messages.entry(*message).or_default().sent = true;
            self.queue(queue).holdings.entry(*message).or_default().puts.push(put);
        }
        let asked =
            Put { connection, queue, messages, producer, asked_ns, order, ..Put::default() };
        self.puts.push(asked);
        put
    }

    /// Records a publish as one put for each queue that may be bound to the topic. Returns the
    /// indexes of these puts.
    pub(super) fn publish_asked(&mut self, publish: Publish) -> Vec<usize> {
        for message in &publish.messages {
            self.messages.entry(*message).or_default().sent = true;
        }
        self.put_into_bound(publish.during(publish.asked_ns), publish)
    }

    /// Returns the queues that may have been bound to a topic at some time in `during`.
    fn may_be_bound(&self, topic: u64, during: During) -> Vec<u64> {
        let bindings = self.topics.get(&topic).into_iter().flatten();
        let bound = bindings.filter(|(_, binding)| binding.may_be_on(during));
        bound.map(|(queue, _)| *queue).collect()
    }

    pub(super) fn published(&mut self, publish: Publish, at_ns: u64, matched: u32, stored: u32) {
        let (topic, during) = (publish.topic, publish.during(at_ns));
        // Replies since the request may show that some of these queues were not bound.
        let bound = self.may_be_bound(topic, during);
        let is_bound = |put: &usize| bound.contains(&self.puts[*put].queue);
        let (puts, others): (Vec<_>, Vec<_>) = publish.puts.into_iter().partition(is_bound);
        for put in others {
            self.puts[put].outcome = Outcome::Refused;
        }
        let all = self.put_into_bound(during, Publish { puts, ..publish });
        let sure = |queue: &u64| {
            let binding = self.topics.get(&topic).and_then(|bindings| bindings.get(queue));
            self.queues[queue].deletions == 0
                && binding.is_some_and(|binding| binding.surely(true, 0, during))
        };
        let sure: Vec<usize> =
            all.iter().copied().filter(|put| sure(&self.puts[*put].queue)).collect();
        if (matched as usize) < sure.len() || matched as usize > all.len() {
            let sentence = format!(
                "what was published to topic {topic} reached {matched} queues, of {} bound",
                sure.len()
            );
            let few = (matched as usize) < sure.len();
            self.violation(if few { Verdict::Lost } else { Verdict::Phantom }, sentence);
        }
        for put in &all {
            self.puts[*put].answered_ns = Some(at_ns);
        }
        if stored == matched {
            for put in sure {
                self.puts[put].outcome = Outcome::Somewhere;
                self.expect_somewhere(put);
            }
        }
        if stored == 0 {
            all.iter().for_each(|put| self.put_refused(*put));
        }
    }

    /// Adds a put for each further queue that may have been bound in `during`. Returns all puts of
    /// the publish.
    fn put_into_bound(&mut self, during: During, publish: Publish) -> Vec<usize> {
        let Publish { from, topic, messages, asked_ns, mut puts } = publish;
        for queue in self.may_be_bound(topic, during) {
            if puts.iter().all(|put| self.puts[*put].queue != queue) {
                let batch = Batch { queue, messages: messages.clone(), producer: None };
                puts.push(self.put_asked(from, asked_ns, batch));
            }
        }
        puts
    }

    /// Handles publishes without a reply: their messages may have reached every queue that was
    /// bound until the end of the history.
    pub(super) fn publish_unseen(&mut self) {
        for unseen in std::mem::take(&mut self.unseen_publishes) {
            self.put_into_bound(unseen.during(u64::MAX), unseen);
        }
    }

    fn expect_somewhere(&mut self, put: usize) {
        let Put { queue, ref messages, .. } = self.puts[put];
        for message in messages.clone() {
            self.queue(queue).holdings.entry(message).or_default().unplaced += 1;
        }
    }

    /// Marks a put as refused, unless its queue is spread: one part may have stored its messages
    /// although another part refused.
    pub(super) fn put_refused(&mut self, put: usize) {
        let queue = self.puts[put].queue;
        if !self.queue(queue).facts.is_spread() {
            self.puts[put].outcome = Outcome::Refused;
        }
    }

    /// Records the reply to a put, which names the sequence of each stored message.
    pub(super) fn put_answered(&mut self, put: usize, at_ns: u64, stretches: Vec<Stretch>) {
        self.puts[put].answered_ns = Some(at_ns);
        let (queue, messages) = (self.puts[put].queue, self.puts[put].messages.clone());
        let count: u64 = stretches.iter().map(|stretch| u64::from(stretch.count)).sum();
        if count != messages.len() as u64 {
            let sentence = format!("a put of {} was answered for {count}", messages.len());
            self.violation(Verdict::Reply, sentence);
        }
        for ((sequence, place), message) in places(&stretches).zip(messages) {
            match place {
                Place::Here => {
                    let Some(copy) = self.copy(queue, sequence, message) else { continue };
                    self.copies[copy].put = Some(put);
                    if std::mem::replace(&mut self.copies[copy].acknowledged, true) {
                        let sentence = format!("sequence {sequence} was given to two puts");
                        self.violation(Verdict::Order, sentence);
                    }
                }
                Place::Later => self.scheduled(queue, sequence, message, false),
                Place::Before => self.repeated(put, sequence, message),
            }
        }
        self.puts[put].outcome = Outcome::Stored(stretches);
    }

    fn scheduled(&mut self, queue: u64, sequence: u64, message: u64, again: bool) {
        if band(sequence) != SCHEDULED {
            let sentence = format!("message {message} is scheduled as sequence {sequence:#x}");
            self.violation(Verdict::Order, sentence);
        }
        let holding = self.queue(queue).holdings.entry(message).or_default();
        let known = holding.scheduled.contains(&sequence);
        if !known {
            holding.scheduled.push(sequence);
            holding.unplaced += 1;
        } else if !again {
            let sentence = format!("sequence {sequence:#x} was given to two puts");
            self.violation(Verdict::Order, sentence);
        }
    }

    /// Checks a message that the server calls a repeat. An earlier put must have stored it, and the
    /// reply must name that copy.
    fn repeated(&mut self, put: usize, sequence: u64, message: u64) {
        let queue = self.puts[put].queue;
        let holding = &self.queue(queue).holdings[&message];
        let earlier: Vec<usize> = holding.puts.iter().copied().filter(|at| *at != put).collect();
        if earlier.iter().all(|put| self.puts[*put].outcome == Outcome::Refused) {
            let sentence = format!("message {message} was called a repeat, and was never put");
            return self.violation(Verdict::Lost, sentence);
        }
        if band(sequence) == SCHEDULED {
            return self.scheduled(queue, sequence, message, true);
        }
        if let Some(copy) = self.copy(queue, sequence, message) {
            self.copies[copy].acknowledged = true;
        }
    }
}

impl Publish {
    /// Returns the period in which it may take effect: from its request until `to_ns`.
    fn during(&self, to_ns: u64) -> During {
        let Self { from: (connection, order), asked_ns, .. } = *self;
        During { connection, order: Some(order), asked_ns, from_ns: asked_ns, to_ns }
    }
}

/// Returns the sequence and the place of each message.
pub(super) fn places(stretches: &[Stretch]) -> impl Iterator<Item = (u64, Place)> + '_ {
    stretches.iter().flat_map(|stretch| {
        let end = stretch.first_sequence + u64::from(stretch.count);
        (stretch.first_sequence..end).map(|sequence| (sequence, stretch.place))
    })
}
