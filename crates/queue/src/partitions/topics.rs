//! The topics of a Raft group: a Bloom filter of the patterns to which its queues are bound. While
//! the group is absent, it tells which published names cannot concern them.
//!
//! The *shape* of a pattern says which of its tokens are wildcards. Of each shape, only one pattern
//! can match a name, so the filter is asked for that one.
//!
//! ```text
//!  | shapes u8 | stars u16 and rest u8 of each | the filter, or its bits as u16 if shorter |
//! ```

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;

/// With 1,000 patterns of one shape, 1 of 200 other names passes the filter.
const FILTER_BYTES: usize = 2 << 10;
/// With more shapes, all names pass.
const SHAPES_MAX: usize = 64;

/// Matches all names that its patterns match, and few others.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Topics {
    shapes: BTreeSet<Shape>,
    filter: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
struct Shape {
    /// A bit for each token that is `*`.
    stars: u16,
    /// The place of `>` from 1, or 0.
    rest: u8,
}

impl Default for Topics {
    fn default() -> Self {
        Self { shapes: BTreeSet::new(), filter: vec![0; FILTER_BYTES] }
    }
}

impl Topics {
    /// Adds a valid pattern.
    pub fn add(&mut self, pattern: &str) {
        let fits = self.shapes.len() < SHAPES_MAX || self.shapes.contains(&Shape::of(pattern));
        let pattern = if fits { pattern } else { ">" };
        self.shapes.insert(Shape::of(pattern));
        bits_of(pattern).into_iter().for_each(|bit| self.set(bit));
    }

    /// Returns false only if none of the patterns matches a name.
    pub fn may_match(&self, name: &str) -> bool {
        let has = |pattern: String| bits_of(&pattern).into_iter().all(|bit| self.has(bit));
        self.shapes.iter().map(|shape| shape.pattern_for(name)).any(has)
    }

    /// Returns the bytes that are stored.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![self.shapes.len() as u8];
        for Shape { stars, rest } in &self.shapes {
            out.extend(stars.to_le_bytes().into_iter().chain([*rest]));
        }
        let count = self.filter.iter().map(|byte| byte.count_ones() as usize).sum::<usize>();
        if 2 * count < FILTER_BYTES {
            let used = (0_u16..).zip(&self.filter).filter(|(_, byte)| **byte != 0);
            let bits = used.flat_map(|(at, _)| 8 * at..8 * at + 8).filter(|bit| self.has(*bit));
            out.extend(bits.flat_map(u16::to_le_bytes));
        } else {
            out.extend(&self.filter);
        }
        out
    }

    /// Reads these bytes. If there are none, the bindings are unknown, and each name may match.
    pub fn decode(bytes: &[u8]) -> Self {
        let mut topics = Self::default();
        let parts = bytes
            .split_first()
            .and_then(|(count, it)| it.split_at_checked(3 * usize::from(*count)));
        let Some((shapes, bits)) = parts else {
            topics.add(">");
            return topics;
        };
        for [low, high, rest] in shapes.as_chunks().0.iter().copied() {
            topics.shapes.insert(Shape { stars: u16::from_le_bytes([low, high]), rest });
        }
        match bits.len() {
            FILTER_BYTES => topics.filter.copy_from_slice(bits),
            _ => bits.as_chunks().0.iter().for_each(|bit| topics.set(u16::from_le_bytes(*bit))),
        }
        topics
    }

    fn set(&mut self, bit: u16) {
        self.filter[usize::from(bit / 8) % FILTER_BYTES] |= 1 << (bit % 8);
    }

    fn has(&self, bit: u16) -> bool {
        self.filter[usize::from(bit / 8) % FILTER_BYTES] & 1 << (bit % 8) != 0
    }
}

impl Shape {
    fn of(pattern: &str) -> Self {
        tokens(pattern).fold(Self::default(), |shape, (place, token)| match token.as_bytes()[0] {
            b'*' => Self { stars: shape.stars | 1 << place, ..shape },
            b'>' => Self { rest: place as u8 + 1, ..shape },
            _ => shape,
        })
    }

    fn pattern_for(self, name: &str) -> String {
        let mut pattern = String::new();
        for (place, token) in tokens(name) {
            if place + 1 == u32::from(self.rest) {
                return pattern + ">";
            }
            match self.stars.unbounded_shr(place) & 1 {
                0 => pattern.push_str(token),
                _ => pattern.extend(["*"].into_iter().chain(token.matches(SEPARATORS))),
            }
        }
        pattern
    }
}

const SEPARATORS: [char; 2] = ['.', '/'];

/// Returns the place of each token, and the token with its separator.
fn tokens(text: &str) -> impl Iterator<Item = (u32, &str)> {
    (0..).zip(text.split_inclusive(SEPARATORS))
}

fn bits_of(pattern: &str) -> [u16; 3] {
    let hash = xxh3_64(pattern.as_bytes());
    [0, 16, 32].map(|shift| (hash >> shift) as u16)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(patterns: impl IntoIterator<Item = impl AsRef<str>>) -> Topics {
        let mut topics = Topics::default();
        patterns.into_iter().for_each(|pattern| topics.add(pattern.as_ref()));
        assert_eq!(Topics::decode(&topics.encode()), topics);
        topics
    }

    #[test]
    fn few_patterns_match_only_their_names() {
        let (topics, deep) = (stored(["a.*/c", "*.eu", "log.>", "x"]), "a.".repeat(100));
        for name in ["a.b/c", "shop.eu", "log.a", &format!("log.{deep}"), "x"] {
            assert!(topics.may_match(name), "{name}");
        }
        for name in ["a.b.c", "shop.us", "a.shop.eu", "log", "log.", "x.y", &deep] {
            assert!(!topics.may_match(name), "{name}");
        }
        assert!(!stored([""; 0]).may_match("a") && Topics::decode(&[]).may_match("a"));
    }

    #[test]
    fn a_thousand_patterns_match_few_other_names() {
        let topics = stored((0..1_000).map(|user| format!("user.{user}.*")));
        let others = (1_000..11_000).filter(|user| topics.may_match(&format!("user.{user}.mail")));
        assert!(others.count() < 100);
    }

    #[test]
    fn each_name_that_is_bound_matches() {
        let pattern = |number: u64| {
            let [length, rest @ ..] = xxh3_64(&number.to_le_bytes()).to_le_bytes();
            let token = |it: &u8| ["a.", "*.", "a/", ".", "b.", "*/"][usize::from(it % 6)];
            let start = rest.iter().cycle().take(1 + usize::from(length % 15)).map(token);
            String::from_iter(start) + ["", "a", "*", ">"][usize::from(length % 4)]
        };
        for count in 1..150 {
            let all = Vec::from_iter((1_000 * count..1_001 * count).map(pattern));
            let topics = stored(&all);
            for name in all.iter().map(|it| it.replace('*', "x").replace('>', "y/z")) {
                assert!(topics.may_match(&name), "{count} patterns: {name}");
            }
        }
    }
}
