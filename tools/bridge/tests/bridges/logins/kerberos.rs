//! The login with Kerberos, with the KDC of MIT and the sample server of Cyrus SASL.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use base64::prelude::{BASE64_STANDARD, Engine};

use super::{Step, check, gate};
use crate::servers::{Process, free_address, until};

#[test]
fn a_bridge_logs_in_with_a_keytab() {
    let folder = tempfile::tempdir().unwrap();
    let realm = folder.path().to_owned();
    let _kdc = start_kdc(&realm);
    let gate = gate("GSSAPI", move || {
        let (realm, mut acceptor) = (realm.clone(), None);
        move |sent: &[u8]| acceptor.get_or_insert_with(|| Acceptor::new(&realm)).judge(sent)
    });
    let keytab = format!("sasl.kerberos.keytab={}/keytab", folder.path().display());
    let right = ["sasl.mechanism=GSSAPI", "sasl.kerberos.principal=me@TEST", &keytab];
    let wrong = ("sasl.kerberos.principal=you@TEST", "kinit");
    check(&gate, |command| join(command, folder.path()), &right, wrong);
}

/// Lets a program use only the realm in this folder.
fn join(command: &mut Command, realm: &Path) {
    let path = format!("{}:/usr/sbin", std::env::var("PATH").unwrap());
    command.env("PATH", path).env("KRB5RCACHEDIR", realm).env("KRB5CCNAME", realm.join("tickets"));
    command.env("KRB5_CONFIG", realm.join("config")).env("KRB5_KDC_PROFILE", realm.join("config"));
}

/// Founds the realm `TEST`, with the keys of a user and of a broker in the file `keytab`.
fn start_kdc(realm: &Path) -> Process {
    let (address, folder) = (free_address(), realm.display());
    let config = format!(
        "[libdefaults]\ndefault_realm = TEST\ndns_lookup_kdc = false\nudp_preference_limit = 1\n\
         dns_canonicalize_hostname = false\nqualify_shortname = \"\"\n\
         [realms]\nTEST = {{\nkdc = {address}\nkdc_listen = \"\"\nkdc_tcp_listen = {address}\n\
         database_name = {folder}/principals\nkey_stash_file = {folder}/stash\n}}\n"
    );
    std::fs::write(realm.join("config"), config).unwrap();
    let start = |line: &str| {
        let mut words = line.split(' ');
        let mut command = Command::new(words.next().unwrap());
        join(command.args(words).current_dir(realm), realm);
        Process::start(&mut command, &realm.join("log"))
    };
    for line in [
        "kdb5_util create -s -P master",
        "kadmin.local addprinc -randkey me",
        "kadmin.local addprinc -randkey kafka/127.0.0.1",
        "kadmin.local ktadd -k keytab me kafka/127.0.0.1",
    ] {
        let is_done = start(line).wait().success();
        assert!(is_done, "{line}: {}", std::fs::read_to_string(realm.join("log")).unwrap());
    }
    let kdc = start("krb5kdc -n");
    until("the KDC listens", || TcpStream::connect(&address).is_ok());
    kdc
}

/// The broker's side of one login.
struct Acceptor {
    server: Child,
    output: BufReader<ChildStdout>,
    /// What precedes the next message of the client.
    prefix: &'static [u8],
}

impl Acceptor {
    fn new(realm: &Path) -> Self {
        let mut command = Command::new("stdbuf");
        command.args("-oL sasl-sample-server -s kafka -m GSSAPI -d 127.0.0.1".split(' '));
        join(command.env("KRB5_KTNAME", realm.join("keytab")), realm);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut server = command.spawn().unwrap();
        let output = BufReader::new(server.stdout.take().unwrap());
        let mut acceptor = Self { server, output, prefix: b"GSSAPI\0" };
        assert!(matches!(acceptor.read(), Step::Challenge(_)), "it offers its mechanisms");
        acceptor
    }

    fn judge(&mut self, sent: &[u8]) -> Step {
        let sent = BASE64_STANDARD.encode([std::mem::take(&mut self.prefix), sent].concat());
        writeln!(self.server.stdin.as_ref().unwrap(), "C: {sent}").unwrap();
        self.read()
    }

    fn read(&mut self) -> Step {
        let step = |line: String| match line.strip_prefix("S:") {
            Some(text) => Some(Step::Challenge(BASE64_STANDARD.decode(text.trim()).unwrap())),
            None => line.starts_with("Negotiation complete").then_some(Step::Accepted),
        };
        // It also prints the bytes that it has received.
        let lines = (&mut self.output).split(b'\n').map_while(Result::ok);
        lines.flat_map(String::from_utf8).find_map(step).unwrap_or(Step::Refused)
    }
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}
