//! Bindings: which queues get the messages that are published under a name. Every shard knows all
//! bindings of the plane.
//!
//! A binding consists of a pattern and a queue. The shard that runs the queue assigns a number to
//! each of its bindings, and tells the other shards about it. Since each shard has the whole table,
//! a publish needs no request to find the queues. All shards get the changes of one queue's
//! bindings in the same order.

use std::collections::BTreeMap;
use std::rc::Rc;

use ringway_protocol::{Code, QueueId, Rejection};

use crate::limits::{BINDINGS_MAX, PUBLISH_QUEUES_MAX, PUBLISHED_NAMES_MAX, PUBLISHED_QUEUES_MAX};
use crate::queue::partitions::Partitions;

/// The bindings of the plane, as one shard knows them.
///
/// Invariant: `numbers`, `table` and `tree` contain the same bindings, and `published` only
/// contains what `tree` finds.
#[derive(Debug, Default)]
pub struct Bindings {
    /// The bindings by their numbers. Listings have this order, which is the same on every shard.
    table: BTreeMap<u64, (QueueId, Box<str>)>,
    /// The numbers by queue and pattern.
    numbers: BTreeMap<(QueueId, Box<str>), u64>,
    tree: Tree,
    /// How many numbers this shard has assigned.
    assigned: u64,
    /// The queues that recently published names reach. The map is ordered, so that clients cannot
    /// slow it down with names whose hashes collide.
    published: BTreeMap<Box<str>, Rc<[QueueId]>>,
    /// The number of queues in `published`, for all names together.
    published_queues: usize,
    /// On the first shard of a split cluster: a section for each change that group 0 has not got.
    pub(crate) unproposed: Option<Vec<u8>>,
}

impl Bindings {
    /// Returns the number of bindings.
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Returns true if there are no bindings.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Returns true if a queue has any bindings.
    pub fn has(&self, queue: QueueId) -> bool {
        !self.table.is_empty() && self.of(queue).next().is_some()
    }

    fn of(&self, queue: QueueId) -> impl Iterator<Item = (&(QueueId, Box<str>), &u64)> {
        let from = (queue, Box::from(""));
        self.numbers.range(from..).take_while(move |((of, _), _)| *of == queue)
    }

    /// Binds a queue of this shard. Returns the number of the binding, and whether it is new.
    /// Bindings that other shards create at the same time do not count for the limit, so it can be
    /// exceeded.
    pub fn bind(&mut self, queue: QueueId, pattern: &str) -> Result<(u64, bool), Rejection> {
        if let Some(number) = self.numbers.get(&(queue, Box::from(pattern))) {
            return Ok((*number, false));
        }
        if self.len() >= BINDINGS_MAX {
            let sentence = "the plane has as many bindings as it may have";
            return Err(Rejection::new(Code::ResourceExhausted, sentence));
        }
        self.assigned += 1;
        let number = (queue.partition() as u64) << 56 | self.assigned;
        self.insert(number, queue, pattern);
        Ok((number, true))
    }

    /// Adds a binding that the shard of its queue has created. Does nothing if it is known.
    pub fn insert(&mut self, number: u64, queue: QueueId, pattern: &str) {
        // After a restart, new numbers must be higher than those of restored bindings.
        self.assigned = self.assigned.max(number & ((1 << 56) - 1));
        if self.numbers.insert((queue, pattern.into()), number).is_some() {
            return;
        }
        self.forget_published();
        self.table.insert(number, (queue, pattern.into()));
        self.tree.insert(pattern, queue);
    }

    /// Removes a binding. Returns true if it existed.
    pub fn remove(&mut self, queue: QueueId, pattern: &str) -> bool {
        let Some(number) = self.numbers.remove(&(queue, pattern.into())) else { return false };
        self.forget_published();
        self.table.remove(&number);
        self.tree.remove(pattern, queue);
        true
    }

    /// Removes all bindings of a queue that was deleted.
    pub fn forget(&mut self, queue: QueueId) {
        loop {
            let first = self.of(queue).next().map(|((_, pattern), _)| pattern.clone());
            let Some(pattern) = first else { break };
            self.remove(queue, &pattern);
        }
    }

    fn forget_published(&mut self) {
        self.published.clear();
        self.published_queues = 0;
    }

