//! Lists of many queues: their order, their pages, and what is cut.

use serde_json::Value;

use super::{column, fail_jobs, shell};
use crate::command::Server;
use crate::outcomes::ask;

#[test]
fn a_cut_list_begins_with_the_failing_queue_and_sums_up_the_rest() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let data = format!("--data={}", folder.path().display());
    let server = Server::start(&["--shards=12", "--spin=0s", &data]);
    std::thread::scope(|scope| {
        for thread in 0..20 {
            let client = server.client();
            let names = (0..60).map(move |number| format!("customer-{thread}-{number}"));
            scope.spawn(move || names.for_each(|it| _ = client.declare(&it, None).expect("made")));
        }
    });
    server.queue(&["put", "customer-7-7", "a", "b", "--delay=1h"]).well();
    fail_jobs(&server.client(), "payments", &[("charge", "Declined: no card")]);
    drop(server);

    let server = Server::start(&["--shards=5", "--spin=0s", &data]);
    super::first_entry(&server, Some("dead_letters"));
    let list = |query: &str| ask(&server, &format!("GET overview?{query}"), &Value::Null);
    let first = list("limit=1&sort=name");
    assert_eq!(column(&first["queues"], "name"), ["payments"]);
    assert_eq!([&first["rest"]["queues"], &first["rest"]["later"]], [1201, 2]);
    assert_eq!(column(&list("limit=2&sort=later")["queues"], "name")[1], "customer-7-7");
    assert_eq!(column(&list("search=MER-19-59")["queues"], "name"), ["customer-19-59"]);

    let (mut names, mut cursor) = (Vec::new(), Some(String::new()));
    while let Some(after) = cursor {
        let page = list(&format!("limit=500&sort=name&cursor={}", after.replace('"', "%22")));
        names.extend(column(&page["queues"], "name"));
        cursor = page["next_cursor"].as_str().map(Into::into);
    }
    assert!(names.len() == 1202 && names[1..].is_sorted_by(|a, b| a < b), "{names:?}");

    let metrics = crate::http::get(&server.address, "/metrics");
    assert!(metrics.contains("ringway_queue_ready{queue=\"payments.dead\"} 1\n"));
    assert!(metrics.contains("ringway_other_queues 202\n"));
    let top = shell(&server, "ringway top --once --every 100ms").well();
    assert!(top.find("\n payments ").expect("it is listed") < top.find("customer").expect("too"));
}
