//! Describes the requests of operators.

use super::endpoint::*;
use super::schema::*;
use crate::http::operating::ROWS_MAX;
use ringway_requests::survey::Sort;
use utoipa::openapi::ObjectBuilder;

/// An object with texts and numbers of these names.
fn with(texts: &str, numbers: &str) -> ObjectBuilder {
    let object = texts.split_whitespace().fold(object(), |all, name| all.property(name, text()));
    numbers.split_whitespace().fold(object, |all, name| all.property(name, unsigned()))
}

pub fn endpoints() -> Vec<Endpoint> {
    let status = || {
        let entry = with("subject cause severity text remedy command queue", "since_ms");
        with("verdict", "left_out")
            .property("spare_hosts", range(i32::MIN, i32::MAX))
            .property("entries", array(entry))
            .property("causes", map(unsigned()))
    };
    let limited = |object: ObjectBuilder| object.property("limit", range(0, ROWS_MAX));
    let queue = || with("queue", "").required("queue");
    let overview = with("summary", "")
        .property("status", status())
        .property("queues", array(with("name", "").property("figures", map(unsigned()))))
        .property("rest", with("", "queues ready leased later bytes"))
        .property("next_cursor", next_cursor());
    let connection = with("address user client protocol", "shard held")
        .property("tls", boolean())
        .property("consumers", array(with("queue group", "held subscriptions waiting_takes")));
    let failures = with("", "total")
        .property("groups", array(with("id task kind last_error", "count last_ms")))
        .property("letters", array(with("sequence job error", "died_ms")));
    let mend = |endpoint: Endpoint| {
        let selection = closed().property("group", text()).property("sequences", array(text()));
        endpoint
            .query(queue())
            .body(json(selection))
            .ok("How many, and how many stay.", with("", "count left"))
    };
    let change = |endpoint: Endpoint| {
        let changes = object().property("changes", array(text()));
        endpoint.body(raw("The definitions, in TOML.", "text/plain")).ok("The changes.", changes)
    };
    vec![
        endpoint("getStatus", "GET /v1/status")
            .summary("Say what needs attention")
            .ok("The worst comes first.", status()),
        endpoint("getOverview", "GET /v1/overview")
            .summary("List queues in an order, with the status")
            .query(
                limited(with("prefix search cursor", ""))
                    .property("sort", choice(names_of::<Sort>())),
            )
            .ok("Queues that need attention come first.", overview),
        endpoint("listConnections", "GET /v1/connections")
            .summary("List connections and their consumers")
            .query(limited(with("queue search", "skip")))
            .ok(
                "Those that hold most come first.",
                with("", "total held_by_none").property("connections", array(connection)),
            ),
        endpoint("closeConnection", "POST /v1/connections/close")
            .summary("Close a connection")
            .query(with("address", "").required("address"))
            .ok("Its address.", with("closed", "")),
        endpoint("listFailures", "GET /v1/failures")
            .summary("Sum up dead letters by task and kind of error")
            .query(limited(queue().property("group", text())))
            .ok("The groups, and the letters of one.", failures),
        mend(
            endpoint("retryFailures", "POST /v1/failures/retry").summary("Retry some dead letters"),
        ),
        mend(
            endpoint("deleteFailures", "POST /v1/failures/delete")
                .summary("Delete some dead letters"),
        ),
        endpoint("getDefinition", "GET /v1/definition")
            .summary("Show the options, groups, bindings and schedules of a queue")
            .query(queue())
            .ok("The fields of its table in an export.", object()),
        endpoint("exportDefinitions", "GET /v1/definitions")
            .summary("Export the definitions of queues")
            .query(with("prefix", ""))
            .status(200, response("The definitions.", "application/toml", text())),
        change(
            endpoint("previewDefinitions", "POST /v1/definitions/preview")
                .summary("Say what applying definitions would change"),
        ),
        change(
            endpoint("applyDefinitions", "POST /v1/definitions/apply").summary("Apply definitions"),
        ),
    ]
}
