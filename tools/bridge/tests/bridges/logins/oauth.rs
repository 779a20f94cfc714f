//! The login with a token that librdkafka gets from an issuer.

use std::io::{BufRead, BufReader, Read, Write};

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};

use super::{Step, check, gate};

#[test]
fn a_bridge_logs_in_with_a_token_of_oauth() {
    let claims = BASE64_URL_SAFE_NO_PAD.encode(r#"{"sub":"me","exp":4102444800}"#);
    let token = format!("e30.{claims}.signature");
    let (issued, expected) =
        (format!(r#"{{"access_token":"{token}"}}"#), format!("Bearer {token}"));
    let issuer = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url =
        format!("sasl.oauthbearer.token.endpoint.url=http://{}", issuer.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut client in issuer.incoming().map_while(Result::ok) {
            let lines = BufReader::new(&client).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let (status, body) = match head.contains(&BASE64_STANDARD.encode("me:s3cret")) {
                true => (200, &*issued),
                false => (401, "{}"),
            };
            let head = "Connection: close\r\nContent-Type: application/json";
            let _ = write!(client, "HTTP/1.1 {status} \r\n{head}\r\n\r\n{body}");
            let _ = client.shutdown(std::net::Shutdown::Write);
            // Unread bytes would reset the connection.
            let _ = client.read_to_end(&mut Vec::new());
        }
    });
    let gate = gate("OAUTHBEARER", move || {
        let expected = expected.clone();
        move |sent: &[u8]| match String::from_utf8_lossy(sent).contains(&expected) {
            true => Step::Accepted,
            false => Step::Refused,
        }
    });
    let right = [
        "sasl.mechanism=OAUTHBEARER",
        "sasl.oauthbearer.method=oidc",
        "sasl.oauthbearer.client.id=me",
        "sasl.oauthbearer.client.secret=s3cret",
        &url,
    ];
    check(&gate, |_| {}, &right, ("sasl.oauthbearer.client.id=you", "Failed to acquire"));
}
