//! Hosts that form their cluster by themselves, and the manifests in `deploy/` that start them.

use std::process::Command;

use super::{Cluster, until};
use crate::command::{Finished, Server, run, without_settings};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Returns a program that `scripts/schemas.sh` installs.
fn installed(program: &str) -> String {
    format!("{ROOT}/target/schemas/bin/{program}")
}

fn finish(command: &mut Command) -> Finished {
    Finished::new(command.output().expect("`scripts/setup.sh others` installs it"))
}

fn run_in_namespaces(manifest: &str) {
    // As under the default profile and limits of a container.
    let mut command = without_settings(Command::new(format!("{ROOT}/scripts/sandbox.py")));
    command.args(["no-io-uring", "prlimit", "--memlock=65536", "unshare"]);
    command.args(["--map-root-user", "--net", "--mount", &installed("python")]);
    command.arg(format!("{ROOT}/tests/program/cluster/manifests.py"));
    command.args([env!("CARGO_BIN_EXE_ringway"), &format!("{ROOT}/deploy/{manifest}")]);
    let finished = finish(&mut command);
    assert_eq!(finished.code, Some(0), "{}", finished.stderr);
}

#[ignore = "needs ip, PyYAML and namespaces"]
#[test]
fn the_hosts_of_compose_form_in_namespaces() {
    run_in_namespaces("compose.yml");
}

#[ignore = "needs ip, PyYAML and namespaces"]
#[test]
fn the_hosts_of_kubernetes_form_in_namespaces() {
    run_in_namespaces("kubernetes.yml");
}

#[ignore = "needs kubernetes-validate and check-jsonschema"]
#[test]
fn the_manifests_fit_their_schemas() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    for (program, flag, name, field) in [
        ("kubernetes-validate", "--strict", "kubernetes.yml", "podManagementPolicy:"),
        ("check-jsonschema", "--builtin-schema=vendor.compose-spec", "compose.yml", "restart:"),
    ] {
        let (right, wrong) = (format!("{ROOT}/deploy/{name}"), folder.path().join(name));
        finish(Command::new(installed(program)).args([flag, &right])).well();
        let text = std::fs::read_to_string(right).expect("it is there");
        std::fs::write(&wrong, text.replace(field, "misspelt:")).expect("the test's own file");
        let refused = finish(Command::new(installed(program)).arg(flag).arg(wrong));
        assert!(refused.code != Some(0) && refused.stdout.contains("misspelt"), "{refused:?}");
    }
}

#[test]
fn the_queues_of_one_single_host_are_kept_and_those_of_two_are_not_touched() {
    let mut cluster = Cluster::new(&[]);
    for host in [1, 2] {
        let single = Server::start(&["--shards=1", "--spin=0s", "--data", &cluster.data(host)]);
        single.queue(&["declare", "jobs"]).well();
        single.queue(&["put", "jobs", &format!("of {host}")]).well();
    }
    let list = [2, 0, 1].map(|host| cluster.ip(host)).join(",");
    cluster.flags = vec![format!("--cluster-hosts={list}")];
    (0..3).for_each(|host| cluster.start(host));
    until("they wait", || cluster.ask(0, "ls").stderr.contains("several hosts have stored"));
    assert!(cluster.ask(0, "init").one_line(1).contains("--cluster-hosts"));
    cluster.erase(1);
    cluster.start(1);
    until("they serve", || (0..3).all(|host| cluster.ask(host, "ls").code == Some(0)));
    assert_eq!(cluster.server(0).queue(&["take", "jobs", "--ack"]).well(), "of 2\n");
}

#[test]
fn a_command_with_a_connect_timeout_waits_for_the_cluster() {
    let mut cluster = Cluster::new(&[]);
    let list = [0, 1].map(|host| cluster.ip(host)).join(",");
    cluster.flags = vec![format!("--cluster-hosts={list}")];
    cluster.start(0);
    let address = cluster.ip(0);
    let declare = |timeout| {
        run(&["queue", "declare", "jobs", "--address", &address, "--connect-timeout", timeout])
    };
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| declare("1m"));
        assert_eq!(declare("1s").code, Some(1));
        cluster.start(1);
        waiting.join().expect("it has run").well();
    });
}

#[test]
fn a_host_with_another_secret_says_so() {
    let mut cluster = Cluster::new(&[]);
    let list = [0, 1, 2].map(|host| cluster.ip(host)).join(",");
    let start = |cluster: &mut Cluster, host, secret: &str| {
        let file = format!("{}.secret", cluster.data(host));
        std::fs::write(&file, secret.repeat(8)).expect("the test's own file");
        cluster.flags =
            vec![format!("--cluster-hosts={list}"), format!("--cluster-secret-file={file}")];
        cluster.kill(host);
        cluster.start(host);
    };
    let names_it = |cluster: &Cluster| {
        until("`ls` names it", || cluster.ask(2, "ls").stderr.contains("different secrets"));
        let ready = || crate::http::get(&cluster.server(2).address, "/readyz");
        until("/readyz names it", || ready().contains("different secrets"));
    };
    (0..3).for_each(|host| start(&mut cluster, host, if host < 2 { "right" } else { "wrong" }));
    names_it(&cluster);
    start(&mut cluster, 2, "right");
    until("they serve", || (0..3).all(|host| cluster.ask(host, "ls").code == Some(0)));
    start(&mut cluster, 2, "wrong");
    names_it(&cluster);
}
