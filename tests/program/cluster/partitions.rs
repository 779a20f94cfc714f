//! A host uses the partitions of its cluster, whatever its directory was created with.

use super::{Cluster, until};
use crate::command::run;

#[test]
fn a_host_that_joins_adopts_the_partitions_of_its_cluster() {
    let mut cluster = Cluster::new(&["--partitions=12"]);
    cluster.grow_to(1);
    let client = cluster.client();
    let names = Vec::from_iter((0..20).map(|number| format!("jobs-{number}")));
    for name in &names {
        client.put(client.declare(name, None).expect("declared"), &["a job"]).expect("put");
    }
    cluster.flags = vec!["--partitions=2".to_owned()];
    cluster.start(1);
    cluster.ask(1, &format!("join {}", cluster.ip(0))).well();
    let server = cluster.servers[1].as_mut().expect("it runs");
    server.next_line_with("uses the 12 partitions of its cluster");
    assert!(cluster.ask(1, &format!("lead {}", cluster.ip(1))).well().contains("0-11"));
    until("the new leader has all queues", || {
        cluster.server(1).queue(&["ls"]).stdout.matches("\t1\t0\n").count() == names.len()
    });

    let data = cluster.data(1);
    let doctor = run(&["doctor", "--json", "--data", &data, "--shards", "4"]).stdout;
    assert!(doctor.contains("12 on 4 shards"), "{doctor}");
    cluster.kill(1);
    assert!(run(&["data", "check", &data]).well().contains("and 20 messages"));
}
