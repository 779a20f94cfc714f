//! Judges which fast paths a number of runs have reached in which states.

use std::fmt::Write;

use ringway_shards::queue::trials::{FastPath, Reached, State};

/// Seeds that may aim at a pair in vain.
const ATTEMPTS: usize = 100;

/// Returns why a path cannot run in a state, or `None` if it can.
fn obstacle(path: FastPath, state: State) -> Option<&'static str> {
    use FastPath::*;
    use State::*;
    let is_cold = matches!(state, OnDisk | Replayed | TakenOver);
    Some(match (path, state) {
        (ForwardSeries | UsualRequests | UsualReplies, _) if is_cold || state == Compacted => {
            "it uses no segment"
        }
        (ForwardSeries | UsualReplies, Forwarded) => "it runs beside the connection",
        (OnlyRun | HeldKeys | TenantsTogether, _) if is_cold => "it needs records in memory",
        (OnlyRun, Compacted) => "it needs records at the offsets where they were put",
        (PutSeries, MemoryShort) => "the general path counts the refusals",
        (PutSeries, DiskFull) => "a stored queue refuses the request",
        _ => return None,
    })
}

fn pairs() -> impl Iterator<Item = (FastPath, State)> {
    State::ALL.iter().flat_map(|state| FastPath::ALL.iter().map(|path| (*path, *state)))
}

fn is_possible(&(path, state): &(FastPath, State)) -> bool {
    obstacle(path, state).is_none()
}

/// Returns the pair at which a swarm seed aims, if it is odd.
pub(crate) fn aim_of(seed: u64) -> Option<(FastPath, State)> {
    let pairs = Vec::from_iter(pairs().filter(is_possible));
    (seed % 2 == 1).then(|| pairs[(seed / 2) as usize % pairs.len()])
}

/// Runs swarm seeds from `first` on that aim at the pairs of the wanted states, until each one has
/// been reached. Names those that were not, and those that were although they should be impossible.
pub fn complete(
    reached: &mut Reached,
    is_wanted: impl Fn(State) -> bool,
    first: u64,
    mut run: impl FnMut(u64) -> Reached,
) -> Vec<String> {
    let mut gaps = Vec::new();
    for (path, state) in pairs().filter(|pair| is_possible(pair) && is_wanted(pair.1)) {
        let mut seeds = (first..).filter(|it| aim_of(*it) == Some((path, state))).take(ATTEMPTS);
        while reached.count(path, Some(state)) == 0 {
            let Some(seed) = seeds.next() else {
                gaps.push(format!("{path:?} never met {state:?}"));
                break;
            };
            reached.add(&run(seed));
        }
    }
    for (path, state) in pairs().filter(|(path, state)| reached.count(*path, Some(*state)) > 0) {
        gaps.extend(obstacle(path, state).map(|it| format!("{path:?} met {state:?}, but {it}")));
    }
    gaps
}

/// Like [`complete`], for runs without a cluster. These also have to use each path at all.
pub fn complete_on_one_host(
    reached: &mut Reached,
    first: u64,
    run: impl FnMut(u64) -> Reached,
) -> Vec<String> {
    let mut gaps = complete(reached, |state| state != State::TakenOver, first, run);
    let unused = FastPath::ALL.iter().filter(|path| reached.count(**path, None) == 0);
    gaps.extend(unused.map(|path| format!("{path:?} never ran")));
    gaps
}

/// Returns all counts as a table. A dash stands for an impossible pair.
pub fn table(reached: &Reached) -> String {
    let mut text = String::new();
    let mut row = |name: String, all: String, cell: &dyn Fn(State) -> String| {
        let cells = State::ALL.iter().map(|state| format!("{:>12}", cell(*state)));
        writeln!(text, "{name:16}{all:>10}{}", String::from_iter(cells)).expect("it is a string");
    };
    row(String::new(), "all".into(), &|state| format!("{state:?}"));
    for &path in FastPath::ALL {
        let cell = |state| match (reached.count(path, Some(state)), obstacle(path, state)) {
            (0, Some(_)) => "-".into(),
            (count, _) => count.to_string(),
        };
        row(format!("{path:?}"), reached.count(path, None).to_string(), &cell);
    }
    text
}
