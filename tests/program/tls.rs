//! TLS with clients of several kinds, and with everything that can be wrong about it.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use rcgen::ExtendedKeyUsagePurpose::ClientAuth;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use ringway_client::{Client, Error, NewMessage, Options, TakeOptions, Tls};
use tempfile::TempDir;

use crate::command::{Finished, Server, run};
use crate::waiting::succeeds;

/// Longer than anything here takes on a slow and busy machine.
const PATIENCE: Duration = Duration::from_secs(30);

/// Files as `ringway cert dev` makes them.
struct Files(TempDir);

impl Files {
    fn make() -> Self {
        let files = Self(tempfile::tempdir().expect("a temporary folder"));
        run(&["cert", "dev", &files.path("")]).well();
        files
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().expect("a plain path").to_owned()
    }

    /// Serves with these certificates.
    fn serve(&self, arguments: &[&str]) -> Server {
        let (certificate, key) = (self.path("server.pem"), self.path("server-key.pem"));
        let own = ["--shards", "2", "--cert", &certificate, "--key", &key, "--log", "info"];
        Server::start(&[&own, arguments].concat())
    }

    /// Options of a client that trusts the authority.
    fn options(&self) -> Options {
        let tls = Tls { ca: Some(PathBuf::from(self.path("ca.pem"))), ..Tls::default() };
        Options { tls: Some(tls), ..Options::default() }
    }

    fn curl(&self, url: &str, arguments: &[&str]) -> Finished {
        let mut command = Command::new("curl");
        command.args(["-sS", "-m", "30", "--cacert", &self.path("ca.pem")]).args(arguments);
        Finished::new(command.arg(url).output().expect("curl is there"))
    }
}

/// What `openssl s_client` says about a connection.
fn openssl(address: &str, arguments: &[&str]) -> String {
    let mut command = Command::new("openssl");
    command.args(["s_client", "-brief", "-connect", address]).args(arguments);
    let output = command.stdin(Stdio::null()).output().expect("openssl is there");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn why(connected: Result<Client, Error>) -> String {
    connected.expect_err("it must not work").to_string()
}

#[test]
fn an_encrypted_connection_moves_to_its_shard() {
    let files = Files::make();
    let server = files.serve(&[]);
    crate::one_port::becomes_direct(&server.client_with(&files.options()));
}

#[ignore = "needs curl"]
#[test]
fn clients_of_every_kind_connect() {
    let files = Files::make();
    let server = files.serve(&[]);
    let client = server.client_with(&files.options());
    let queue = client.declare("jobs", None).expect("declared");
    // Many records of TLS in both directions, and more than the buffers of any socket.
    let payloads: Vec<_> = (0..2_000_u32).map(|n| vec![n as u8; 20_000]).collect();
    for batch in payloads.chunks(10) {
        client.put(queue, batch).expect("put");
    }
    let mut next = 0;
    while next < payloads.len() {
        let taken = client.take(queue, &TakeOptions::default()).expect("taken");
        for message in taken.messages() {
            assert!(message.record.payload == payloads[next], "message {next}");
            next += 1;
        }
        client.ack(&taken, &[taken.all()]).expect("acknowledged");
    }
    let url = format!("https://{}/readyz", server.address);
    for arguments in [&["--http1.1"][..], &["--http2"], &["--tls-max", "1.2"]] {
        assert_eq!(files.curl(&url, arguments).well(), "\"ready\"\n");
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let over_grpc = ringway_client::tokio::Client::over_grpc;
        let client = over_grpc(&server.address, &files.options()).await.expect("it connects");
        client.put("jobs", &[NewMessage::new("one")]).await.expect("put");
        let stranger = over_grpc(&server.address, &Files::make().options()).await;
        let reason = stranger.expect_err("another authority").to_string();
        assert!(reason.contains("unknown authority"), "{reason}");
    });
    let said = openssl(&server.address, &["-CAfile", &files.path("ca.pem")]);
    assert!(said.contains("Verification: OK") && said.contains("TLSv1.3"), "{said}");
}

