//! Mistakes that lead to a second cluster, as hosts, clients and the command line notice them.

use ringway_client::{Client, Options};

use super::{Cluster, ask, until};
use crate::command::{Server, run};

#[test]
fn an_erased_member_founds_no_cluster_or_stops_when_its_own_returns() {
    let mut cluster = Cluster::of(3, &[]);
    let options =
        Options { reply_timeout: std::time::Duration::from_secs(2), ..Options::default() };
    let client = Client::new(&cluster.address(), &options);
    until("the client is connected", || client.declare("jobs", None).is_ok());
    cluster.erase(0);
    cluster.start(0);
    until("it is called", || cluster.ask(0, "ls").stderr.contains("a member at its address"));
    let refused = cluster.ask(0, "init").one_line(1);
    assert!(refused.contains("second one: run `ringway cluster join"), "{refused}");

    // While the others are down, only their clients know of them.
    (0..3).for_each(|host| cluster.kill(host));
    cluster.start(0);
    cluster.ask(0, "init").well();
    until("the client says why it does not connect", || {
        let error = client.declare("jobs", None).expect_err("the queues are elsewhere");
        error.to_string().contains("different cluster than before")
    });

    (1..3).for_each(|host| cluster.start(host));
    until("it stops serving", || cluster.ask(0, "ls").stderr.contains("two clusters have"));
    cluster.servers[1].as_mut().expect("it runs").next_line_with("there are two clusters");
    until("the client continues", || client.open("jobs").is_ok());
}

#[test]
fn clients_follow_most_of_their_hosts_and_refuse_a_tie() {
    let (cluster, other) = (Cluster::of(2, &[]), Cluster::of(1, &[]));
    let single = Server::start(&["--shards=1", "--spin=0s"]);
    cluster.server(0).queue(&["declare", "jobs"]).well();
    for stranger in [other.ip(0), single.address.clone()] {
        let tie = format!("{stranger},{}", cluster.ip(0));
        // A host that a busy machine keeps silent has no say.
        until("a tie is refused", || {
            run(&["queue", "ls", "--address", &tie]).stderr.contains("different clusters")
        });
        let most = format!("{tie},{}", cluster.ip(1));
        until("the majority counts", || {
            run(&["queue", "ls", "--address", &most]).stdout.contains("jobs")
        });
    }
    let all = [cluster.ip(0), cluster.ip(1), other.ip(0)].join(",");
    let named = format!("{}:7311 is in", other.ip(0));
    until("the hosts are compared", || ask(&all, "ls").stderr.contains(&named));
}
