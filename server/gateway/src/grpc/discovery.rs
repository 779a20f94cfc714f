//! The services for tools: health checks and server reflection.
//!
//! Clients like `grpcurl` ask reflection which services there are, and for the files that describe
//! them. Version 1alpha has the same messages under another name. tonic's own server for this
//! starts tasks on Tokio, so only its messages are used.

use super::messages::Messages;
use super::{response, unknown, written};
use crate::queues::{Queues, Refused};
use crate::response::{Body, Source};
use bytes::Bytes;
use http::Response;
use prost::Message;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FileDescriptorProto, FileDescriptorSet,
    ServiceDescriptorProto,
};
use tonic::{Code, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::{
    ErrorResponse, FileDescriptorResponse, ListServiceResponse, ServerReflectionRequest,
    ServerReflectionResponse, ServiceResponse,
};

/// Nanoseconds between two looks at the status for a client that watches it.
const WATCH_NS: u64 = 500_000_000;
/// Services with a status; no name at all means the whole server.
const SERVICES: [&str; 6] = [
    "",
    "ringway.v1.IngestService",
    "ringway.v1.QueueService",
    "ringway.v1.JobService",
    "ringway.v1.WorkflowService",
    "ringway.v1.ClusterService",
];

/// Answers a call of `grpc.health.v1`: serving, or not while the server goes down.
pub async fn health(
    queues: &Queues,
    method: &str,
    mut messages: Messages,
) -> Result<Response<Body>, Status> {
    let HealthCheckRequest { service } = messages.only().await?;
    match (method, status_of(queues, &service)) {
        ("Check", ServingStatus::ServiceUnknown) => {
            Err(Status::not_found("there is no such service"))
        }
        ("Check", status) => Ok(response(&HealthCheckResponse { status: status.into() })),
        ("Watch", _) => {
            let watch = Watch { queues: queues.clone(), service, before: None };
            Ok(Body::of(watch, None).into_grpc())
        }
        _ => Err(unknown()),
    }
}

fn status_of(queues: &Queues, service: &str) -> ServingStatus {
    match SERVICES.contains(&service) {
        false => ServingStatus::ServiceUnknown,
        true if queues.ready().is_err() => ServingStatus::NotServing,
        true => ServingStatus::Serving,
    }
}

/// The status of a service now, and whenever it changes.
struct Watch {
    queues: Queues,
    service: String,
    before: Option<ServingStatus>,
}

impl Source for Watch {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            let status = status_of(&self.queues, &self.service);
            if self.before.replace(status) != Some(status) {
                return Ok(Some(written(&HealthCheckResponse { status: status.into() })));
            }
            self.queues.session.executor().sleep(WATCH_NS).await;
        }
    }
}

/// Answers each request of a call to reflection.
pub fn reflection(messages: Messages) -> Response<Body> {
    Body::of(Reflection { messages, files: files() }, None).into_grpc()
}

struct Reflection {
    messages: Messages,
    files: Vec<FileDescriptorProto>,
}

impl Source for Reflection {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(request) = self.messages.next().await? else { return Ok(None) };
        self.messages.release();
        let request = ServerReflectionRequest::decode(request);
        let request = request.map_err(|why| Refused::option(why.to_string()))?;
        let asked = request.message_request.as_ref();
        let asked = asked.ok_or_else(|| Refused::option("nothing is asked"))?;
        Ok(Some(written(&ServerReflectionResponse {
            valid_host: request.host.clone(),
            message_response: Some(answer(&self.files, asked)),
            original_request: Some(request),
        })))
    }
}

/// The files that define the services.
fn files() -> Vec<FileDescriptorProto> {
    let sets = [
        ringway_proto::DESCRIPTORS,
        tonic_health::pb::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
    ];
    let read = |set| FileDescriptorSet::decode(set).expect("the build has written it").file;
    sets.into_iter().flat_map(read).collect()
}

fn answer(files: &[FileDescriptorProto], request: &MessageRequest) -> MessageResponse {
    let file = match request {
        MessageRequest::ListServices(_) => {
            let services = files.iter().flat_map(|file| {
                let name = |name| ServiceResponse { name: format!("{}.{name}", file.package()) };
                file.service.iter().map(move |service| name(service.name()))
            });
            let service = services.collect();
            return MessageResponse::ListServicesResponse(ListServiceResponse { service });
        }
        MessageRequest::FileByFilename(name) => files.iter().find(|file| file.name() == name),
        MessageRequest::FileContainingSymbol(symbol) => {
            files.iter().find(|file| defines(file, symbol))
        }
        _ => None,
    };
    match file {
        Some(file) => MessageResponse::FileDescriptorResponse(FileDescriptorResponse {
            file_descriptor_proto: vec![file.encode_to_vec()],
        }),
        None => MessageResponse::ErrorResponse(ErrorResponse {
            error_code: Code::NotFound as i32,
            error_message: "nothing here has that name".to_owned(),
        }),
    }
}

/// Whether a file defines a symbol like `ringway.v1.QueueService.Take`.
fn defines(file: &FileDescriptorProto, symbol: &str) -> bool {
    let name = symbol.strip_prefix(file.package()).and_then(|name| name.strip_prefix('.'));
    name.is_some_and(|name| {
        let (service, method) = name.split_once('.').unwrap_or((name, ""));
        let has_method =
            |it: &ServiceDescriptorProto| it.method.iter().any(|it| it.name() == method);
        let mut services = file.service.iter().filter(|it| it.name() == service);
        services.any(|it| method.is_empty() || has_method(it))
            || is_type(&file.message_type, &file.enum_type, name)
    })
}

/// Whether a name is that of a type among these, or within one of these.
fn is_type(messages: &[DescriptorProto], enums: &[EnumDescriptorProto], name: &str) -> bool {
    let (first, rest) = name.split_once('.').unwrap_or((name, ""));
    let is_within = |it: &DescriptorProto| is_type(&it.nested_type, &it.enum_type, rest);
    enums.iter().any(|it| it.name() == name)
        || messages.iter().any(|it| it.name() == first && (rest.is_empty() || is_within(it)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_service_is_found_by_its_name() {
        let files = files();
        let list = answer(&files, &MessageRequest::ListServices(String::new()));
        let MessageResponse::ListServicesResponse(list) = list else { panic!("no list") };
        let services: Vec<_> = list.service.into_iter().map(|service| service.name).collect();
        let ours = ["ringway.v1.IngestService", "ringway.v1.QueueService"];
        assert!(ours.iter().all(|name| services.iter().any(|service| service == name)));
        let symbols = services.iter().map(String::as_str);
        for symbol in symbols.chain(["ringway.v1.Level", "ringway.v1.QueueService.Take"]) {
            let request = MessageRequest::FileContainingSymbol(symbol.to_owned());
            let MessageResponse::FileDescriptorResponse(found) = answer(&files, &request) else {
                panic!("{symbol} is not found")
            };
            let file = FileDescriptorProto::decode(&*found.file_descriptor_proto[0]);
            // What it needs is found as well.
            for name in file.expect("a file").dependency {
                assert!(files.iter().any(|file| file.name() == name), "{name}");
            }
        }
        for other in ["nothing", "ringway.v1", "ringway.v1.QueueService.Other", "ringway.v1.T"] {
            let request = MessageRequest::FileContainingSymbol(other.to_owned());
            assert!(matches!(answer(&files, &request), MessageResponse::ErrorResponse(_)));
        }
    }
}