#[ignore = "needs curl"]
#[test]
fn what_is_wrong_with_a_connection_is_said() {
    let (files, others) = (Files::make(), Files::make());
    let mut server = files.serve(&[]);
    let plain = why(Client::connect(&server.address, &Options::default()));
    assert!(plain.contains("TLS alone"), "{plain}");
    let url = format!("http://{}/readyz", server.address);
    let plain = files.curl(&url, &[]).well();
    assert!(plain.contains("TLS alone"), "{plain}");

    let stranger = why(Client::connect(&server.address, &others.options()));
    assert!(stranger.contains("unknown authority"), "{stranger}");
    server.next_line_with("the client refuses the certificate of this server");
    let mut options = files.options();
    options.tls.as_mut().expect("it has TLS").name = Some("other.example".into());
    let named = why(Client::connect(&server.address, &options));
    assert!(named.contains("other.example"), "{named}");

    let old = openssl(&server.address, &["-tls1_1", "-cipher", "ALL:@SECLEVEL=0"]);
    assert!(old.contains("alert") && !old.contains("ESTABLISHED"), "{old}");
    let strange = openssl(&server.address, &["-alpn", "smtp"]);
    assert!(strange.contains("no application protocol"), "{strange}");
    server.client_with(&files.options()).ping().expect("it is served all the same");

    let without = Server::start(&["--shards", "1"]);
    let encrypted = why(Client::connect(&without.address, &files.options()));
    assert!(encrypted.contains("does not speak TLS"), "{encrypted}");
}

#[test]
fn clients_need_a_certificate_if_the_server_asks_for_one() {
    let (files, others) = (Files::make(), Files::make());
    let server = files.serve(&["--client-ca", &files.path("ca.pem")]);
    let none = why(Client::connect(&server.address, &files.options()));
    assert!(none.contains("requires a client certificate"), "{none}");
    let connect = |from: &Files| {
        let mut options = files.options();
        let tls = options.tls.as_mut().expect("it has TLS");
        tls.cert = Some(from.path("client.pem").into());
        tls.key = Some(from.path("client-key.pem").into());
        Client::connect(&server.address, &options)
    };
    let strange = why(connect(&others));
    assert!(strange.contains("the server's --client-ca"), "{strange}");
    connect(&files).expect("a client of this authority").ping().expect("served");

    let (ca, cert, key) =
        (files.path("ca.pem"), files.path("client.pem"), files.path("client-key.pem"));
    let address = format!("ringways://{}", server.address);
    let own = ["queue", "--address", &address, "--ca", &ca, "--cert", &cert];
    run(&[&own[..], &["--key", &key, "declare", "jobs"]].concat()).well();
    let line = run(&[&own[..], &["put", "jobs", "a", "--key", &key]].concat()).one_line(1);
    assert!(line.contains("has no unencrypted private key"), "{line}");
    let both = fs::read_to_string(&cert).expect("read") + &fs::read_to_string(&key).expect("read");
    fs::write(&cert, both).expect("written");
    run(&[&own[..], &["put", "jobs", "a", "--key", "customer"]].concat()).well();
}

#[test]
fn certificates_are_renewed_while_connections_stay() {
    let (files, others) = (Files::make(), Files::make());
    let mut server = files.serve(&[]);
    let client = server.client_with(&files.options());
    for name in ["server.pem", "server-key.pem"] {
        fs::copy(others.path(name), files.path(name)).expect("copied");
    }
    server.signal("HUP");
    server.next_line_with("loaded again");
    client.ping().expect("the connection is there");
    server.client_with(&others.options()).ping().expect("the new certificate is in use");
    fs::write(files.path("server.pem"), "nonsense").expect("written");
    server.signal("HUP");
    let line = server.next_line_with("earlier certificates stay");
    assert!(line.contains("server.pem has no certificate"), "{line}");
    server.client_with(&others.options()).ping().expect("it is still in use");
}

#[test]
fn files_that_are_renewed_one_by_one_need_no_signal() {
    let (files, others) = (Files::make(), Files::make());
    let mut server = files.serve(&["--client-ca", &files.path("ca.pem")]);
    let renew = |name| fs::copy(others.path(name), files.path(name)).expect("copied");
    let mut options = files.options();
    let tls = options.tls.as_mut().expect("it has TLS");
    tls.cert = Some(files.path("client.pem").into());
    tls.key = Some(files.path("client-key.pem").into());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime");
    let grpc =
        runtime.block_on(ringway_client::tokio::Client::over_grpc(&server.address, &options));
    let grpc = grpc.expect("it connects");
    runtime.block_on(grpc.declare("jobs", None)).expect("the handshake is complete");

    renew("server.pem");
    let line = server.next_line_with("earlier certificates stay");
    assert!(line.contains("does not belong"), "{line}");
    server.client_with(&options).ping().expect("the earlier pair is in use");
    for name in ["ca.pem", "client.pem", "client-key.pem", "server-key.pem"] {
        renew(name);
    }
    server.next_line_with("loaded again");
    server.client_with(&options).ping().expect("both ends have the new files");
    // This call takes a connection that is made only now.
    runtime.block_on(grpc.declare("jobs", None)).expect("the client has read the new files");
}

