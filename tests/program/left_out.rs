//! When `scripts/tests.sh` may leave tests out. The cases are in `left_out.py`.

use std::process::Command;

#[test]
fn only_a_refusal_by_the_host_leaves_tests_out() {
    let cases = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/program/left_out.py");
    let output = Command::new("python3").arg(cases).output().expect("python3 is installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
