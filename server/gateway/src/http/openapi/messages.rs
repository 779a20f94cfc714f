//! Describes the requests of producers and consumers: put, take and settle.

use super::endpoint::*;
use super::schema::*;
use crate::http::finishing::Kind;
use crate::http::message::PREFIX;
use ringway_protocol::Level;
use ringway_protocol::limits::TAKE_MESSAGES_MAX;
use ringway_protocol::options::{LEASE_MS_MAX, WAIT_MS_MAX};
use utoipa::openapi::path::ParameterIn;
use utoipa::openapi::{ComponentsBuilder, ObjectBuilder, OneOfBuilder, Type};

const LINES: &str = "application/x-ndjson";

pub fn endpoints() -> Vec<Endpoint> {
    let stream = response("One delivery a line, or an event each.", LINES, text())
        .content("text/event-stream", content(text()));
    let nack = settling().property("delay_ms", unsigned()).property("dead_letter", boolean());
    let conflict = "The lease has ended (Stale), or the result has no place to go (Conflict).";
    let late = "The lease has ended, or a message was settled before (Stale).";
    let single = "Extends only this message, counted from 0. It gets a lease of its own.";
    let extension = lease()
        .property("lease_ms", unsigned())
        .property("message", range(0, u32::MAX).about(single));
    let extended = object()
        .field("lease_ms", unsigned())
        .property("lease", text().about("The lease of that one message."));
    vec![
        put(),
        endpoint("follow", "GET /v1/queues/{queue}/messages")
            .summary("Messages as they come, until the client goes away")
            .query(follow())
            .status(200, stream),
        endpoint("take", "POST /v1/queues/{queue}/take")
            .summary("Take messages under a lease")
            .query(take())
            .body(optional_json(take()).description(Some("The same options as in the query.")))
            .ok("A delivery, which may be empty.", named("Delivery")),
        endpoint("ack", "POST /v1/queues/{queue}/ack")
            .summary("Messages are done")
            .body(json(settling()))
            .ok("What became of them.", settled())
            .status(409, refusal(late)),
        endpoint("nack", "POST /v1/queues/{queue}/nack")
            .summary("Messages are given back")
            .body(json(nack))
            .ok("What became of them.", settled())
            .status(409, refusal(late)),
        endpoint("finish", "POST /v1/queues/{queue}/finish")
            .summary("Report the outcome of a job")
            .body(json(outcome()))
            .ok("The outcome is stored.", settled())
            .status(409, refusal(conflict)),
        endpoint("extend", "POST /v1/queues/{queue}/extend")
            .summary("A lease lasts longer")
            .body(json(extension))
            .ok("How long it lasts from now.", extended),
    ]
}

pub fn components(components: ComponentsBuilder) -> ComponentsBuilder {
    let ids = "The id of each message. Present if a message has an id, or with ids=true.";
    let duplicates = "For each of ids: whether the job was there already.";
    let levels = Level::ALL.into_iter().filter(|level| level.promised() == *level);
    let receipt = object()
        .field("first_sequence", unsigned())
        .field("count", unsigned())
        .field("level", choice(levels.map(Level::as_str)))
        .field("duplicate", boolean())
        .field("first_sequence_text", sequence_text())
        .property("ids", array(nullable(Type::String)).description(Some(ids)))
        .property("duplicates", array(boolean()).description(Some(duplicates)));
    let taken = object()
        .field("sequence", unsigned())
        .field("deliveries", unsigned())
        .property("payload", text())
        .property("payload_base64", base64())
        .property("key", text())
        .property("headers", map(text()))
        .field("sequence_text", sequence_text());
    let taken = with_binary_attributes(taken).property("id", text()).property("tenant", text());
    let delivery = object()
        .field("lease", nullable(Type::String))
        .field("lease_ms", unsigned())
        .field("dropped", unsigned())
        .field("messages", array(taken));
    components.schema("Message", message()).schema("Receipt", receipt).schema("Delivery", delivery)
}

pub fn with_binary_attributes(message: ObjectBuilder) -> ObjectBuilder {
    message
        .property("key_base64", base64().about("A key that is not text."))
        .property("headers_base64", map(base64()).about("The headers whose values are not text."))
}

