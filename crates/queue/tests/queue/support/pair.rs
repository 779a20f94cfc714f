//! The real store and the model side by side: both carry out each command, and the test compares
//! their outcomes, figures and messages.

use ringway_protocol::reply::QUEUE_COLUMNS;

use super::clock::Clock;
use super::model::{Event, Limits, Model, priority_of};
use super::options::Options;
use super::outcome::Outcome;
use super::real::Real;
use super::words::{Words, sequence_of, sequence_text};

/// The clock stops at least this long after a deadline, since the timers of the store have ticks of
/// about a millisecond.
const MARGIN_NS: u64 = 3_000_000;
const NS_PER_MS: u64 = 1_000_000;

/// Removes the times of first deliveries from the text of dead letters: the store keeps only the
/// earliest one of messages that were delivered together.
fn without_first_times(text: &str) -> String {
    let is_time = |byte: char| byte.is_ascii_digit() || byte == '-';
    let mut parts: Vec<&str> = text.split("..").collect();
    let last = parts.pop();
    let before = parts.into_iter().map(|part| part.trim_end_matches(is_time));
    before.chain(last).collect::<Vec<_>>().join("..")
}

/// The store and the model side by side.
pub struct Pair {
    pub real: Real,
    pub model: Model,
    /// The commands so far with their outcomes, which can be used as a case.
    pub script: Vec<String>,
    /// Whether all figures and messages are compared after each command, or only the outcome.
    pub compares_all: bool,
}

impl Pair {
    /// There is room for few queues, so that sometimes a dead-letter queue cannot be created.
    pub fn new(start_ns: u64) -> Self {
        let defaults = Options { messages_max: 30, lease_ms: 700, ..Options::defaults() };
        let limits = Limits { defaults, queues_max: 6, leases_max: 10_000, waits_max: 1_000 };
        Self {
            real: Real::new(limits, start_ns),
            model: Model::new(limits),
            script: Vec::new(),
            compares_all: true,
        }
    }

    /// Carries out a command on both sides. `-` stands for the queue of the lease or subscription
    /// that the command names.
    pub fn run(&mut self, command: &str) {
        let words = Words::of(command);
        if words.verb == "advance" {
            return self.pass(super::words::duration_ms(words.word(0)));
        }
        let command = self.resolve(command);
        if words.verb == "wall" {
            // If a step of the clock makes several messages due, their order is not defined.
            if self.model.due_by_step(&words) > 1 {
                return;
            }
            // The store may process the due messages only at the next tick.
            self.script.push(command.clone());
            self.real.run(&command);
            self.model.run(&command, None);
            return self.pass(3);
        }
        self.carry_out(&command);
    }

    /// Moves the clocks forward from one deadline to the next, and stops well after each.
    pub fn pass(&mut self, ms: u64) {
        let target_ns = self.model.clock.ns + ms * NS_PER_MS;
        while self.model.clock.ns < target_ns {
            let now_ns = self.model.clock.ns;
            let mut stop_ns = now_ns;
            let mut crossed = false;
            for (at_ns, _) in self.model.events() {
                let near = if crossed { stop_ns } else { target_ns };
                if at_ns <= near {
                    // Commands contain whole milliseconds.
                    stop_ns = (at_ns.max(now_ns) + MARGIN_NS).next_multiple_of(NS_PER_MS);
                    crossed = true;
                } else {
                    break;
                }
            }
            let stop_ns = if crossed { stop_ns } else { target_ns };
            let ms = (stop_ns - now_ns).div_ceil(NS_PER_MS);
            self.carry_out(&format!("advance {ms}ms"));
        }
    }

    fn carry_out(&mut self, command: &str) {
        self.script.push(command.into());
        let real = self.real.run(command);
        let last = self.script.last_mut().expect("it was just pushed");
        *last += &format!(" -> {real}");
        if command.starts_with("advance") {
            self.follow_order_of_letters();
        }
        if ["take", "answers"].iter().any(|verb| command.starts_with(verb)) {
            self.follow_refused_dead_letters();
        }
        let model = self.model.run(command, Some(&real));
        if model != Outcome::Undecided {
            let [real, model] =
                [real.without_runs(), model].map(|it| without_first_times(&it.to_string()));
            assert_eq!(real, model, "the store, then the model");
        }
        if command.starts_with("group create") && real == Outcome::text("created") {
            self.follow_new_group(&Words::of(command));
        }
        self.follow_backoff();
        if self.compares_all {
            self.compare();
        }
    }

