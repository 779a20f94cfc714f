//! Logins to Kafka. `make bridge ARGS=logins` also builds and tests those that are features.

#[cfg(feature = "kerberos")]
mod kerberos;
#[cfg(feature = "oauth")]
mod oauth;

use std::process::Command;

use crate::copying::FAST;
use crate::gate::{API_VERSIONS, Gate, Request, SASL_AUTHENTICATE, SASL_HANDSHAKE, sized};
use crate::servers::{Bridge, Server, program};

/// What the broker makes of a message of SASL.
enum Step {
    #[cfg_attr(not(feature = "kerberos"), expect(dead_code, reason = "the others have one step"))]
    Challenge(Vec<u8>),
    Accepted,
    Refused,
}

/// A broker that demands a login. `begin` returns the judge of a connection.
fn gate<J>(mechanism: &'static str, begin: impl Fn() -> J + Send + 'static) -> Gate
where
    J: FnMut(&[u8]) -> Step + Send + 'static,
{
    let text = |text: &str| [&(text.len() as u16).to_be_bytes()[..], text.as_bytes()].concat();
    Gate::new(move || {
        let (mut judge, mut is_accepted) = (begin(), false);
        move |request: &Request<'_>| match request.key {
            API_VERSIONS => None,
            SASL_HANDSHAKE => Some([&[0, 0, 0, 0, 0, 1][..], &text(mechanism)].concat()),
            SASL_AUTHENTICATE => {
                assert_eq!(request.version, 1, "other versions have other layouts");
                let step = judge(&request.body[4..]);
                is_accepted = matches!(step, Step::Accepted);
                let (error, why, challenge) = match step {
                    Step::Challenge(bytes) => (0, "", bytes),
                    Step::Accepted => (0, "", Vec::new()),
                    Step::Refused => (58, "the login is wrong", Vec::new()),
                };
                Some([&[0, error][..], &text(why), &sized(&challenge), &[0; 8]].concat())
            }
            key => {
                assert!(is_accepted, "the request {key} came without a login");
                None
            }
        }
    })
}

/// Copies a message to the topic and back with the right settings. With the wrong one, the bridge
/// has to report the error.
fn check(gate: &Gate, prepare: impl Fn(&mut Command), right: &[&str], wrong: (&str, &str)) {
    let ringway = Server::ringway();
    let client = ringway.client();
    client.put(client.declare("orders", None).unwrap(), &["one"]).unwrap();
    let start = |from: &str, to: &str, more: &[&str]| {
        let mut command = program();
        command.args(["--from", from, "--to", to, "--set=security.protocol=sasl_plaintext"]);
        prepare(command.args(right.iter().chain(more).map(|it| format!("--set={it}"))));
        Bridge::run(&ringway, &mut command)
    };
    let refused = start("queue:orders", &gate.place(), &[wrong.0]);
    refused.wait_for_error(wrong.1);
    assert!(!refused.log().contains("s3cret"));
    drop(refused);
    start("queue:orders", &gate.place(), &[]).wait_for(1);
    let fast = FAST.map(|setting| setting.trim_start_matches("--set="));
    start(&gate.place(), "queue:copy", &fast).wait_for(1);
}

#[test]
fn a_bridge_logs_in_with_a_password() {
    let judge = |sent: &[u8]| if sent == b"\0me\0s3cret" { Step::Accepted } else { Step::Refused };
    let right = ["sasl.mechanism=PLAIN", "sasl.username=me", "sasl.password=s3cret"];
    check(&gate("PLAIN", move || judge), |_| {}, &right, ("sasl.username=you", "login is wrong"));
}
