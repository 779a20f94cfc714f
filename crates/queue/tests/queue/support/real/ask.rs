//! Subscriptions of the real store, and its answers to waiting requests.

use ringway_protocol::SubscriptionId;
use ringway_protocol::limits::{CREDIT_MESSAGES_MAX, TAKE_MESSAGES_MAX};
use ringway_protocol::options::LEASE_MS_MAX;
use ringway_protocol::request::{Credit, Subscribe};
use ringway_protocol::{Code, Rejection};
use ringway_queue::Asked;
use ringway_queue::origin::Origin;

use super::{Real, Result, WaitingRequest};
use crate::support::outcome::Outcome;
use crate::support::words::{Words, index_of};

impl Real {
    /// `subscribe QUEUE credit=MESSAGES [bytes=] [batch=] [lease=] [rate=] [group=] [by=]`
    pub(super) fn subscribe(&mut self, words: &Words<'_>) -> Result<Outcome> {
        let queue = self.queue(words.word(0));
        let subscribe = Subscribe {
            queue,
            group: self.group(queue, words.group()),
            messages: words.number("credit", 100) as u32,
            bytes: words.number("bytes", 0) as u32,
            batch_max: words.number("batch", 0) as u32,
            lease_ms: words.ms("lease", 0) as u32,
            rate: words.number("rate", 0) as u32,
        };
        // The protocol refuses these values before they reach the store.
        if !(1..=CREDIT_MESSAGES_MAX).contains(&subscribe.messages)
            || subscribe.batch_max > TAKE_MESSAGES_MAX
            || subscribe.lease_ms > LEASE_MS_MAX
        {
            return Err(Rejection::new(Code::InvalidOption, "out of range"));
        }
        let (client, now) = (words.client(), self.now());
        let id = self.store.subscribe(&subscribe, self.origin(client), now)?;
        self.subscriptions.push((id, self.requests.len()));
        let number = self.subscriptions.len();
        self.requests.push(WaitingRequest { client, subscription: Some(number) });
        Ok(Outcome::text(format!("subscription {number}")))
    }

    /// The id of the subscription that a word refers to, and the origin of its request.
    fn subscription(&self, word: &str) -> (SubscriptionId, Origin) {
        let index = index_of(word, self.subscriptions.len());
        index.map_or((SubscriptionId::new(7, 3, 99), self.origin('x')), |index| {
            let (id, request) = self.subscriptions[index];
            (id, self.origin_of(request))
        })
    }

    pub(super) fn credit(&mut self, words: &Words<'_>) -> Result<Outcome> {
        let (subscription, origin) = self.subscription(words.word(1));
        let credit = Credit {
            queue: self.queue(words.word(0)),
            subscription,
            messages: words.word(2).parse().expect("a number of messages"),
            bytes: words.number("bytes", 0) as u32,
        };
        self.store.credit(&credit, origin)?;
        Ok(Outcome::ok())
    }

    pub(super) fn unsubscribe(&mut self, words: &Words<'_>) -> Result<Outcome> {
        let (subscription, origin) = self.subscription(words.word(1));
        let (queue, now) = (self.queue(words.word(0)), self.now());
        let (messages, _) = self.store.unsubscribe(queue, subscription, origin, now)?;
        Ok(Outcome::text(messages))
    }

    /// All answers that can be given now.
    pub(super) fn answers(&mut self) -> Outcome {
        let mut answers = Vec::new();
        let now = self.now();
        while let Some(answer) = self.store.next_answer(now, &mut self.taken, &mut self.stored) {
            let request = answer.origin.request as usize;
            let WaitingRequest { client, subscription } = &self.requests[request];
            let client_name = match subscription {
                None => client.to_string(),
                Some(number) => format!("{client}/{number}"),
            };
            assert_eq!(
                answer.origin,
                self.origin_of(request),
                "an answer goes to the origin of its request"
            );
            let outcome = match (answer.outcome, answer.asked) {
                (Err(why), _) => Outcome::Refused(format!("{:?}", why.code)),
                (Ok(()), Asked::Put) => Outcome::Put(self.stored_runs()),
                (Ok(()), _) => Outcome::Delivery(self.delivery(false)),
            };
            answers.push((client_name, request, outcome));
        }
        Outcome::Answers(answers)
    }
}