    /// Returns the queues that a published name reaches, each once, ordered by shard. Refuses a
    /// name that reaches too many, or that may reach an absent Raft group.
    pub fn reached(
        &mut self,
        name: &str,
        partitions: Partitions,
    ) -> Result<Rc<[QueueId]>, Rejection> {
        if let Some(queues) = self.published.get(name) {
            return Ok(queues.clone());
        }
        partitions.check_published(name)?;
        let mut queues = Vec::new();
        self.tree.visit(name, &mut |found| queues.extend_from_slice(found));
        queues.sort_unstable_by_key(|queue| (partitions.shard_of(*queue), *queue));
        queues.dedup();
        if queues.len() > PUBLISH_QUEUES_MAX {
            let sentence = "the name is bound to more than 1,024 queues";
            return Err(Rejection::new(Code::TooLarge, sentence));
        }
        let full = self.published.len() >= PUBLISHED_NAMES_MAX
            || self.published_queues + queues.len() > PUBLISHED_QUEUES_MAX;
        if full {
            self.forget_published();
        }
        let queues: Rc<[QueueId]> = queues.into();
        self.published_queues += queues.len();
        self.published.insert(name.into(), queues.clone());
        Ok(queues)
    }

    /// Returns at most `limit` bindings, starting with the number `from`. Also returns the number
    /// of the next binding, or 0 after the last one.
    pub fn page(&self, from: u64, limit: u32) -> (Vec<(QueueId, &str)>, u64) {
        let mut rest = self.table.range(from..);
        let entries = rest.by_ref().take(limit as usize);
        let page = entries.map(|(_, (queue, pattern))| (*queue, &**pattern)).collect();
        (page, rest.next().map_or(0, |(number, _)| *number))
    }
}

/// A node in the tree of patterns. It contains the patterns that begin with the same tokens.
///
/// The tree has one level for each token. So a published name is not compared with every pattern,
/// but only with patterns whose first tokens match it.
///
/// Names and patterns are divided after each `.` and `/`. In a pattern, `*` stands for one token,
/// and `>` at the end stands for all remaining tokens. The exact rules are in
/// `ringway_protocol::pattern`.
#[derive(Debug, Default)]
struct Tree {
    /// The patterns that continue, sorted by their next token. Most nodes have few branches. A
    /// token of a pattern takes about 150 bytes.
    next: Vec<Branch>,
    /// The queues of patterns that end at this node.
    here: Vec<QueueId>,
    /// The queues of patterns that only have a `>` after this node.
    rest: Vec<QueueId>,
}

/// The patterns that continue with a certain token.
#[derive(Debug)]
struct Branch {
    /// The token with the separator that ends it. `*` stands for any token.
    token: Box<str>,
    tree: Box<Tree>,
}

/// Returns the tokens of a name or a pattern, each with the separator that ends it.
fn tokens(text: &str) -> impl Iterator<Item = &str> + Clone {
    text.split_inclusive(['.', '/'])
}

/// Returns the wildcard that matches this token, which ends with the same separator. An empty token
/// has none.
fn any_like(token: &str) -> Option<&'static str> {
    match token {
        "." | "/" => None,
        token if token.ends_with('.') => Some("*."),
        token if token.ends_with('/') => Some("*/"),
        _ => Some("*"),
    }
}

impl Tree {
    pub fn is_empty(&self) -> bool {
        self.next.is_empty() && self.here.is_empty() && self.rest.is_empty()
    }

    /// Adds a pattern of a queue. The queue must not have it yet.
    pub fn insert(&mut self, pattern: &str, queue: QueueId) {
        let mut tree = self;
        for token in tokens(pattern) {
            if token == ">" {
                return tree.rest.push(queue);
            }
            let at = tree.find(token).unwrap_or_else(|at| {
                // Reserves memory for one branch, since most nodes have no other.
                if tree.next.is_empty() {
                    tree.next.reserve_exact(1);
                }
                let branch = Branch { token: token.into(), tree: Box::default() };
                tree.next.insert(at, branch);
                at
            });
            tree = &mut tree.next[at].tree;
        }
        tree.here.push(queue);
    }

    /// Removes a pattern of a queue, and all branches that become empty.
    pub fn remove(&mut self, pattern: &str, queue: QueueId) {
        self.remove_at(tokens(pattern), queue);
    }

    /// Returns the index of the branch for a token, or where it would have to be inserted.
    fn find(&self, token: &str) -> Result<usize, usize> {
        self.next.binary_search_by(|branch| (*branch.token).cmp(token))
    }

    fn branch(&self, token: &str) -> Option<&Tree> {
        self.find(token).ok().map(|at| &*self.next[at].tree)
    }