fn put() -> Endpoint {
    let ids = boolean().about("Name the ids in the answer, even if no message has its own.");
    let batch = array(named("Message")).min_items(Some(1));
    let about = "In JSON, attributes such as id and tenant are fields. A raw payload has them in \
                 the headers ringway-*, and headers for the consumer as ringway-header-NAME. \
                 Attributes in the query are refused, and so are these headers with JSON.";
    let example = serde_json::json!({"payload": "books", "id": "order-7"});
    let body = json(OneOfBuilder::new().item(named("Message")).item(batch).examples([example]))
        .content(LINES, content(text().about("One message a line.")))
        .content(ANY_MEDIA_TYPE, content(any().about("The payload of one message.")))
        .description(Some(about));
    let mut headers = object();
    for (name, schema) in message().build().properties {
        if !matches!(&*name, "payload" | "headers") && !name.ends_with("_base64") {
            headers = headers.property(format!("{PREFIX}{}", name.replace('_', "-")), schema);
        }
    }
    endpoint("put", "POST /v1/queues/{queue}/messages")
        .summary("Put a batch: all of it or nothing")
        .query(object().property("ids", ids))
        .parameters(ParameterIn::Header, headers)
        .body(body)
        .ok("All of it is held.", named("Receipt"))
}

fn message() -> ObjectBuilder {
    let id = "A repeat of an unfinished job is not stored, and another job with its id is refused.";
    let keep_earlier = "Drops this message if its id is known, even if the earlier one differs.";
    let message = closed()
        .about("Either payload or payload_base64 is there.")
        .property("payload", payload())
        .property("payload_base64", base64())
        .property("key", text().about("Messages with one key keep their order."))
        .property("headers", nullable(Type::Object).additional_properties(Some(text())))
        .property("delay_ms", unsigned())
        .property("at_ms", unsigned().about("Milliseconds since 1970."))
        .property("ttl_ms", unsigned())
        .property("priority", range(0, 7))
        .property("deduplication_id", text());
    with_binary_attributes(message)
        .property("id", label().pattern(Some("^[^@]")).about(id))
        .property("tenant", label().about("Tenants take turns."))
        .property("keep_earlier", boolean().about(keep_earlier))
}

fn follow() -> ObjectBuilder {
    let max = range(1, TAKE_MESSAGES_MAX).default(Some(1.into()));
    let lease = "How long the lease lasts; the queue's own time if it is left out.";
    let ack = boolean().default(Some(false.into()));
    closed()
        .property("max", max.about("Most messages."))
        .property("bytes_max", unsigned().about("Most bytes; one message comes whatever its size."))
        .property("lease_ms", range(0, LEASE_MS_MAX).about(lease))
        .property("group", text().about("Which group of consumers takes."))
        .property("ack", ack.about("Acknowledges as the messages leave."))
}

fn take() -> ObjectBuilder {
    follow()
        .property("wait_ms", range(0, WAIT_MS_MAX).about("How long to wait for the first message."))
}

fn lease() -> ObjectBuilder {
    closed().field("lease", text().about("The lease of a take."))
}

fn settling() -> ObjectBuilder {
    let about = "Which of its messages, counted from 0; all if it is left out.";
    lease().property("messages", array(unsigned()).description(Some(about)))
}

fn settled() -> ObjectBuilder {
    object().field("settled", unsigned()).field("stale", unsigned()).field("unknown", unsigned())
}

fn outcome() -> ObjectBuilder {
    let outcome = choice(Kind::ALL.iter().map(Kind::name));
    let value = "A string stands for its text, any other JSON for itself.";
    settling()
        .field("outcome", outcome.about("Only not_begun can be about more than one message."))
        .property("result", any().about(&format!("With done. {value}")))
        .property("result_base64", base64().about("With done: a result that is not text."))
        .property("error", text().about("With failed: for the caller and the dead letter."))
        .property("traceback", text().about("With failed: for the dead letter."))
        .property("delay_ms", unsigned().about("With failed or postponed: the pause."))
        .property("dead_letter", boolean().about("With failed: do not try again."))
        .property("deliveries_max", unsigned().about("With failed: a limit below the queue's."))
        .property("progress", any().about(&format!("With progress. {value}")))
        .property("progress_base64", base64().about("With progress: a message that is not text."))
}