    /// The end of a random backoff is taken from the store, after a check that it is within the
    /// allowed range.
    fn follow_backoff(&mut self) {
        let Self { real, model, .. } = self;
        let clock = model.clock;
        for queue in model.queues.values_mut() {
            let name = queue.name.clone();
            for (group, group_state) in &mut queue.groups {
                let pending = group_state.pending.iter_mut();
                let mut in_backoff: Vec<_> =
                    pending.filter(|(_, it)| it.backoff_range_ns.is_some()).collect();
                if in_backoff.is_empty() {
                    continue;
                }
                let command = format!("browse {name} delayed group={group} limit=1000000");
                let delayed = real.browse(&command).unwrap_or_default();
                for (sequence, pending) in &mut in_backoff {
                    let place = format!("{} ", sequence_text(**sequence));
                    let entry = delayed.split(", ").find(|entry| entry.starts_with(&place));
                    let due = entry.and_then(|entry| entry.rsplit_once('@')?.1.parse().ok());
                    let due: i64 = due.unwrap_or_else(|| panic!("{place}waits: {delayed}"));
                    let delayed_until_ns =
                        clock.at_wall_ms(Clock::START_MS.wrapping_add_signed(due));
                    let (first_ns, last_ns) =
                        pending.backoff_range_ns.take().expect("it was filtered");
                    let bounds_ns = first_ns..=last_ns + NS_PER_MS;
                    assert!(
                        bounds_ns.contains(&delayed_until_ns),
                        "{delayed_until_ns} is not in {bounds_ns:?}"
                    );
                    pending.delayed_until_ns = Some(delayed_until_ns);
                }
            }
        }
    }

    /// If several leases end or messages expire at the same time, or several groups try their
    /// waiting dead letters again, the store chooses their order, which the dead letters show.
    fn follow_order_of_letters(&mut self) {
        let Self { real, model, .. } = self;
        let first_place = |queue: &str, group: &str, sequences: Vec<u64>| {
            let dead_letters = ["ready", "blocked"].map(|state| {
                let command = format!("browse {queue}.dead {state} limit=1000000");
                real.browse(&command).unwrap_or_default()
            });
            let places = sequences.into_iter().filter_map(|sequence| {
                let origin = format!(" of {queue}:{} by {group} ", sequence_text(sequence));
                let letters = dead_letters.iter().flat_map(|it| it.split(", "));
                let own = letters.filter(|it| it.contains(&origin));
                own.filter_map(|it| Some(sequence_of(it.split_once(' ')?.0) as usize)).max()
            });
            places.min()
        };
        let mut order = std::collections::BTreeMap::new();
        for (index, lease) in model.leases.iter().enumerate().filter(|(_, lease)| lease.alive) {
            let queue = model.queues.get(&lease.queue);
            let Some(queue) = queue.filter(|queue| queue.options.deliveries_max > 0) else {
                continue;
            };
            let unsettled = lease.messages.iter().filter(|(_, settled)| !settled).map(|it| it.0);
            let place = first_place(&queue.name, &lease.group, unsettled.collect());
            order.extend(place.map(|at| (Event::Lease(index), at)));
        }
        // Letters keep their priority, and sequences of different priorities show no order.
        let priorities = Vec::from_iter(order.values().map(|at| priority_of(*at as u64)));
        let sharing =
            |at: usize| priorities.iter().filter(|it| **it == priority_of(at as u64)).count();
        order.retain(|_, at| sharing(*at) > 1 || priorities.len() == 1);
        for (number, queue) in &model.queues {
            for (name, group) in queue.groups.iter().filter(|it| !it.1.letters().is_empty()) {
                let waiting = group.letters().into_iter().map(|it| it.0);
                let place = first_place(&queue.name, name, waiting.collect());
                order.extend(place.map(|at| (Event::Letters(*number, name.clone()), at)));
            }
        }
        for (_, event) in model.events().into_iter().filter(|it| it.0 <= real.now().ns) {
            let Event::Expires(number, sequence) = event else { continue };
            let queue = &model.queues[&number];
            // The letters of a key have to keep its order.
            let has_keys = || queue.messages.values().any(|it| it.spec.key.is_some());
            if queue.options.dead_letter_expired && !has_keys() {
                let groups = queue.groups.keys();
                let places = groups.filter_map(|it| first_place(&queue.name, it, vec![sequence]));
                order.extend(places.min().map(|at| (event, at)));
            }
        }
        model.shown_order = order;
    }

