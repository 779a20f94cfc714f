//! One method of one path. It gets the parameters of its path and the response for refusals here.

use super::schema::{named, text};
use utoipa::openapi::path::{Operation, OperationBuilder, Parameter, ParameterIn};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::{Content, HttpMethod, ObjectBuilder, Ref, RefOr, Required};
use utoipa::openapi::{Response, ResponseBuilder, Schema};

pub const JSON: &str = "application/json";
/// Stands for `*/*` until the file is written. utoipa sorts the media types of a body, and
/// generated clients send the first one, which must be JSON.
pub const ANY_MEDIA_TYPE: &str = "~any";

pub struct Endpoint {
    pub method: HttpMethod,
    pub path: &'static str,
    pub operation: Operation,
}

/// Begins the description of a request such as `GET /v1/queues/{queue}`.
pub fn endpoint(id: &str, request: &'static str) -> Endpoint {
    let (method, path) = request.split_once(' ').expect("a method and a path");
    let method = serde_json::from_value(method.to_lowercase().into()).expect(request);
    let operation = OperationBuilder::new()
        .operation_id(Some(id))
        .response("default", Ref::from_response_name("Problem"))
        .build();
    let names = path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    names.fold(Endpoint { method, path, operation }, Endpoint::shared_parameter)
}

impl Endpoint {
    pub fn summary(self, summary: &str) -> Self {
        self.with(|it| it.summary(Some(summary)))
    }

    pub fn without_token(self) -> Self {
        self.with(|it| it.securities(Some([])))
    }

    /// Adds a parameter that is among the components.
    pub fn shared_parameter(self, name: &str) -> Self {
        self.with(|it| it.parameter_ref(Ref::new(format!("#/components/parameters/{name}"))))
    }

    /// Adds each field of an object as an optional parameter.
    pub fn parameters(mut self, place: ParameterIn, object: ObjectBuilder) -> Self {
        for (name, schema) in object.build().properties {
            let mut optional = parameter(&name, place.clone(), schema);
            optional.required = Required::False;
            self = self.with(|it| it.parameter(optional));
        }
        self
    }

    pub fn query(self, object: ObjectBuilder) -> Self {
        self.parameters(ParameterIn::Query, object)
    }

    pub fn body(self, body: RequestBodyBuilder) -> Self {
        self.with(|it| it.request_body(Some(body.build())))
    }

    /// Adds a successful response in JSON.
    pub fn ok(self, about: &str, schema: impl Into<RefOr<Schema>>) -> Self {
        self.status(200, response(about, JSON, schema))
    }

    pub fn created(self, about: &str, schema: impl Into<RefOr<Schema>>) -> Self {
        self.status(201, response(about, JSON, schema))
    }

    pub fn status(self, status: u16, response: impl Into<RefOr<Response>>) -> Self {
        self.with(|it| it.response(status.to_string(), response))
    }

    fn with(self, change: impl FnOnce(OperationBuilder) -> OperationBuilder) -> Self {
        Self { operation: change(self.operation.into()).build(), ..self }
    }
}

/// A required parameter, which takes over the description of its schema.
pub fn parameter(name: &str, place: ParameterIn, schema: impl Into<RefOr<Schema>>) -> Parameter {
    let RefOr::T(Schema::Object(mut schema)) = schema.into() else { panic!("{name} is no scalar") };
    let parameter = Parameter::builder().name(name).parameter_in(place).required(Required::True);
    parameter.description(schema.description.take()).schema(Some(schema)).build()
}

pub fn json(schema: impl Into<RefOr<Schema>>) -> RequestBodyBuilder {
    RequestBodyBuilder::new().required(Some(Required::True)).content(JSON, content(schema))
}

pub fn optional_json(schema: impl Into<RefOr<Schema>>) -> RequestBodyBuilder {
    json(schema).required(Some(Required::False))
}

pub fn raw(about: &str, media_type: &str) -> RequestBodyBuilder {
    RequestBodyBuilder::new().description(Some(about)).content(media_type, content(text()))
}

pub fn response(about: &str, media_type: &str, body: impl Into<RefOr<Schema>>) -> ResponseBuilder {
    ResponseBuilder::new().description(about).content(media_type, content(body))
}

pub fn refusal(about: &str) -> ResponseBuilder {
    response(about, "application/problem+json", named("Problem"))
}

pub fn content(schema: impl Into<RefOr<Schema>>) -> Content {
    Content::new(Some(schema))
}
