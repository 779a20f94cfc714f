//! Matches replies with their requests, and records what each reply means.

use super::copies::Source;
use super::event::{Answer, Ask, Moment, Push, Start};
use super::state::{Credit, Outstanding, Publish, Subscription};
use super::{Checker, Verdict};

impl Checker {
    pub(super) fn asked(&mut self, moment: Moment, ask: Ask) {
        let Moment { at_ns, connection, name } = moment;
        self.requests += 1;
        let order = self.requests;
        let (mut puts, mut place) = (Vec::new(), 0);
        match &ask {
            Ask::Put(batch) => puts.push(self.put_asked((connection, order), at_ns, batch.clone())),
            Ask::Publish { topic, messages } => {
                let (from, topic, messages) = ((connection, order), *topic, messages.clone());
                puts = self.publish_asked(Publish { from, topic, messages, asked_ns: at_ns, puts });
            }
            Ask::Remove { queue, sequences } => {
                let removals = &mut self.queue(*queue).removals;
                for sequence in sequences {
                    removals.entry(*sequence).or_default();
                }
            }
            Ask::Settle(settled, how) => self.settle_asked(settled, *how, at_ns),
            Ask::Transfer(settled, batch) => {
                puts.push(self.put_asked((connection, order), at_ns, batch.clone()));
                place = self.transfer_asked(settled, puts[0], at_ns);
            }
            Ask::Subscribe(push) => {
                self.queue(push.queue).waited_for.insert(push.group);
                place = self.subscribe_asked(connection, order, at_ns, *push);
            }
            Ask::Take { queue, group, waits: true, .. } => {
                self.queue(*queue).waited_for.insert(*group);
            }
            Ask::Credit { queue, subscription, messages_max } => {
                let (asked_ns, known_ns) = (at_ns, None);
                let credit = Credit { messages_max: *messages_max, order, asked_ns, known_ns };
                let own = self.subscription(connection, (*queue, *subscription));
                own.into_iter().for_each(|own| own.credits.push(credit));
            }
            Ask::Unsubscribe { queue, subscription } => {
                self.unsubscribe_asked(connection, (*queue, *subscription), at_ns);
            }
            Ask::Delete { queue } => self.queue(*queue).deletions += 1,
            Ask::Move { from, group, to } => {
                let source = self.queue(*from);
                source.moved_to.push(*to);
                // The server takes messages to move them. If it then cannot move a message, the
                // message counts a delivery that no consumer has seen.
                let group = source.groups.entry(*group).or_default();
                group.takes_unseen += 1;
                group.unseen.push((at_ns, u64::MAX));
                self.queue(*to).moved_from.push(*from);
            }
            Ask::Group { queue, name, .. } => {
                self.queue(*queue).asked_for.entry(*name).or_insert(at_ns);
            }
            _ => self.turned(&ask, |switch, on| switch.asked(connection, order, at_ns, on)),
        }
        let outstanding = &mut self.connections.entry(connection).or_default().outstanding;
        if outstanding.insert(name, Outstanding { ask, at_ns, order, puts, place }).is_some() {
            // This is a mistake of the test program, so a verdict about the server would be
            // worthless.
            panic!("connection {connection} reuses {name:?} while it is unanswered");
        }
    }

    pub(super) fn answered(&mut self, moment: Moment, answer: Answer) {
        let Moment { at_ns, connection, name } = moment;
        let from = self.connections.entry(connection).or_default();
        let Some(mut outstanding) = from.outstanding.remove(&name) else {
            let sentence = format!("connection {connection}: a reply to {name:?}, never asked");
            return self.violation(Verdict::Reply, sentence);
        };
        if matches!((&outstanding.ask, &answer), (Ask::Unjudged, Answer::Subscribed(_))) {
            outstanding.ask = Ask::UnjudgedPushes;
        }
        let stays = matches!(outstanding.ask, Ask::Subscribe(_) | Ask::UnjudgedPushes)
            && answer != Answer::Refused;
        let took = matches!(&answer, Answer::Delivered(taken) if !taken.messages.is_empty());
        self.meant(connection, &outstanding, at_ns, answer);
        if let Ask::Take { queue, .. } = outstanding.ask
            && took
        {
            // The same shard sends later deliveries after this one, so their messages were leased
            // after this request. A reply to a request that changed nothing does not wait for the
            // disk, so it may overtake a delivery.
            let heard = &mut self.connections.entry(connection).or_default().heard_ns;
            let heard_ns = heard.entry(queue).or_default();
            *heard_ns = outstanding.at_ns.max(*heard_ns);
        }
        if stays {
            // A subscription stays outstanding, because more deliveries follow.
            let from = self.connections.entry(connection).or_default();
            from.outstanding.insert(name, outstanding);
        }
    }