#[test]
fn a_certificate_that_cannot_work_is_explained_by_the_server_and_the_commands() {
    type Change = fn(&mut CertificateParams);
    let cases: [(Change, &str, &str); 5] = [
        (|it| it.not_after = rcgen::date_time_ymd(2020, 1, 1), "has expired", "at 2020-01-01"),
        (|it| it.not_before = rcgen::date_time_ymd(4000, 1, 1), "not yet valid", "until 4000-"),
        (|it| it.is_ca = IsCa::Ca(BasicConstraints::Unconstrained), "CA:FALSE", "CA:FALSE"),
        (|it| it.subject_alt_names.clear(), "names no host", "has no subjectAltName"),
        (|it| it.extended_key_usages = vec![ClientAuth], "not for servers", "has serverAuth"),
    ];
    for (change, warning, error) in cases {
        let files = Files::make();
        reissue(&files, change);
        let mut server = files.serve(&[]);
        let line = server.next_line_with("clients will refuse");
        assert!(line.contains(warning), "{line}");
        for command in ["queue", "cluster", "work"] {
            let (address, ca) = (format!("ringways://{}", server.address), files.path("ca.pem"));
            let line = run(&[command, "ls", "--address", &address, "--ca", &ca]).one_line(1);
            assert!(line.contains(error), "{command}: {line}");
        }
    }
}

/// Replaces the certificate of the server with a changed one of a new authority.
fn reissue(files: &Files, change: impl FnOnce(&mut CertificateParams)) {
    let mut authority = CertificateParams::new(Vec::new()).expect("no names");
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    // Otherwise both have the same name, and OpenSSL takes the server's for its own issuer.
    authority.distinguished_name.push(DnType::CommonName, "authority");
    let key = KeyPair::generate().expect("a key");
    let authority = CertifiedIssuer::self_signed(authority, key).expect("signed");
    let mut server = CertificateParams::new(vec!["127.0.0.1".into()]).expect("an address");
    change(&mut server);
    let key = KeyPair::generate().expect("a key");
    let certificate = server.signed_by(&key, &authority).expect("signed");
    fs::write(files.path("ca.pem"), authority.pem()).expect("written");
    fs::write(files.path("server.pem"), certificate.pem()).expect("written");
    fs::write(files.path("server-key.pem"), key.serialize_pem()).expect("written");
}

#[ignore = "needs curl"]
#[test]
fn every_interface_refuses_wrong_certificates_and_names_the_cause() {
    let [good, others, expired, wanting] = [(); 4].map(|()| Files::make());
    reissue(&expired, |it| it.not_after = (SystemTime::now() - Duration::from_secs(60)).into());
    let (ca, wanting) = (&wanting.path("ca.pem"), &wanting);
    for (server_has, client_has, name, causes) in [
        (&expired, &expired, "127.0.0.1", &["expired"][..]),
        (&good, &others, "127.0.0.1", &["unknown authority", "local issuer"]),
        (&good, &good, "other.example", &["not valid for name", "no alternative"]),
        // A client that still writes when the server ends the connection may not read why.
        (wanting, wanting, "127.0.0.1", &["requires a client", "certificate required", "closed"]),
    ] {
        let asks = if std::ptr::eq(server_has, wanting) { &["--client-ca", ca][..] } else { &[] };
        let server = server_has.serve(asks);
        let mut options = client_has.options();
        options.tls.as_mut().expect("it has TLS").name = Some(name.to_owned());
        let mut reasons = vec![why(Client::connect(&server.address, &options))];
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        reasons.push(runtime.expect("a runtime").block_on(async {
            let over_grpc = ringway_client::tokio::Client::over_grpc;
            // Under TLS 1.3 the refusal comes after the client believes to be connected.
            let outcome = match over_grpc(&server.address, &options).await {
                Ok(client) => client.put("jobs", &[NewMessage::new("one")]).await.map(drop),
                Err(error) => Err(error),
            };
            outcome.expect_err("it must not work").to_string()
        }));
        let port = server.address.rsplit(':').next().expect("it has a port");
        let resolve = format!("{name}:{port}:127.0.0.1");
        for version in ["--http1.1", "--http2"] {
            let url = format!("https://{name}:{port}/readyz");
            let asked = client_has.curl(&url, &[version, "--resolve", &resolve]);
            assert!(asked.code != Some(0) && asked.stdout.is_empty(), "{asked:?}");
            reasons.push(asked.stderr);
        }
        for reason in reasons {
            let lower = reason.to_lowercase();
            assert!(causes.iter().any(|cause| lower.contains(cause)), "{causes:?}: {reason}");
        }
    }
}

