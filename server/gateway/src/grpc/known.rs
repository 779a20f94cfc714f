//! Finds the fields of a request that this server does not know. Decoding skips them, so a call of
//! a later version that names a filter would delete or settle more than its client means.

use prost::encoding::{DecodeContext, decode_key, decode_varint, skip_field};
use prost::{DecodeError, Message};
use prost_types::{DescriptorProto, FileDescriptorSet};
use std::collections::HashMap;
use std::sync::LazyLock;

/// The methods that only read or put. They skip unknown fields, as is usual in gRPC.
const SKIPPING: [&str; 18] = [
    "Put",
    "Ingest",
    "IngestStream",
    "Publish",
    "Call",
    "ReadPayload",
    "Stat",
    "List",
    "ListInstances",
    "GetWorkflowState",
    "Watch",
    "GetClusterStatus",
    "PutJobs",
    "GetJob",
    "ListJobs",
    "WatchJobs",
    "GetControls",
    "ListSchedules",
];

/// The numbers of the fields of a message, with the fields of those that are messages.
pub struct Fields(Vec<(u32, Option<Fields>)>);

/// The fields of the request of each method, by its name, which no two services share.
static REQUESTS: LazyLock<HashMap<String, Fields>> = LazyLock::new(|| {
    let set = FileDescriptorSet::decode(ringway_proto::DESCRIPTORS);
    let files = set.expect("the build has written it").file;
    let types: Vec<_> = files.iter().flat_map(|file| &file.message_type).collect();
    let methods = files.iter().flat_map(|file| &file.service).flat_map(|it| &it.method);
    methods
        .filter_map(|it| Some((it.name().into(), Fields::of(it.input_type(), &types)?)))
        .collect()
});

impl Fields {
    /// The fields of a method's request; `None` if it may have others.
    pub fn of_method(service: &str, method: &str) -> Option<&'static Self> {
        let is_checked = service.starts_with("ringway.") && !SKIPPING.contains(&method);
        is_checked.then(|| REQUESTS.get(method)).flatten()
    }

    fn of(name: &str, types: &[&DescriptorProto]) -> Option<Self> {
        let name = name.strip_prefix(".ringway.v1.")?;
        let fields = types.iter().find(|it| it.name() == name)?.field.iter();
        Some(Self(fields.map(|it| (it.number() as u32, Self::of(it.type_name(), types))).collect()))
    }

    /// Returns the number of the first unknown field of a message.
    pub fn unknown(&self, mut bytes: &[u8]) -> Result<Option<u32>, DecodeError> {
        while !bytes.is_empty() {
            let (number, kind) = decode_key(&mut bytes)?;
            let Some((_, inner)) = self.0.iter().find(|(known, _)| *known == number) else {
                return Ok(Some(number));
            };
            let start = bytes;
            skip_field(kind, number, &mut bytes, DecodeContext::default())?;
            if let Some(inner) = inner {
                let mut message = &start[..start.len() - bytes.len()];
                decode_varint(&mut message)?;
                if let Some(number) = inner.unknown(message)? {
                    return Ok(Some(number));
                }
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_of_later_versions_are_found() {
        let found = |method, bytes: &[u8]| {
            Fields::of_method("ringway.v1.QueueService", method).map(|it| it.unknown(bytes))
        };
        assert_eq!(found("Purge", &[1 << 3 | 2, 1, b'q']), Some(Ok(None)));
        assert_eq!(found("Purge", &[1 << 3 | 2, 1, b'q', 2 << 3, 1]), Some(Ok(Some(2))));
        assert_eq!(found("Finish", &[5 << 3 | 2, 2, 5 << 3, 1]), Some(Ok(None)));
        assert_eq!(found("Finish", &[5 << 3 | 2, 2, 6 << 3, 1]), Some(Ok(Some(6))));
        assert_eq!(found("Stat", &[2 << 3, 1]), None);
    }
}
