//! Makes `generated/` of the `.proto` files, without an installed `protoc`.

use std::{error::Error, fs, path::Path};

const FILES: [&str; 5] = [
    "ringway/v1/ingest.proto",
    "ringway/v1/queue.proto",
    "ringway/v1/workflow.proto",
    "ringway/v1/cluster.proto",
    "ringway/v1/job.proto",
];

/// Messages that also exist as JSON. Requests must not have unknown fields.
const REQUESTS: [&str; 6] = [
    "QueueDefinition",
    "JoinClusterRequest",
    "LeaveClusterRequest",
    "MoveLeaderRequest",
    "SplitClusterRequest",
    "RecoverClusterRequest",
];
const RESPONSES: [&str; 4] = ["ClusterStatus", "ClusterMember", "GroupMove", "AbsentGroup"];
const JSON: &str = "#[derive(serde::Serialize, serde::Deserialize)] #[serde(default)]";

fn main() -> Result<(), Box<dyn Error>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let out = root.join("generated");
    let files = protox::compile(FILES, [&root])?;
    // Reflection shows the files as they are.
    fs::write(out.join("descriptors.bin"), prost::Message::encode_to_vec(&files))?;
    let mut builder = tonic_prost_build::configure().bytes(".").build_transport(false);
    for name in REQUESTS {
        builder = builder.type_attribute(name, format!("{JSON} #[serde(deny_unknown_fields)]"));
    }
    for name in RESPONSES {
        builder = builder.type_attribute(name, JSON);
    }
    builder.out_dir(&out).compile_fds(files)?;
    // Another ending, because it is no code to read: editors and line counts leave it out.
    Ok(fs::rename(out.join("ringway.v1.rs"), out.join("ringway.v1.inc"))?)
}
