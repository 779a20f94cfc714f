//! The client and its dependencies in this repository can be packaged for a registry, with their
//! licences.

use std::path::Path;
use std::process::Command;

const PACKAGES: [&str; 7] = [
    "ringway-protocol",
    "ringway-tls",
    "ringway-values",
    "ringway-workflows",
    "ringway-requests",
    "ringway-proto",
    "ringway-client",
];

fn cargo(arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO"));
    command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
    command.args(["package", "--offline", "--allow-dirty"]).args(arguments);
    command.args(PACKAGES.iter().flat_map(|package| ["-p", package]));
    let output = command.output().expect("cargo runs this test");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "cargo package {arguments:?}: {errors}");
    String::from_utf8(output.stdout).expect("cargo writes text")
}

#[test]
fn the_client_and_its_dependencies_are_packaged_with_their_licences() {
    let files = cargo(&["--list"]);
    for licence in ["LICENSE-APACHE", "LICENSE-MIT"] {
        let found = files.lines().filter(|file| *file == licence).count();
        assert_eq!(found, PACKAGES.len(), "{licence} is in each package:\n{files}");
    }
    // Does not build the packages, which would need the sources of all dependencies.
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("packages");
    cargo(&["--no-verify", "--target-dir", folder.to_str().expect("a readable path")]);
    for package in PACKAGES {
        let file = folder.join(format!("package/{package}-{}.crate", env!("CARGO_PKG_VERSION")));
        assert!(file.is_file(), "{} is there", file.display());
    }
}
