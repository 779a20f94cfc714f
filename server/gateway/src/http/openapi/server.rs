//! Describes the requests about the server and its cluster, and the form of all refusals.

use super::endpoint::*;
use super::schema::*;
use crate::http::metrics::{QUEUES_DEFAULT, QUEUES_MAX};
use ringway_proto::{AbsentGroup, ClusterMember, ClusterStatus, GroupMove};
use utoipa::openapi::{ComponentsBuilder, Ref};

pub fn endpoints() -> Vec<Endpoint> {
    let queues = range(0, QUEUES_MAX).default(Some(QUEUES_DEFAULT.into()));
    let selection = object()
        .property("prefix", text().about("Only queues whose names begin with this."))
        .property("queues", queues.about("How many queues have figures of their own."));
    vec![
        endpoint("page", "GET /").summary("The web page of the server").without_token().status(
            200,
            response("A page with queues, messages and figures.", "text/html", text()),
        ),
        endpoint("alive", "GET /healthz")
            .summary("Does the process live?")
            .without_token()
            .ok("Yes.", text()),
        endpoint("ready", "GET /readyz")
            .summary("Does it take messages?")
            .without_token()
            .ok("Yes.", text()),
        endpoint("metrics", "GET /metrics")
            .summary("The figures of the server and its queues, for Prometheus")
            .query(selection)
            .status(200, response("The text format of Prometheus.", "text/plain", text())),
        endpoint("openapi", "GET /openapi.json")
            .summary("Describe all requests")
            .without_token()
            .ok("This document.", object()),
    ]
}

pub fn cluster_endpoints() -> Vec<Endpoint> {
    let member = || closed().property("member", text());
    let endpoints = [
        endpoint("getClusterStatus", "GET /v1/cluster").summary("Show the members of the cluster"),
        endpoint("initCluster", "POST /v1/cluster/init")
            .summary("Create a cluster whose only member is this host"),
        endpoint("joinCluster", "POST /v1/cluster/join")
            .summary("Let this host join a cluster")
            .body(json(member().property("replaces", text()))),
        endpoint("leaveCluster", "POST /v1/cluster/leave")
            .summary("Remove a member")
            .body(json(member())),
        endpoint("moveLeader", "POST /v1/cluster/lead")
            .summary("Let one member lead the log and all partitions")
            .body(json(member())),
        endpoint("balanceCluster", "POST /v1/cluster/balance")
            .summary("Let all members lead some of the partitions"),
        endpoint("splitCluster", "POST /v1/cluster/split")
            .summary("Divide the partitions among several Raft groups")
            .body(json(
                closed()
                    .property("groups", unsigned())
                    .property("replicas", unsigned())
                    .property("move_bytes_per_second", unsigned()),
            )),
        endpoint("recoverCluster", "POST /v1/cluster/recover")
            .summary("Create a new cluster from the data of this host")
            .body(json(
                closed()
                    .property("accept_data_loss", boolean())
                    .property("without_lost_groups", boolean()),
            )),
    ];
    endpoints.map(|it| it.status(200, Ref::from_response_name("Cluster"))).into()
}

pub fn components(components: ComponentsBuilder) -> ComponentsBuilder {
    let problem = object()
        .field("type", text())
        .field("title", text())
        .field("status", unsigned())
        .field("detail", text())
        .property("code", unsigned())
        .property("remedy", text());
    let member = object()
        .property("address", text())
        .property("id", text())
        .property("role", text())
        .property("reachable", boolean())
        .property("clients", text())
        .property("lag", unsigned())
        .property("disk", text())
        .property("disk_bytes", unsigned())
        .property("version", text())
        .property("partitions", array(unsigned()))
        .property("groups", array(unsigned()))
        .property("stored_groups", array(unsigned()))
        .property("zone", text())
        .property("sick", boolean())
        .property("rest_ms", unsigned())
        .property("last_failure", text())
        .property("may_stop", boolean())
        .property("restarts_often", boolean())
        .property("unheard", array(text()))
        .mirrors::<ClusterMember>();
    let group_move = object()
        .property("group", unsigned())
        .property("from", text())
        .property("to", text())
        .property("state", text())
        .property("obstacle", text())
        .property("copied_bytes", unsigned())
        .property("bytes", unsigned())
        .mirrors::<GroupMove>();
    let absent_group =
        object().property("group", unsigned()).property("reason", text()).mirrors::<AbsentGroup>();
    let cluster = object()
        .property("host", text())
        .property("problem", text())
        .property("cluster_id", text())
        .property("term", unsigned())
        .property("leader", text())
        .property("members", array(member))
        .property("balanced", boolean())
        .property("groups", unsigned())
        .property("replicas", unsigned())
        .property("move_bytes_per_second", unsigned())
        .property("moves", array(group_move))
        .property("spare_hosts", range(i32::MIN, i32::MAX))
        .property("absent_groups", array(absent_group))
        .mirrors::<ClusterStatus>();
    components
        .schema("Problem", problem)
        .response("Problem", refusal("A refusal."))
        .response("Cluster", response("The cluster.", JSON, cluster))
}
