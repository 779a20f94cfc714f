//! Hosts that forbid io_uring: the server uses epoll and says why. If it must use io_uring, it ends
//! with one line and code 78, before a port is bound.

use std::io::{Read, Write};

use crate::command::{Server, run};

// The data plane's own filter for tests: what a thread is denied, the processes it starts are too.
#[allow(dead_code, unsafe_code)]
#[path = "../../shards/src/machine/seccomp.rs"]
mod seccomp;

/// Ways in which sandboxes forbid io_uring.
const FILTERS: [fn(); 5] = [
    || seccomp::deny(libc::SYS_io_uring_setup, libc::EPERM),
    || seccomp::deny(libc::SYS_io_uring_setup, libc::ENOSYS),
    || seccomp::kill_at(libc::SYS_io_uring_setup),
    || seccomp::deny(libc::SYS_io_uring_enter, libc::EPERM),
    || seccomp::deny(libc::SYS_io_uring_register, libc::EPERM),
];

/// Runs a test on a thread with a filter.
fn under(filter: fn(), test: fn()) {
    let filtered = std::thread::spawn(move || {
        filter();
        test();
    });
    filtered.join().expect("the test passes");
}

/// Returns the labels of the metric that names the driver.
fn driver_of(server: &Server) -> String {
    let mut stream = std::net::TcpStream::connect(&server.address).expect("it listens");
    let request = "GET /metrics HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n";
    let mut page = String::new();
    stream.write_all(request.as_bytes()).expect("it is open");
    stream.read_to_string(&mut page).expect("a page");
    page.lines().filter_map(|line| line.strip_prefix("ringway_driver_info")).collect()
}

#[test]
fn the_server_falls_back_to_epoll_and_keeps_messages_through_a_crash() {
    for filter in FILTERS {
        under(filter, || {
            let folder = tempfile::tempdir().expect("a temporary folder");
            let arguments = ["--shards", "2", "--data", folder.path().to_str().expect("text")];
            let mut server = Server::start(&arguments);
            let line = server.next_line_with("serving on");
            assert!(line.contains("driver epoll (io_uring: "), "{line}");
            assert!(driver_of(&server).starts_with("{driver=\"epoll\",reason=\"io_uring: "));
            server.queue(&["declare", "jobs"]).well();
            server.queue(&["put", "jobs", "kept"]).well();
            drop(server);
            assert_eq!(
                Server::start(&arguments).queue(&["take", "jobs", "--ack"]).well(),
                "kept\n"
            );
        });
    }
}

#[test]
fn the_server_runs_on_io_uring_unless_it_is_told_otherwise() {
    for (flag, driver, reason) in [
        ("auto", "io_uring", "this host allows it"),
        ("io-uring", "io_uring", "as configured"),
        ("Epoll", "epoll", "as configured"),
    ] {
        let server = Server::start(&["--shards", "1", "--driver", flag]);
        assert_eq!(driver_of(&server), format!("{{driver=\"{driver}\",reason=\"{reason}\"}} 1"));
        let open = std::fs::read_dir(format!("/proc/{}/fd", server.pid())).expect("it runs");
        let mut open = open.flatten().filter_map(|it| it.path().read_link().ok());
        assert_eq!(open.any(|it| it.ends_with("anon_inode:[io_uring]")), driver == "io_uring");
    }
}

#[test]
fn a_server_that_insists_names_the_filter_with_its_remedy() {
    for filter in &FILTERS[..3] {
        under(*filter, || {
            let folder = tempfile::tempdir().expect("a temporary folder");
            let port = folder.path().join("port");
            let serve = ["serve", "--driver=io_uring", "--listen=127.0.0.1:0", "--port-file"];
            let line = run(&[&serve[..], &[port.to_str().expect("text")]].concat()).one_line(78);
            assert!(line.contains("seccomp") && line.contains("--security-opt"), "{line}");
            assert!(!port.exists(), "it bound something");
        });
    }
}

#[test]
fn the_doctor_says_the_same() {
    under(FILTERS[0], || {
        for (flag, code, verdict, driver) in
            [("auto", 1, "advice", "epoll ("), ("io_uring", 78, "fatal", "io_uring (")]
        {
            let finished = run(&["doctor", "--json", "--driver", flag]);
            assert_eq!(finished.code, Some(code), "{finished:?}");
            let findings: Vec<serde_json::Value> =
                serde_json::from_str(&finished.stdout).expect("a list");
            let text = |check: &str, field: &str| {
                let finding = findings.iter().find(|it| it["check"] == check);
                finding.and_then(|it| it[field].as_str()).expect("it was checked")
            };
            assert_eq!(text("io_uring", "verdict"), verdict);
            assert!(text("io_uring", "remedy").contains("seccomp"), "{findings:#?}");
            assert!(text("driver", "found").starts_with(driver), "{findings:#?}");
        }
    });
}

#[test]
fn shards_that_may_not_be_pinned_serve() {
    under(
        || seccomp::deny(libc::SYS_sched_setaffinity, libc::EPERM),
        || {
            let mut server = Server::start(&["--shards", "1"]);
            server.next_line_with("runs on any CPU");
            server.client().ping().expect("it serves");
        },
    );
}
