//! Other local users can read neither stored messages nor the audit log.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::Data;
use crate::command::{Finished, Server, run, without_settings};

/// Returns the program with a umask that hides nothing, and with this redirection.
fn unmasked(redirection: &str) -> Command {
    let mut command = without_settings(Command::new("sh"));
    let line = format!(r#"umask 0 && exec "$0" "$@" {redirection}"#);
    command.args(["-c", &line, env!("CARGO_BIN_EXE_ringway")]);
    command
}

fn files(folder: &str) -> Vec<PathBuf> {
    fs::read_dir(folder).expect("the test's own folder").flatten().map(|it| it.path()).collect()
}

fn mode(path: impl AsRef<Path>) -> u32 {
    fs::metadata(path).expect("it is there").permissions().mode() & 0o777
}

#[test]
fn files_are_private_in_directories_that_are_not() {
    let folder = Data::new();
    let [data, copy, audit, users, out] = ["data", "copy", "audit", "users", "out"]
        .map(|name| folder.path().join(name).display().to_string());
    [&data, &copy].into_iter().try_for_each(fs::create_dir).expect("there is room");
    run(&["token", "create", "shop", "--users", &users, "--put", "jobs"]).well();
    let flags = ["--shards=1", "--data", &data, "--users", &users, "--audit-log"];
    let all = || [files(&data), files(&copy), vec![audit.clone().into()]].concat();
    let check = || all().iter().for_each(|path| assert_eq!(mode(path), 0o600, "{path:?}"));
    // The second server finds the files as an earlier version has left them.
    for _ in 0..2 {
        for path in all().iter().filter(|path| path.exists()) {
            fs::set_permissions(path, Permissions::from_mode(0o644)).expect("the test's own file");
        }
        drop(Server::start_as(unmasked(""), &[&flags[..], &[&audit]].concat()));
        check();
    }
    for words in [["repartition", &data, "--partitions=3"], ["backup", &data, &copy]] {
        Finished::new(unmasked("").arg("data").args(words).output().expect("it runs")).well();
        check();
    }
    drop(Server::start_as(unmasked(&format!(">{out}")), &[&flags[..], &["/dev/stdout"]].concat()));
    assert_eq!(mode(&out), 0o666);
}

#[test]
fn a_start_leaves_the_files_of_users_alone() {
    let data = Data::new();
    drop(data.serve(&["--shards=1"]));
    let notes = data.path().join("notes.new");
    fs::write(&notes, "mine").expect("there is room");
    fs::set_permissions(&notes, Permissions::from_mode(0o644)).expect("the test's own file");
    drop(data.serve(&["--shards=1"]));
    assert_eq!(mode(&notes), 0o644);
}