    /// Removes the rest of a pattern from this node. The recursion is as deep as the pattern has
    /// tokens.
    fn remove_at<'a>(&mut self, mut tokens: impl Iterator<Item = &'a str>, queue: QueueId) {
        match tokens.next() {
            Some(">") => remove_one(&mut self.rest, queue),
            None => remove_one(&mut self.here, queue),
            Some(token) => {
                if let Ok(at) = self.find(token) {
                    let tree = &mut self.next[at].tree;
                    tree.remove_at(tokens, queue);
                    if tree.is_empty() {
                        self.next.remove(at);
                    }
                }
            }
        }
    }

    /// Calls `found` with the queues of every pattern that matches a name. A queue can occur
    /// several times.
    pub fn visit(&self, name: &str, found: &mut dyn FnMut(&[QueueId])) {
        self.visit_at(tokens(name), found);
    }

    /// Visits the queues for the rest of a name, from this node on. Each branch is entered at most
    /// once for a name, so the work is bounded by the size of the tree.
    fn visit_at<'a>(
        &self,
        mut tokens: impl Iterator<Item = &'a str> + Clone,
        found: &mut dyn FnMut(&[QueueId]),
    ) {
        let Some(token) = tokens.next() else { return found(&self.here) };
        found(&self.rest);
        if let Some(tree) = any_like(token).and_then(|any| self.branch(any)) {
            tree.visit_at(tokens.clone(), found);
        }
        if let Some(tree) = self.branch(token) {
            tree.visit_at(tokens, found);
        }
    }
}