#[test]
fn files_that_do_not_fit_are_refused_at_the_start() {
    let (files, others) = (Files::make(), Files::make());
    let serve = |certificate: &str, key: &str| {
        let arguments = ["serve", "--listen", "127.0.0.1:0", "--cert", certificate, "--key", key];
        // A missing file may still come.
        run(&arguments).one_line(if fs::exists(certificate).expect("a path") { 2 } else { 1 })
    };
    let (certificate, key) = (files.path("server.pem"), files.path("server-key.pem"));
    let file = |name: &str, content: &[u8]| {
        fs::write(files.path(name), content).expect("written");
        files.path(name)
    };
    let text = fs::read_to_string(&key).expect("read");
    let der = file("der", &KeyPair::from_pem(&text).expect("a key").serialize_der());
    let encrypted = file("encrypted", text.replace("PRIVATE", "ENCRYPTED PRIVATE").as_bytes());
    for (line, reason) in [
        (serve(&certificate, &der), "openssl pkey -inform der"),
        (serve(&der, &key), "openssl x509 -inform der"),
        (serve(&certificate, &encrypted), "encrypted with a password"),
        (serve(&certificate, &file("half", &text.as_bytes()[..100])), "incomplete"),
        (serve(&certificate, &others.path("server-key.pem")), "does not belong"),
        (serve(&key, &key), "has no certificate"),
        (serve(&certificate, &certificate), "has no unencrypted private key"),
        (serve("/does/not/exist", &key), "cannot read"),
    ] {
        assert!(line.contains(reason), "{line}");
    }
    let line = run(&["serve", "--cert", &certificate]).one_line(2);
    assert!(line.contains("needs both"), "{line}");
    let again = run(&["cert", "dev", &files.path("")]).one_line(1);
    assert!(again.contains("exists"), "{again}");
}

/// A socket that sends at most so many bytes at a time, so that records arrive in pieces.
struct Pieces(TcpStream, usize);

impl Read for Pieces {
    fn read(&mut self, bytes: &mut [u8]) -> std::io::Result<usize> {
        self.0.read(bytes)
    }
}

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        std::thread::sleep(Duration::from_micros(100));
        self.0.write(&bytes[..bytes.len().min(self.1)])
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[test]
fn records_and_handshakes_may_be_split_anywhere_and_keys_may_change() {
    use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject};
    use tokio_rustls::rustls::version::{TLS12, TLS13};
    use tokio_rustls::rustls::{self, ClientConfig, ClientConnection, RootCertStore, StreamOwned};

    let files = Files::make();
    let (server, mut roots) = (files.serve(&["--greeting-timeout", "60s"]), RootCertStore::empty());
    roots.add(CertificateDer::from_pem_file(files.path("ca.pem")).expect("PEM")).expect("valid");
    for (version, record_bytes, piece_bytes) in
        [(&TLS13, 32, 3), (&TLS13, 100, 257), (&TLS13, 16_000, 7), (&TLS12, 64, 50)]
    {
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let config = ClientConfig::builder_with_provider(provider.into());
        let config = config.with_protocol_versions(&[version]).expect("it has both versions");
        let mut config = config.with_root_certificates(roots.clone()).with_no_client_auth();
        config.max_fragment_size = Some(record_bytes);
        let session = ClientConnection::new(config.into(), "localhost".try_into().expect("a name"));
        let socket = TcpStream::connect(&server.address).expect("it listens");
        socket.set_nodelay(true).and(socket.set_read_timeout(Some(PATIENCE))).expect("options");
        let mut stream = StreamOwned::new(session.expect("valid"), Pieces(socket, piece_bytes));
        for end in ["keep-alive", "close"] {
            write!(stream, "GET /healthz HTTP/1.1\r\nhost: localhost\r\nconnection: {end}\r\n\r\n")
                .expect("sent");
            if version == &TLS13 && end != "close" {
                stream.conn.refresh_traffic_keys().expect("the handshake is over");
            }
        }
        let mut answers = String::new();
        stream.read_to_string(&mut answers).expect("the server says that it has ended");
        assert_eq!(answers.matches("HTTP/1.1 200").count(), 2, "{answers}");
    }
}

#[test]
fn a_handshake_that_does_not_end_is_ended() {
    let files = Files::make();
    let server = files.serve(&["--greeting-timeout", "300ms"]);
    let hello = [0x16, 0x03, 0x01, 0x02, 0x00, 0x01, 0x00, 0x01, 0xfc, 0x03, 0x03];
    for pieces in [&hello[..1], &hello[..4], &hello[..]] {
        let mut socket = TcpStream::connect(&server.address).expect("it listens");
        socket.set_read_timeout(Some(PATIENCE)).expect("an option of every socket");
        for byte in pieces {
            socket.write_all(&[*byte]).expect("sent");
            std::thread::sleep(Duration::from_millis(5));
        }
        let mut answer = Vec::new();
        // The end may be a reset, if bytes are unread.
        let _ = socket.read_to_end(&mut answer);
        assert!(answer.len() < 200, "{answer:?}");
    }
    // On a busy host, a proper handshake can also take longer than this server waits.
    succeeds("another client is served", PATIENCE, || {
        Client::connect(&server.address, &files.options())
    });
}
