//! Describes the requests that administer queues. Their options come from the table of options.

use super::endpoint::*;
use super::messages::with_binary_attributes;
use super::schema::*;
use ringway_protocol::limits::{BROWSE_MESSAGES_MAX, LIST_ENTRIES_MAX, NAME_BYTES_MAX};
use ringway_protocol::request::MessageState;
use ringway_requests::definition::{OPTIONS, QueueOption, Type};
use utoipa::openapi::path::ParameterIn;
use utoipa::openapi::{ComponentsBuilder, ObjectBuilder};

pub fn endpoints() -> Vec<Endpoint> {
    let pattern = "Only names that match: '*' stands for one piece of a name, a last '>' for the \
                   rest.";
    let limit = range(1, LIST_ENTRIES_MAX).default(Some(LIST_ENTRIES_MAX.into()));
    let selection = object()
        .property("prefix", text().about("Only names that begin with this."))
        .property("pattern", text().about(pattern))
        .property("limit", limit.about("Most queues of a page."))
        .property("cursor", cursor());
    let declared = || object().field("queue", text()).field("created", boolean());
    let update = boolean().about("Changes the given options if the queue has other values.");
    vec![
        endpoint("list", "GET /v1/queues")
            .summary("The queues, page by page")
            .query(selection)
            .ok("A page, which may be short.", named("Page")),
        endpoint("declare", "PUT /v1/queues/{queue}")
            .summary("Make a queue, or find it with the options that are given")
            .query(object().property("update", update))
            .body(optional_json(named("Options")))
            .ok("It was there.", declared())
            .created("It was made.", declared()),
        endpoint("inspect", "GET /v1/queues/{queue}")
            .summary("Options, figures and groups of a queue")
            .ok("The queue.", named("Queue")),
        endpoint("delete", "DELETE /v1/queues/{queue}")
            .summary("Delete a queue with its messages")
            .ok("How many messages went with it.", named("Removed")),
    ]
}

pub fn maintenance_endpoints() -> Vec<Endpoint> {
    let group = closed().field("name", text()).property("start", choice(["earliest", "latest"]));
    let declared =
        || object().field("queue", text()).field("group", text()).field("created", boolean());
    let moved = || object().field("moved", unsigned()).field("refused", unsigned());
    let sequence = || text().pattern(Some("^[0-9]{1,20}$")).about("As a browse returns it.");
    let states = choice(MessageState::ALL.map(MessageState::as_str));
    let selection = closed()
        .property("state", states.default(Some("ready".into())))
        .property("max", range(1, BROWSE_MESSAGES_MAX).default(Some(10.into())))
        .property("group", text())
        .property("cursor", cursor());
    vec![
        endpoint("declareGroup", "POST /v1/queues/{queue}/groups")
            .summary("Make a group of consumers, or find it")
            .body(json(group))
            .ok("It was there.", declared())
            .created("It was made.", declared()),
        endpoint("alter", "POST /v1/queues/{queue}/alter")
            .summary("Change some options, stop or resume puts and takes")
            .body(json(named("Changes")))
            .ok("The queue as it is now.", named("Queue")),
        endpoint("purge", "DELETE /v1/queues/{queue}/messages")
            .summary("Drop every message that is ready")
            .ok("How many there were.", named("Removed")),
        endpoint("redrive", "POST /v1/queues/{queue}/redrive")
            .summary("Bring the dead letters of a queue back")
            .ok("How many are back, and how many had to stay.", moved()),
        endpoint("replay", "POST /v1/queues/{queue}/replay")
            .summary("Bring one dead letter back")
            .body(json(closed().field("sequence", sequence())))
            .ok("Both numbers are 0 if no such dead letter is ready.", moved()),
        endpoint("remove", "POST /v1/queues/{queue}/remove")
            .summary("Remove one message")
            .body(json(closed().field("sequence", sequence())))
            .ok("Nothing is removed if the message is leased or gone.", removed()),
        endpoint("browse", "POST /v1/queues/{queue}/browse")
            .summary("Look at messages without taking them")
            .body(optional_json(selection))
            .ok("A page of messages, which may be empty.", browsed()),
    ]
}

pub fn components(components: ComponentsBuilder) -> ComponentsBuilder {
    let name = name(NAME_BYTES_MAX)
        .pattern(Some("^[A-Za-z0-9._/-]+$"))
        .about(&format!("1 to {NAME_BYTES_MAX} letters, digits, '.', '_', '-' or '/'."));
    let changes = options(|_| true)
        .about("Options and pauses; what is left out stays as it is.")
        .property("puts_paused", boolean())
        .property("takes_paused", boolean());
    let group = object()
        .field("group", text())
        .field("paused", boolean())
        .field("single_active", boolean())
        .field("position_text", sequence_text())
        .field("figures", map(unsigned()));
    let queue = object()
        .field("queue", text())
        .field("options", named("Options"))
        .field("puts_paused", boolean())
        .field("takes_paused", boolean())
        .field("parts", unsigned().minimum(Some(1)).about("On how many shards it lies."))
        .field("figures", map(unsigned()))
        .field("groups", array(group));
    let entry =
        object().field("queue", text()).field("ready", unsigned()).field("leased", unsigned());
    components
        .parameter("queue", parameter("queue", ParameterIn::Path, name))
        .schema("Options", options(|_| true))
        .schema("Changes", changes)
        .schema("Queue", queue)
        .schema(
            "Page",
            object().field("queues", array(entry)).field("next_cursor", next_cursor()).property(
                "incomplete",
                text().about("Why a split cluster lists only some of its queues."),
            ),
        )
        .schema("Removed", removed())
}

/// An object with the selected options of a queue.
pub fn options(is_selected: fn(&QueueOption) -> bool) -> ObjectBuilder {
    OPTIONS.iter().filter(|option| is_selected(option)).fold(closed(), |object, option| {
        let schema = match option.kind {
            Type::Count(least, most) | Type::Size(least, most) | Type::Duration(least, most) => {
                unsigned().minimum(Some(least)).maximum((most < u64::MAX).then_some(most))
            }
            Type::Switch => boolean(),
            Type::Choice(words) => choice(words.iter().map(|(word, _)| *word)),
            Type::Rate => text().examples(["10/s"]),
            Type::Queue => text(),
        };
        object.property(option.name, schema.about(&format!("{}.", option.help)))
    })
}

fn removed() -> ObjectBuilder {
    let left = "After a deletion, the messages of NAME.dead, which stays. Left out if it has none.";
    let left = unsigned().description(Some(left));
    object().field("queue", text()).field("removed", unsigned()).property("dead_letters_left", left)
}

fn browsed() -> ObjectBuilder {
    let length = "The length of a payload over 64 KiB, which only a take reads.";
    let message = object()
        .field("sequence", text())
        .field("state", text())
        .field("put_ms", unsigned().about("When it was put."))
        .field("due_ms", unsigned().about("When it is ready or its lease ends; 0 for neither."))
        .field("deliveries", unsigned())
        .property("payload", text())
        .property("payload_base64", text())
        .property("payload_bytes", unsigned().about(length))
        .property("key", text())
        .property("headers", map(text()));
    let message = with_binary_attributes(message).property("id", text()).property("tenant", text());
    object().field("messages", array(message)).field("next_cursor", next_cursor())
}