fn remove_one(queues: &mut Vec<QueueId>, queue: QueueId) {
    if let Some(at) = queues.iter().position(|found| *found == queue) {
        queues.swap_remove(at);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;
    use ringway_protocol::Pattern;

    use super::*;

    const PATTERNS: [&str; 8] = ["a", "a.b", "a.*", "*.b", "*", "a.>", ">", "a/*"];
    const NAMES: [&str; 6] = ["a", "b", "a.b", "b.b", "a.b.c", "a/b"];

    fn queue(slot: u32) -> QueueId {
        QueueId::new(1, 2, slot)
    }

    fn reached(bindings: &mut Bindings, name: &str) -> Vec<usize> {
        let queues = bindings.reached(name, Partitions::one_per_shard(4)).expect("few queues");
        queues.iter().map(|queue| queue.slot()).collect()
    }

    #[test]
    fn a_name_reaches_each_queue_once_until_the_table_changes() {
        let mut bindings = Bindings::default();
        for (slot, pattern) in [(7, "orders.*"), (7, "orders.>"), (3, "*.new"), (9, "stock/>")] {
            assert!(bindings.bind(queue(slot), pattern).expect("room").1);
        }
        let (_, first) = bindings.page(0, 1);
        assert!(first > 0 && bindings.bind(queue(7), "orders.*") == Ok((first - 1, false)));
        assert_eq!(reached(&mut bindings, "orders.new"), [3, 7]);
        assert_eq!(reached(&mut bindings, "orders.new"), [3, 7], "from the cache");
        assert!(bindings.remove(queue(3), "*.new") && !bindings.remove(queue(3), "*.new"));
        assert_eq!(reached(&mut bindings, "orders.new"), [7]);
        bindings.forget(queue(7));
        assert_eq!(reached(&mut bindings, "orders.new"), [0_usize; 0]);
        assert!(bindings.has(queue(9)) && !bindings.has(queue(7)));
        assert_eq!((bindings.len(), bindings.tree.is_empty()), (1, false));
        bindings.forget(queue(9));
        assert!(bindings.is_empty() && bindings.tree.is_empty(), "no branch is left behind");
    }

    #[test]
    fn pages_follow_the_numbers_of_the_bindings() {
        let mut bindings = Bindings::default();
        for slot in 0..5 {
            bindings.insert(10 * u64::from(slot) + 1, queue(slot), "a.>");
        }
        let page = |from, limit| {
            let (page, next) = bindings.page(from, limit);
            assert!(page.iter().all(|(_, pattern)| *pattern == "a.>"));
            (page.iter().map(|(queue, _)| queue.slot()).collect::<Vec<_>>(), next)
        };
        assert_eq!(page(0, 3), (vec![0, 1, 2], 31));
        assert_eq!(page(31, 2), (vec![3, 4], 0), "0 after the last");
        assert_eq!(page(42, 2), (vec![], 0));
    }

    #[test]
    fn what_is_remembered_of_published_names_is_bounded() {
        let mut bindings = Bindings::default();
        bindings.bind(queue(1), ">").expect("room");
        for number in 0..3 * PUBLISHED_NAMES_MAX {
            assert_eq!(reached(&mut bindings, &format!("name.{number}")), [1]);
        }
        assert!(bindings.published.len() <= PUBLISHED_NAMES_MAX);
        for slot in 0..PUBLISH_QUEUES_MAX as u32 {
            bindings.bind(queue(slot), "all").expect("room");
        }
        assert_eq!(reached(&mut bindings, "all").len(), PUBLISH_QUEUES_MAX);
        bindings.bind(queue(1 << 20), "all").expect("room");
        let refused = bindings.reached("all", Partitions::default()).map_err(|why| why.code);
        assert_eq!(refused, Err(Code::TooLarge));
    }

    #[test]
    fn a_plane_has_so_many_bindings_and_no_more() {
        let mut bindings = Bindings::default();
        for slot in 0..BINDINGS_MAX as u32 {
            bindings.bind(queue(slot), &format!("orders.{slot}")).expect("room");
        }
        let refused = bindings.bind(queue(0), "one.more").map_err(|why| why.code);
        assert_eq!(refused, Err(Code::ResourceExhausted));
        assert!(bindings.bind(queue(0), "orders.0").is_ok(), "it is there already");
        bindings.forget(queue(7));
        assert!(bindings.bind(queue(0), "one.more").is_ok());
    }

    /// Returns the queues whose patterns in a list of bindings match a name, each once.
    fn reached_in(list: &[(QueueId, &str)], name: &str) -> Vec<usize> {
        let matches = |pattern| Pattern::new(pattern).expect("a valid pattern").matches(name);
        let all = list.iter().filter(|(_, pattern)| matches(pattern));
        let once: BTreeSet<usize> = all.map(|(queue, _)| queue.slot()).collect();
        once.into_iter().collect()
    }

    proptest! {
        /// Adds and removes bindings on the shard of the queues and on a shard that is told about
        /// them. Both must find the same queues as a search of a plain list.
        #[test]
        fn tables_agree_with_a_list(
            changes in vec((0..8, 0_u32..4, select(&PATTERNS[..])), 1..60),
        ) {
            let (mut owner, mut told) = (Bindings::default(), Bindings::default());
            let mut list = Vec::new();
            for (what, slot, pattern) in changes {
                let binding = (queue(slot), pattern);
                let is_bound = list.contains(&binding);
                if what < 5 {
                    let (number, is_new) = owner.bind(queue(slot), pattern).expect("room");
                    told.insert(number, queue(slot), pattern);
                    prop_assert_eq!(is_new, !is_bound);
                    list.extend(is_new.then_some(binding));
                } else if what < 7 {
                    prop_assert_eq!(owner.remove(queue(slot), pattern), is_bound);
                    prop_assert_eq!(told.remove(queue(slot), pattern), is_bound);
                    list.retain(|other| *other != binding);
                } else {
                    [&mut owner, &mut told].into_iter().for_each(|table| {
                        table.forget(queue(slot));
                    });
                    list.retain(|(other, _)| *other != queue(slot));
                }
                for table in [&mut owner, &mut told] {
                    prop_assert_eq!(&table.page(0, u32::MAX).0, &list);
                    for name in NAMES {
                        prop_assert_eq!(reached(table, name), reached_in(&list, name), "{}", name);
                    }
                }
            }
        }
    }

    fn pattern() -> impl Strategy<Value = String> {
        let open = prop_oneof![Just(""), Just(".>"), Just("/>"), Just("."), Just("/")];
        ("([ab]|\\*|a?)([./]([ab]|\\*|b?)){0,3}", open).prop_map(|(start, end)| start + end)
    }

    proptest! {
        #[test]
        fn a_tree_finds_what_a_list_would(
            patterns in proptest::collection::vec(pattern(), 1..30),
            removed in proptest::collection::vec(any::<bool>(), 30),
            names in proptest::collection::vec("[ab]([./][ab]?){0,4}", 1..20),
        ) {
            let patterns: Vec<_> =
                patterns.iter().filter_map(|pattern| Pattern::new(pattern).ok()).collect();
            let mut tree = Tree::default();
            let id = |number: usize| QueueId::new(1, 0, number as u32);
            for (at, pattern) in patterns.iter().enumerate() {
                tree.insert(pattern.as_str(), id(at));
            }
            let removed = |(at, _): &(usize, &Pattern<'_>)| removed[*at];
            for (at, pattern) in patterns.iter().enumerate().filter(removed) {
                tree.remove(pattern.as_str(), id(at));
            }
            for name in names {
                let mut found = Vec::new();
                tree.visit(&name, &mut |queues| found.extend_from_slice(queues));
                found.sort_unstable();
                let kept = patterns.iter().enumerate().filter(|entry| !removed(entry));
                let kept = kept.filter(|(_, pattern)| pattern.matches(&name));
                let expected: Vec<_> = kept.map(|(at, _)| id(at)).collect();
                prop_assert_eq!(found, expected, "{}", name);
            }
            for (at, pattern) in patterns.iter().enumerate().filter(|entry| !removed(entry)) {
                tree.remove(pattern.as_str(), id(at));
            }
            prop_assert!(tree.is_empty());
        }
    }
}