    fn meant(&mut self, connection: u64, asked: &Outstanding, at_ns: u64, answer: Answer) {
        let Outstanding { ask, at_ns: asked_ns, order, puts, place } = asked;
        match (ask, answer) {
            (_, Answer::Refused) => self.refused(connection, asked, at_ns),
            (Ask::Put(_), Answer::Stored(stretches)) => {
                self.put_answered(puts[0], at_ns, stretches)
            }
            (Ask::Publish { topic, messages }, Answer::Published { matched, stored }) => {
                let (from, messages, puts) = ((connection, *order), messages.clone(), puts.clone());
                let publish = Publish { from, topic: *topic, messages, asked_ns: *asked_ns, puts };
                self.published(publish, at_ns, matched, stored);
            }
            (Ask::Remove { queue, sequences }, Answer::Removed { missing: 0, .. }) => {
                let gone = sequences.iter().map(|sequence| (*sequence, Some(at_ns)));
                self.queue(*queue).removals.extend(gone);
            }
            (Ask::Browse { queue }, Answer::Shown(messages)) => self.shown(*queue, messages),
            (Ask::PauseGroup { .. }, Answer::Group(group, _)) => {
                self.turned(ask, |switch, _| switch.known(*order, at_ns, group));
            }
            (Ask::Bind { .. } | Ask::Unbind { .. } | Ask::Pause { .. }, Answer::Other) => {
                self.turned(ask, |switch, _| switch.known(*order, at_ns, 0));
            }
            (
                Ask::Take { queue, group, messages_max, for_good, waits },
                Answer::Delivered(delivery),
            ) => {
                if delivery.messages.len() > *messages_max as usize {
                    let sentence = format!("a take of {messages_max} got more");
                    self.violation(Verdict::Reply, sentence);
                }
                let (group, for_good) = (*group, *for_good);
                if *waits {
                    self.waited_at_parts(*queue, group, (*asked_ns, at_ns));
                }
                if group != 0 {
                    // The reply to the group's creation may be lost. The group existed by now at
                    // the latest.
                    let known = self.queue(*queue).groups.entry(group).or_default();
                    known.made.get_or_insert((0, at_ns, Start::Anywhere));
                }
                let (queue, order, waits) = (*queue, *order, *waits);
                let push = None;
                let source = Source { connection, queue, group, for_good, push, order, waits };
                self.delivered(source, *asked_ns, at_ns, &delivery);
            }
            (Ask::Subscribe(push), Answer::Delivered(delivery)) => {
                let Push { queue, group, .. } = *push;
                let (push, for_good, order, waits) = (Some(*place), false, *order, true);
                let source = Source { connection, queue, group, for_good, push, order, waits };
                self.delivered(source, *asked_ns, at_ns, &delivery);
            }
            (Ask::Subscribe(_), Answer::Subscribed(name)) => {
                self.subscriptions[*place].name = Some(name);
            }
            (Ask::Settle(settled, how), Answer::Settled(outcomes)) => {
                self.settled(settled, *how, *asked_ns, &outcomes);
            }
            (Ask::Transfer(settled, _), Answer::Transferred(all, stretches)) => {
                self.put_answered(puts[0], at_ns, stretches);
                self.transferred(settled, *place, *asked_ns, all);
            }
            (Ask::Extend { queue, lease, .. }, Answer::Extended(lease_ms)) => {
                let lease = self.lease_names.get(&(*queue, *lease)).copied();
                if let Some(lease) = lease {
                    let until_ns = asked_ns + u64::from(lease_ms) * 1_000_000;
                    let lease = &mut self.leases[lease];
                    let first = lease.messages.iter().flatten().next();
                    let is_pushed =
                        first.is_some_and(|first| self.deliveries[*first].subscription.is_some());
                    if is_pushed && lease.until_ns <= at_ns {
                        // The first messages of a subscription may return before the others, which
                        // alone have more time now.
                        lease.cut_ns = lease.cut_ns.min(lease.until_ns);
                    }
                    lease.until_ns = until_ns.min(lease.cut_ns);
                }
            }
            (Ask::Group { queue, name, start, single }, Answer::Group(group, made)) => {
                let queue = self.queue(*queue);
                // Another request may have created the group, as early as the first request for its
                // name.
                let first_ns = queue.asked_for.get(name).copied().unwrap_or(*asked_ns);
                let group = queue.groups.entry(group).or_default();
                (group.name, group.single) = (Some(*name), *single);
                if made {
                    group.made = Some((*asked_ns, at_ns, *start));
                } else {
                    group.made.get_or_insert((first_ns, at_ns, Start::Anywhere));
                }
            }
            (Ask::EndGroup { queue, .. }, Answer::Group(group, _)) => {
                self.queue(*queue).groups.entry(group).or_default().removed = true;
            }
            (Ask::Credit { queue, subscription, .. }, Answer::Other) => {
                let own = self.subscription(connection, (*queue, *subscription));
                let credits = own.into_iter().flat_map(|own| &mut own.credits);
                let asked = credits.filter(|credit| credit.order == *order);
                asked.for_each(|credit| credit.known_ns = Some(at_ns));
            }
            (
                Ask::Unsubscribe { .. } | Ask::Delete { .. } | Ask::Move { .. } | Ask::Other,
                Answer::Other,
            )
            | (Ask::Remove { .. }, Answer::Removed { .. })
            | (Ask::Unjudged | Ask::UnjudgedPushes, _) => {}
            (ask, answer) => {
                let sentence = format!("connection {connection}: {answer:?} in reply to {ask:?}");
                self.violation(Verdict::Reply, sentence);
            }
        }
    }