    /// When a take reaches an expired message whose dead letter was refused, the dead letter is
    /// tried again. From then on the store does not show the message as ready.
    fn follow_refused_dead_letters(&mut self) {
        let Self { real, model, .. } = self;
        for queue in model.queues.values_mut() {
            for (group, group_state) in &mut queue.groups {
                let pending = group_state.pending.iter_mut();
                let refused: Vec<_> = pending.filter(|(_, pending)| pending.keeps_place).collect();
                if refused.is_empty() {
                    continue;
                }
                let command = format!("browse {} ready group={group} limit=1000000", queue.name);
                let ready = real.browse(&command).unwrap_or_default();
                for (sequence, pending) in refused {
                    let place = format!("{} ", sequence_text(*sequence));
                    if !ready.split(", ").any(|entry| entry.starts_with(&place)) {
                        pending.notice_expiry();
                    }
                }
            }
        }
        model.expire();
    }

    /// A new group also gets expired messages that are still stored.
    fn follow_new_group(&mut self, words: &Words<'_>) {
        let (name, group) = (words.word(1), words.word(2));
        let command = format!("browse {name} ready group={group} limit=1000000");
        let ready = self.real.browse(&command).expect("the group was just made");
        let shown = |sequence| {
            let place = format!("{} ", sequence_text(sequence));
            ready.split(", ").any(|entry| entry.starts_with(&place))
        };
        self.model.share_overdue(name, group, shown);
    }

    /// Replaces relative names of leases and subscriptions by their numbers, and `-` by their
    /// queue.
    fn resolve(&self, command: &str) -> String {
        let mut words: Vec<String> = command.split_whitespace().map(String::from).collect();
        let subscribed = ["credit", "unsubscribe"].contains(&&*words[0]);
        for at in 1..words.len() {
            if at == 2 && words[at].starts_with("last") {
                let (word, model) = (&words[at], &self.model);
                let (number, queue) = match subscribed {
                    true => model.subscription_place(word),
                    false => model.lease_place(word),
                };
                words[at] = number.map_or("never".into(), |number| number.to_string());
                if words[1] == "-" {
                    words[1] = queue.unwrap_or("nowhere".into());
                }
            }
        }
        words.join(" ")
    }

    /// Ends all requests and lets hours pass, after which all expired messages are gone, even from
    /// unused queues.
    pub fn finish(&mut self) {
        ["x", "y", "z"].into_iter().for_each(|client| self.run(&format!("forget {client}")));
        self.compares_all = false;
        (0..8).for_each(|_| self.run("advance 1000s"));
        self.compares_all = true;
        self.compare();
        for queue in self.model.queues.values() {
            let unnoticed: u64 = queue.unnoticed.values().sum();
            assert_eq!(unnoticed, 0, "expired, and still held by {}", queue.name);
        }
        if self.model.queues.values().any(|queue| queue.name == "a") {
            self.real.take_over("a");
        }
    }

    /// Compares all figures and messages, and checks the slices that sends refer to.
    pub fn compare(&mut self) {
        let queues: Vec<usize> = self.model.queues.keys().copied().collect();
        for number in queues {
            let name = self.model.queues[&number].name.clone();
            self.follow_kept(number, &name);
            let groups: Vec<String> = self.model.queues[&number].groups.keys().cloned().collect();
            let mut unnoticed = 0;
            for group in groups {
                let expired = self.real.group_figure(&name, &group, "expired");
                let extra = self.model.notice(number, &group, expired);
                self.compare_group(number, &name, &group, extra);
                unnoticed += extra;
            }
            self.compare_figures(number, &name, unnoticed);
        }
        self.real.check();
        // Expired messages may be removed late, but are not delivered. Suspects have a timer only
        // while a consumer waits for them.
        let expires = |event: &Event| matches!(event, Event::Expires(..) | Event::Suspects(..));
        let events = self.model.events();
        let next = events.iter().find(|(_, event)| !expires(event)).map(|(at_ns, _)| *at_ns);
        if let Some(at_ns) = next.filter(|at_ns| *at_ns < u64::MAX / 2) {
            let real = self.real.next_deadline().expect("a deadline is not forgotten");
            // The margin counts twice for an idle queue: its time starts when its last message is
            // gone, which the store may notice late.
            assert!(real <= at_ns + 2 * MARGIN_NS, "the next deadline is {at_ns}, not {real}");
        }
    }

