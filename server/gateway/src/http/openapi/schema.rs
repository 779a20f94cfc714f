//! The kinds of values in requests and responses, as builders of utoipa.
//!
//! The schemas are not derived, because most handlers read and write JSON without a struct, and the
//! attributes of a derive cannot name the constants of limits.

use ringway_protocol::limits::LABEL_BYTES_MAX;
use serde::de::value::Error;
use serde::de::{DeserializeOwned, Deserializer, Error as _, Visitor};
use std::collections::BTreeSet;
use utoipa::Number;
use utoipa::openapi::schema::{AdditionalProperties, SchemaType};
use utoipa::openapi::{ArrayBuilder, ObjectBuilder, Ref, RefOr, Schema, Type};

/// Additions to the builder of schemas. Its own method `property` adds an optional field.
pub trait SchemaExt {
    /// Sets the description.
    fn about(self, description: &str) -> Self;
    /// Adds a required field.
    fn field(self, name: &str, schema: impl Into<RefOr<Schema>>) -> Self;
    /// Asserts that the fields so far are those of the struct that the server sends.
    fn mirrors<T: DeserializeOwned>(self) -> Self;
}

impl SchemaExt for ObjectBuilder {
    fn about(self, description: &str) -> Self {
        self.description(Some(description))
    }

    fn field(self, name: &str, schema: impl Into<RefOr<Schema>>) -> Self {
        self.property(name, schema).required(name)
    }

    fn mirrors<T: DeserializeOwned>(self) -> Self {
        let object = self.build();
        // The gateway adds a copy of a sequence as text.
        let names = object.properties.keys().map(|name| name.trim_end_matches("_text"));
        let described = BTreeSet::from_iter(names);
        let name = std::any::type_name::<T>();
        assert_eq!(described, BTreeSet::from_iter(names_of::<T>()), "describe all of {name}");
        object.into()
    }
}

/// A reference to a schema among the components.
pub fn named(name: &str) -> Ref {
    Ref::from_schema_name(name)
}

pub fn object() -> ObjectBuilder {
    ObjectBuilder::new()
}

/// An object in which the server refuses unknown fields.
pub fn closed() -> ObjectBuilder {
    object().additional_properties(Some(AdditionalProperties::FreeForm(false)))
}

pub fn map(values: ObjectBuilder) -> ObjectBuilder {
    object().additional_properties(Some(values))
}

pub fn array(items: impl Into<RefOr<Schema>>) -> ArrayBuilder {
    ArrayBuilder::new().items(items.into())
}

pub fn any() -> ObjectBuilder {
    object().schema_type(SchemaType::AnyValue)
}

pub fn nullable(kind: Type) -> ObjectBuilder {
    object().schema_type(SchemaType::from_iter([kind, Type::Null]))
}

pub fn boolean() -> ObjectBuilder {
    object().schema_type(Type::Boolean)
}

pub fn unsigned() -> ObjectBuilder {
    // Without a format, generated clients read 32 bits.
    let format = utoipa::openapi::SchemaFormat::KnownFormat(utoipa::openapi::KnownFormat::Int64);
    object().schema_type(Type::Integer).format(Some(format)).minimum(Some(0))
}

pub fn range<N: Into<Number>>(least: N, most: N) -> ObjectBuilder {
    unsigned().minimum(Some(least)).maximum(Some(most))
}

pub fn text() -> ObjectBuilder {
    object().schema_type(Type::String)
}

pub fn choice<'a>(words: impl IntoIterator<Item = &'a str>) -> ObjectBuilder {
    text().enum_values(Some(words))
}

pub fn base64() -> ObjectBuilder {
    text().content_encoding("base64")
}

pub fn name(bytes_max: usize) -> ObjectBuilder {
    text().min_length(Some(1)).max_length(Some(bytes_max))
}

/// The id or the tenant of a job.
pub fn label() -> ObjectBuilder {
    name(LABEL_BYTES_MAX)
}

pub fn payload() -> ObjectBuilder {
    any().about("A string stands for its text, any other JSON for itself.")
}

pub fn sequence_text() -> ObjectBuilder {
    let about = "A sequence as text, for programs whose numbers are exact up to 2^53 only.";
    text().pattern(Some("^[0-9]+$")).about(about)
}

pub fn cursor() -> ObjectBuilder {
    text().about("The next_cursor of the previous page.")
}

pub fn next_cursor() -> ObjectBuilder {
    nullable(Type::String).about("Where the next page starts; null after the last.")
}

/// Returns the names that the fields of a struct, or the variants of an enum, have in JSON.
pub fn names_of<T: DeserializeOwned>() -> Vec<&'static str> {
    let mut names = Vec::new();
    assert!(T::deserialize(Recorder(&mut names)).is_err());
    names
}

/// Records the names that a type passes to serde, and then fails.
struct Recorder<'a>(&'a mut Vec<&'static str>);

impl<'de> Deserializer<'de> for Recorder<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("there is no input"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &[&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.extend(fields);
        self.deserialize_any(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_struct(name, variants, visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map identifier ignored_any
    }
}