    /// Records that a request was refused and changed nothing.
    fn refused(&mut self, connection: u64, asked: &Outstanding, at_ns: u64) {
        for put in &asked.puts {
            self.put_refused(*put);
        }
        match &asked.ask {
            Ask::Settle(settled, how) => self.settle_refused(settled, *how),
            Ask::Transfer(..) => self.transfer_refused(asked.place),
            Ask::Delete { queue } => self.queue(*queue).deletions -= 1,
            Ask::Credit { queue, subscription, .. } => {
                let own = self.subscription(connection, (*queue, *subscription));
                own.into_iter().for_each(|own| own.credits.retain(|it| it.order != asked.order));
            }
            Ask::Subscribe(_) => {
                // The server has ended an existing subscription earlier, at an unknown time.
                let ended_ns = self.subscriptions[asked.place].name.map_or(at_ns, |_| 0);
                let known_ns = self.subscriptions[asked.place].ended_ns.get_or_insert(ended_ns);
                *known_ns = ended_ns.min(*known_ns);
                let own = &mut self.connections.entry(connection).or_default().subscriptions;
                own.retain(|other| *other != asked.place);
            }
            ask => self.turned(ask, |switch, _| switch.refused(asked.order)),
        }
    }

    fn subscribe_asked(&mut self, connection: u64, order: u64, asked_ns: u64, push: Push) -> usize {
        let place = self.subscriptions.len();
        let Push { queue, messages_max, .. } = push;
        let credits = vec![Credit { messages_max, order, asked_ns, known_ns: Some(asked_ns) }];
        self.subscriptions.push(Subscription { queue, credits, ..Subscription::default() });
        self.connections.entry(connection).or_default().subscriptions.push(place);
        place
    }

    /// Returns the connection's subscription with this queue and number.
    fn subscription(&mut self, connection: u64, name: (u64, u64)) -> Option<&mut Subscription> {
        let places = &self.connections.get(&connection)?.subscriptions;
        let named = |place: &&usize| {
            let subscription = &self.subscriptions[**place];
            subscription.name.is_some_and(|id| (subscription.queue, id) == name)
        };
        let place = *places.iter().find(named)?;
        Some(&mut self.subscriptions[place])
    }

    fn unsubscribe_asked(&mut self, connection: u64, name: (u64, u64), at_ns: u64) {
        let from = self.connections.entry(connection).or_default();
        from.unsubscribed.insert(name.0);
        if let Some(own) = self.subscription(connection, name) {
            own.ended_ns.get_or_insert(at_ns);
        }
    }

    /// Records the end of a connection. The outcome of its outstanding requests stays unknown.
    pub(super) fn ended(&mut self, connection: u64, at_ns: u64, broken: bool) {
        let from = self.connections.entry(connection).or_default();
        // For the server, a broken connection may have ended at any earlier time.
        from.ended_ns = Some(if broken { 0 } else { at_ns });
        let (outstanding, subscriptions) =
            (std::mem::take(&mut from.outstanding), std::mem::take(&mut from.subscriptions));
        for place in subscriptions {
            let ended_ns = if broken { 0 } else { at_ns };
            let known_ns = self.subscriptions[place].ended_ns.get_or_insert(ended_ns);
            *known_ns = ended_ns.min(*known_ns);
        }
        for Outstanding { ask, at_ns: asked_ns, order, puts, .. } in outstanding.into_values() {
            match ask {
                Ask::Publish { topic, messages } => {
                    let from = (connection, order);
                    let unseen = Publish { from, topic, messages, asked_ns, puts };
                    self.unseen_publishes.push(unseen);
                }
                Ask::Take { queue, group, messages_max, for_good, .. } => {
                    let group = self.queue(queue).groups.entry(group).or_default();
                    group.takes_unseen += 1;
                    group.unseen.push((asked_ns, at_ns));
                    if for_good {
                        group.gone = group.gone.saturating_add(u64::from(messages_max));
                    }
                }
                Ask::Subscribe(Push { queue, group, .. }) => {
                    // Any number of deliveries may have been in transit.
                    let group = self.queue(queue).groups.entry(group).or_default();
                    group.takes_unseen = u64::MAX >> 1;
                    group.unseen.push((asked_ns, at_ns));
                }
                Ask::EndGroup { queue, name } => {
                    self.queue(queue).ends_unseen.insert(name);
                }
                Ask::Extend { queue, lease, lease_ms } => {
                    // The extension may have shortened the lease.
                    if let Some(lease) = self.lease_names.get(&(queue, lease)) {
                        let until_ns = asked_ns + u64::from(lease_ms) * 1_000_000;
                        let lease = &mut self.leases[*lease];
                        lease.cut_ns = lease.cut_ns.min(until_ns);
                        lease.until_ns = lease.until_ns.min(until_ns);
                    }
                }
                _ => {}
            }
        }
    }
}