    /// Compares the figures of a queue. Expired messages may be stored until the next request, and
    /// block the messages behind them until then.
    fn compare_figures(&self, number: usize, name: &str, unnoticed: u64) {
        let queue = &self.model.queues[&number];
        let (messages, bytes) = queue.overdue();
        let (mut waiting, can_expire) = ((0, 0), queue.has_expiring_messages());
        for (column, real) in QUEUE_COLUMNS.into_iter().zip(self.real.figures(name)) {
            let Some(model) = self.model.figure(number, column) else { continue };
            let fits = match column {
                "ready" | "blocked" | "delayed" => {
                    waiting = (waiting.0 + real, waiting.1 + model);
                    can_expire || real == model
                }
                "expired" => real + unnoticed == model,
                "messages" => (model..=model + messages).contains(&real),
                "live_bytes" => (model..=model + bytes).contains(&real),
                _ => real == model,
            };
            assert!(fits, "{real} {column} of {name} in the store, {model} in the model");
        }
        assert_eq!(waiting.0, waiting.1 + unnoticed, "waiting in {name}, then in the model");
        let held = self.real.figure(name, "held_bytes");
        let live = self.real.figure(name, "live_bytes");
        let bytes_max = queue.options.bytes_max;
        assert!((live..=bytes_max).contains(&held), "{held} bytes held for {live} live ones");
    }

    /// Compares the counters of a group, and its messages by state.
    fn compare_group(&mut self, number: usize, name: &str, group: &str, unnoticed: u64) {
        let can_expire = self.model.queues[&number].has_expiring_messages();
        for (column, real) in self.real.group_figures(name, group) {
            let Some(model) = self.model.group_figure(number, group, column) else { continue };
            if !can_expire || !["ready", "blocked", "delayed", "expired"].contains(&column) {
                assert_eq!(real, model, "{column} of {name}/{group}: the store, then the model");
            }
        }
        // If a key has messages of several priorities, it depends on earlier takes which one is
        // ready.
        let loose = can_expire || self.model.queues[&number].has_keys_in_several_priorities();
        let mut waiting = [Vec::new(), Vec::new()];
        for state in ["ready", "blocked", "delayed", "leased", "scheduled"] {
            let command = format!("browse {name} {state} group={group} limit=1000000");
            let Some(real) = self.real.browse(&command) else { return };
            let entries = |text: String| -> Vec<String> {
                text.split(", ").filter(|e| *e != "none").map(without_first_times).collect()
            };
            let real = entries(real);
            let model = entries(self.model.run(&command, Some(&Outcome::ok())).to_string());
            if loose && ["ready", "blocked", "delayed"].contains(&state) {
                waiting[0].extend(real);
                waiting[1].extend(model);
            } else {
                assert_eq!(real, model, "{command}: the store, then the model");
            }
        }
        let [real, model] = waiting;
        let missing: Vec<_> = model.iter().filter(|entry| !real.contains(entry)).collect();
        assert!(missing.is_empty(), "{missing:?} of {name}/{group} is not in the store: {real:?}");
        assert_eq!(real.len(), model.len() + unnoticed as usize, "{real:?} in the store");
    }

    /// The store decides how long acknowledged messages are kept, within the options of the queue.
    fn follow_kept(&mut self, number: usize, name: &str) {
        if !self.model.queues[&number].options.keeps() {
            return;
        }
        let kept = self.real.figure(name, "kept_messages") as usize;
        self.model.trim_kept(number, kept);
    }
}
