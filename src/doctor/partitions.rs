//! Whether the partitions of a data directory can be distributed evenly over the shards.

use std::path::Path;

use ringway_cluster::checkpoint::roster_in;
use ringway_shards::machine::probe::Finding;
use ringway_shards::plane::data::PARTITIONS;
use ringway_shards::storage::StorageError;
use ringway_shards::storage::folder::Folder;

use super::host::finding;

const CHECK: &str = "partitions";
/// By how many percent the partitions of the busiest shard may exceed the mean.
const UNEVEN_PERCENT: usize = 15;

/// Checks a data directory, which a server may be using.
pub fn check(directory: &Path, shards: usize) -> Finding {
    match count(directory) {
        Ok((partitions, is_of_cluster)) => judge(directory, (partitions, is_of_cluster), shards),
        Err(error) => {
            let remedy = "give --data the directory of a server, as a user who may read it";
            finding(CHECK, error, "a data directory", false, remedy)
        }
    }
}

/// Returns the number of partitions, and whether it is that of a cluster.
fn count(directory: &Path) -> Result<(usize, bool), StorageError> {
    let own = Folder::read_settings(directory)?.shards;
    Ok(roster_in(directory)?.map_or((own.into(), false), |it| (it.partitions as usize, true)))
}

fn judge(directory: &Path, (partitions, is_of_cluster): (usize, bool), shards: usize) -> Finding {
    let percent = excess_percent(partitions, shards);
    let found =
        format!("{partitions} on {shards} shards: the busiest has {percent} % more than the mean");
    // With very many shards the default is uneven too, but a multiple of their number never is.
    let is_enough = excess_percent(PARTITIONS, shards) <= UNEVEN_PERCENT;
    let better = if is_enough { PARTITIONS } else { PARTITIONS / shards * shards };
    let remedy = if is_of_cluster {
        let even = (1..shards).rev().find(|it| excess_percent(partitions, *it) <= UNEVEN_PERCENT);
        format!(
            "a cluster keeps its partitions: use --shards {}, or move the queues to a new cluster \
            with --partitions {better}",
            even.unwrap_or(1)
        )
    } else {
        let directory = directory.display();
        format!("stop the server, then: ringway data repartition {directory} --partitions {better}")
    };
    let wanted = format!("at most {UNEVEN_PERCENT} % more");
    finding(CHECK, found, &wanted, percent <= UNEVEN_PERCENT, &remedy)
}

/// Returns by how many percent the partitions of the busiest shard exceed the mean, rounded up.
fn excess_percent(partitions: usize, shards: usize) -> usize {
    (100 * partitions.div_ceil(shards) * shards).div_ceil(partitions) - 100
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remedy(partitions: usize, is_of_cluster: bool, shards: usize) -> String {
        judge(Path::new("/data"), (partitions, is_of_cluster), shards).remedy
    }

    #[test]
    fn only_uneven_partitions_get_a_remedy() {
        let uneven = (1..=16).filter(|shards| !remedy(16, false, *shards).is_empty());
        assert_eq!(Vec::from_iter(uneven), [5, 7, 10, 11, 12, 13, 14, 15]);
        assert!(remedy(16, false, 12).ends_with("ringway data repartition /data --partitions 256"));
        assert!(remedy(16, true, 12).contains("use --shards 9,"));
    }

    #[test]
    fn the_recommended_number_is_even() {
        for shards in 2..=256 {
            let advice = remedy(1, false, shards);
            let better = advice.rsplit(' ').next().unwrap().parse().unwrap();
            assert_eq!(remedy(better, false, shards), "", "{shards} shards");
        }
    }
}
