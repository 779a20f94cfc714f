//! The shell commands of README and `docs/`, run as they are printed, as a new user would.

use std::path::Path;
use std::process::Command;

use crate::command::{Server, free_address};

/// Commands that are not run here, and why.
const NOT_RUN: &[(&str, &str)] = &[
    ("make ", "CI runs these targets themselves"),
    ("scripts/", "they measure for a while, and have tests of their own"),
    ("cargo install ", "builds for minutes what the tests have built already"),
];

/// Returns a page of the manual. `MANUAL` can name the folder of another release.
pub fn page(name: &str) -> &'static str {
    let folder = std::env::var("MANUAL").unwrap_or_else(|_| env!("CARGO_MANIFEST_DIR").into());
    std::fs::read_to_string(Path::new(&folder).join(name)).expect("the manual has it").leak()
}

/// The `sh` blocks of a page, without the commands that are not run here.
fn script(page: &str) -> String {
    let mut script = String::new();
    for block in page.split("\n```sh\n").skip(1) {
        let (commands, _) = block.split_once("```").expect("a block ends");
        for line in commands.lines() {
            if !NOT_RUN.iter().any(|(start, _)| line.starts_with(start)) {
                script += &format!("{line}\n");
            }
        }
    }
    script
}

/// Runs commands in one shell, in an empty folder, with `ringway` on the path and another
/// address in place of the default. Returns what they printed.
fn run_commands(commands: &str, address: &str) -> String {
    let program = Path::new(env!("CARGO_BIN_EXE_ringway")).parent().expect("it is in a folder");
    let path = format!("{}:{}", program.display(), std::env::var("PATH").expect("it is set"));
    let folder = tempfile::tempdir().expect("a temporary folder");
    // A server that a failed command left behind would keep the output open for ever.
    let commands = format!("trap 'kill $(jobs -p) 2>&- || true' EXIT\n{commands}");
    // `set -m` gives the shell the jobs that `%1` names, as at a terminal.
    let mut command = Command::new("timeout");
    command.args(["120", "bash", "-meuo", "pipefail", "-c", &commands]).current_dir(folder.path());
    command.env("PATH", path).env("RINGWAY_ADDRESS", address).env("RINGWAY_LISTEN", address);
    command.env("XDG_STATE_HOME", folder.path());
    // On a busy host, a server can take longer than a second until it listens.
    command.env("RINGWAY_CONNECT_TIMEOUT", "90s");
    let output = command.output().expect("a shell");
    let (printed, said) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{printed}\n{said}");
    printed.into_owned()
}

#[test]
fn the_readme_s_commands_work_as_printed() {
    let commands = script(page("README.md"));
    assert_eq!(run_commands(&commands, &free_address()), "1\n2\n3\n1000\n");
}

#[test]
fn the_first_steps_work_as_printed() {
    let commands = script(page("docs/getting-started.md")) + "kill %1\nwait\n";
    assert_eq!(run_commands(&commands, &free_address()), "ann\n");
}

#[test]
fn the_commands_about_settings_work_as_printed() {
    let commands = script(page("docs/settings.md"));
    // What the page starts is used, and ended.
    let commands = commands + "ringway queue declare jobs\nringway queue ls\nkill %1\nwait\n";
    assert_eq!(run_commands(&commands, &free_address()), "jobs\t0\t0\n");
}

#[test]
fn the_commands_about_security_work_as_printed() {
    let commands = script(page("docs/security.md"));
    let load = "ringway token create load --put load --take load --administer load >load.token\n\
        export RINGWAY_TOKEN_FILE=load.token\n\
        until ringway queue ls 2>/dev/null; do sleep 0.1; done\n\
        ringway load --queue-prefix load. --duration 0.5s --idle-connections 20 --json >report\n\
        ringway load --check --queue-prefix load. --messages 200 --connections 4 --json >report\n";
    let commands = format!("{commands}export RINGWAY_USERS=users.toml\n{load}kill %1\nwait\n");
    let printed = run_commands(&commands, &free_address());
    assert!(printed.ends_with("certs/client-key.pem\nhello\n"), "{printed}");
}

#[test]
fn the_commands_about_clusters_work_as_printed() {
    // Other addresses of loopback, so that a server of the user is not in the way.
    let text = page("docs/cluster.md").replace("127.0.0.", "127.73.0.");
    let (three, six) = text.split_once("### From three hosts to six").expect("it has both");
    let [printed, grown] =
        [three, six].map(|part| run_commands(&format!("{}wait\n", script(part)), "127.73.0.1"));
    assert!(grown.lines().rev().take(6).all(|line| !line.contains("\t-\t")), "{grown}");
    assert!(printed.contains("127.73.0.1:7310\tfollower\tdown"), "{printed}");
    assert!(printed.ends_with("jobs\t300\t0\n"), "{printed}");
}

#[ignore = "needs curl"]
#[test]
fn the_commands_about_queues_work_as_printed() {
    let server = Server::start(&["--shards", "1"]);
    let commands = script(page("docs/queues.md"));
    assert!(commands.lines().count() >= 3, "the page has commands");
    run_commands(&commands, &server.address);
    let metrics = script(page("docs/observability.md"));
    let local = metrics.replace("localhost:7311", &server.address);
    let local = format!("ringway queue declare jobs 2>/dev/null\n{local}");
    assert!(run_commands(&local, &server.address).contains("# TYPE ringway_queue_oldest_seconds"));
}
