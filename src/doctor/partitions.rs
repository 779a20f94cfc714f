//! Whether a server can create its data directory, or distribute its partitions evenly.

use std::io::ErrorKind;
use std::path::Path;

use ringway_cluster::checkpoint::roster_in;
use ringway_shards::machine::probe::{Finding, Severity};
use ringway_shards::plane::data::PARTITIONS;
use ringway_shards::storage::StorageError;
use ringway_shards::storage::folder::Folder;
use ringway_shards::storage::room::check_shards;
use rustix::fs::Access;

use super::host::finding;

const CHECK: &str = "partitions";
/// By how many percent the partitions of the busiest shard may exceed the mean.
const UNEVEN_PERCENT: usize = 15;

/// Checks a data directory, which a server may be using.
pub fn check(directory: &Path, shards: usize) -> Finding {
    let is_new = match directory.read_dir() {
        Ok(mut entries) => entries.all(|it| it.is_ok_and(|it| it.file_name() == "lost+found")),
        Err(error) => error.kind() != ErrorKind::PermissionDenied,
    };
    if is_new {
        return check_new(directory, shards);
    }
    match count(directory) {
        Ok((partitions, is_of_cluster)) => judge(directory, partitions, is_of_cluster, shards),
        Err(error) => {
            let remedy = "give --data the directory of a server, as a user who may read it";
            finding(CHECK, error, "a data directory", false, remedy)
        }
    }
}

/// Checks a directory that the server would create, as far as that is possible without doing so.
fn check_new(directory: &Path, shards: usize) -> Finding {
    let whole = std::path::absolute(directory).unwrap_or_default();
    let existing = whole.ancestors().find(|it| it.exists()).unwrap_or(directory);
    let shown = existing.display();
    let fault = match rustix::fs::access(existing, Access::WRITE_OK | Access::EXEC_OK) {
        _ if !existing.is_dir() => Some(format!("{shown} is not a directory")),
        Err(error) => Some(format!("{shown}: {}", std::io::Error::from(error).kind())),
        Ok(()) => check_shards(directory, shards).err().map(|why| why.to_string()),
    };
    let (wanted, remedy) = ("room and the right to write", "correct that, or change --data");
    match fault {
        Some(why) => {
            Finding { severity: Severity::Fatal, ..finding(CHECK, why, wanted, false, remedy) }
        }
        None => finding(CHECK, "a new directory", wanted, true, remedy),
    }
}

/// Returns the number of partitions, and whether it is that of a cluster.
fn count(directory: &Path) -> Result<(usize, bool), StorageError> {
    let own = Folder::read_settings(directory)?.shards;
    Ok(roster_in(directory)?.map_or((own.into(), false), |it| (it.partitions as usize, true)))
}

fn judge(directory: &Path, partitions: usize, is_of_cluster: bool, shards: usize) -> Finding {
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
        judge(Path::new("/data"), partitions, is_of_cluster, shards).remedy
    }

    #[test]
    fn only_uneven_partitions_get_a_remedy() {
        let uneven = (1..=16).filter(|shards| !remedy(16, false, *shards).is_empty());
        assert_eq!(Vec::from_iter(uneven), [5, 7, 10, 11, 12, 13, 14, 15]);
        assert!(remedy(16, false, 12).ends_with("ringway data repartition /data --partitions 256"));
        assert!(remedy(16, true, 12).contains("use --shards 9,"));
    }

    #[test]
    fn a_new_directory_is_good_unless_it_cannot_be_created() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("file"), "").unwrap();
        let severity = |name| check(&folder.path().join(name), 1).severity;
        assert_eq!(
            ["new/data", "file", "file/data"].map(severity),
            [Severity::Good, Severity::Fatal, Severity::Fatal]
        );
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
