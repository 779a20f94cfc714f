//! `--partitions`, and what `ringway doctor` says about the partitions of a directory.

use ringway_client::Client;
use serde_json::Value;

use super::Data;
use crate::command::run;

fn partitions(client: &Client) -> usize {
    client.welcome().expect("a greeting").partitions.len()
}

fn doctor(data: &Data, shards: &str) -> Value {
    let path = data.path().to_str().expect("a plain path");
    let printed = run(&["doctor", "--json", "--data", path, "--shards", shards]).stdout;
    let findings: Vec<Value> = serde_json::from_str(&printed).expect("a list");
    findings.into_iter().find(|finding| finding["check"] == "partitions").expect("it is checked")
}

#[test]
fn a_directory_keeps_the_partitions_with_which_it_was_created() {
    let data = Data::new();
    assert_eq!(doctor(&data, "12")["found"], "a new directory");
    let server = data.serve(&["--shards", "1", "--partitions", "16"]);
    assert_eq!(partitions(&server.client()), 16);
    assert_eq!(doctor(&data, "8")["verdict"], "good");
    let remedy = format!("ringway data repartition {} --partitions 256", data.path().display());
    let uneven = doctor(&data, "12");
    assert!(uneven["remedy"].as_str().expect("a text").ends_with(&remedy), "{uneven}");
    data.kill(server);

    let mut server = data.serve(&["--shards", "1", "--partitions", "256"]);
    assert!(server.next_line_with("keeps its 16 partitions").contains(&remedy));
    assert_eq!(partitions(&server.client()), 16);
}

#[test]
fn a_new_directory_has_256_partitions_whose_queues_are_all_listed() {
    let data = Data::new();
    let server = data.serve(&["--shards", "3"]);
    let client = server.client();
    assert_eq!(partitions(&client), 256);
    (0..30).for_each(|number| _ = client.declare(&format!("q{number}"), None).expect("declared"));
    assert_eq!(client.list("").expect("listed").len(), 30);
}

#[test]
fn wrong_partitions_are_refused() {
    for (arguments, words) in [
        (&["--data", "unused", "--partitions", "0"][..], "write 1 to 256"),
        (&["--data", "unused", "--partitions", "257"], "write 1 to 256"),
        (&["--partitions", "16"], "give --data"),
    ] {
        let finished = run(&[&["serve", "--print-config"], arguments].concat());
        assert!(finished.code == Some(2) && finished.stderr.contains(words), "{finished:?}");
    }
}
