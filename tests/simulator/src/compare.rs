//! Runs the same requests with and without fast paths, and compares the results.
//!
//! The plane finishes all work after each step of a client, while the clock stands still. So the
//! requests of two runs stay the same as long as their replies do.

use ringway_checker::chance::Chance;
use ringway_shards::queue::trials::FastPath;

use crate::run::{Failure, Options, Report, run_swarm};
use crate::scheduler::Observed;
use crate::swarm::Swarm;

/// Runs a swarm seed with all fast paths, without one that it has used, and without any.
pub fn compare(seed: u64, options: Options) -> Result<Report, Failure> {
    let mut swarm = Swarm::draw(seed).in_step();
    let run = |swarm: &Swarm| {
        let (report, mut observed) = run_swarm(seed, options, swarm.clone())?;
        observed.retain(|it| match it {
            Observed::Answer(..) | Observed::ColdSuspects => true,
            // A message counts as expired when a take has seen it, and paths look differently far.
            Observed::Groups(_) => !swarm.is_mortal(),
            Observed::FirstRead => swarm.depends_on_reads(),
        });
        Ok((report, observed))
    };
    let (report, expected) = run(&swarm)?;
    let all = Vec::from_iter(FastPath::ALL.iter().copied().filter(|path| !swarm.may_differ(*path)));
    let used = Vec::from_iter(all.iter().copied().filter(|it| report.reached.count(*it, None) > 0));
    let one = (!used.is_empty()).then(|| vec![Chance::new(seed).pick(&used)]);
    let in_neither = swarm.without.clone();
    for without in one.into_iter().chain([all]) {
        swarm.without = [without, in_neither.clone()].concat();
        let (general, found) = run(&swarm)?;
        let at = expected.iter().zip(&found).take_while(|(one, other)| one == other).count();
        let mut sentences = Vec::new();
        let is_read = |it: &Observed| matches!(it, Observed::FirstRead | Observed::ColdSuspects);
        let has_read = |all: &[Observed]| all.iter().take(at + 1).any(is_read);
        if expected.get(at) != found.get(at) && !has_read(&expected) && !has_read(&found) {
            sentences.push(format!("with fast paths: {:.2000}", format!("{:?}", expected.get(at))));
            sentences.push(format!("without them:    {:.2000}", format!("{:?}", found.get(at))));
            let later = expected.iter().zip(&found).skip(at + 1);
            let (all, others) = (later.len(), later.filter(|(one, other)| one != other).count());
            sentences.push(format!("{others} of the {all} results after this one differ too"));
        }
        let still_on = swarm.without.iter().filter(|it| general.reached.count(**it, None) > 0);
        sentences.extend(still_on.map(|path| format!("{path:?} has run although it is off")));
        if !sentences.is_empty() {
            return Err(Failure::new(seed, options, Some(&swarm), sentences, general.hash));
        }
    }
    Ok(report)
}
