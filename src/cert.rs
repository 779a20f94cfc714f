//! `ringway cert`: certificates for development and for private networks.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use ringway_shards::storage::checksum::crc32c;

use crate::failure::{Failure, Outcome};
use crate::units::count_within;

const EXAMPLES: &str = "\
Examples:
  ringway cert dev certs
  ringway serve --cert certs/server.pem --key certs/server-key.pem
  ringway queue --address ringways://localhost --ca certs/ca.pem ls
  ringway cert dev certs --name queue.example.com --name 10.0.0.7 --days 365";

/// The names under which a host reaches itself.
const LOCAL: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
/// How long before now certificates begin to be valid, for clients whose clock is behind.
const EARLIER: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

#[derive(Args)]
pub struct CertificateArguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Make an authority, and certificates of it for a server and a client
    ///
    /// The key of the authority is not kept, so that it can certify nothing else.
    #[command(after_help = EXAMPLES)]
    Dev(DevelopmentArguments),
}

#[derive(Args)]
struct DevelopmentArguments {
    /// Directory for the files: ca.pem, server.pem, server-key.pem, client.pem and client-key.pem
    #[arg(value_name = "DIR")]
    directory: PathBuf,

    /// Name or address of the server beside localhost; may repeat
    #[arg(long, value_name = "HOST")]
    name: Vec<String>,

    /// How many days the certificates are valid
    #[arg(long, value_name = "N", default_value_t = 90,
        value_parser = count_within::<u32>(1..=3650))]
    days: u32,
}

pub fn run(arguments: &CertificateArguments) -> Outcome {
    let Verb::Dev(arguments) = &arguments.verb;
    let files = certify(arguments).map_err(|error| {
        Failure::usage(format!("no certificate can be made: {error}"), "give valid --name values")
    })?;
    store(&arguments.directory, &files).map_err(|error| {
        let directory = arguments.directory.display();
        let remedy = "name a new directory; docs/security.md says how to renew certificates";
        Failure::failed(format!("cannot write certificates to {directory}: {error}"), remedy)
    })?;
    for (name, _) in files {
        crate::output::print(format!("{}\n", arguments.directory.join(name).display()).as_bytes())?;
    }
    Ok(())
}

/// The names and contents of the files.
fn certify(arguments: &DevelopmentArguments) -> Result<[(&'static str, String); 5], rcgen::Error> {
    let named = |name: &str, hosts: Vec<String>| -> Result<CertificateParams, rcgen::Error> {
        let mut parameters = CertificateParams::new(hosts)?;
        parameters.distinguished_name = DistinguishedName::new();
        parameters.distinguished_name.push(DnType::CommonName, name);
        let now = SystemTime::now();
        parameters.not_before = (now - EARLIER).into();
        parameters.not_after = (now + arguments.days * DAY).into();
        Ok(parameters)
    };
    // Clients that know several authorities tell them apart by their names.
    let key = generate()?;
    let number = crc32c(key.public_key_raw());
    let mut authority = named(&format!("Ringway development {number:08x}"), Vec::new())?;
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let authority = CertifiedIssuer::self_signed(authority, key)?;
    let certify = |mut parameters: CertificateParams, purpose| -> Result<_, rcgen::Error> {
        parameters.extended_key_usages = vec![purpose];
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.use_authority_key_identifier_extension = true;
        let key = generate()?;
        Ok((parameters.signed_by(&key, &authority)?.pem(), key.serialize_pem()))
    };
    let hosts = LOCAL.iter().map(ToString::to_string).chain(arguments.name.iter().cloned());
    let server = named(arguments.name.first().map_or("localhost", |name| name), hosts.collect())?;
    let (server, server_key) = certify(server, ExtendedKeyUsagePurpose::ServerAuth)?;
    let client = named("client", Vec::new())?;
    let (client, client_key) = certify(client, ExtendedKeyUsagePurpose::ClientAuth)?;
    Ok([
        ("ca.pem", authority.pem()),
        ("server.pem", server),
        ("server-key.pem", server_key),
        ("client.pem", client),
        ("client-key.pem", client_key),
    ])
}

/// Makes a key for the curve with the fastest signatures.
fn generate() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

/// Writes the files, keys for their owner alone. Existing files stay as they are.
fn store(directory: &Path, files: &[(&str, String)]) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o755).create(directory)?;
    if let Some((name, _)) = files.iter().find(|(name, _)| directory.join(name).exists()) {
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, format!("{name} exists")));
    }
    for (name, content) in files {
        let mode = if name.contains("key") { 0o600 } else { 0o644 };
        let mut options = OpenOptions::new();
        let mut file =
            options.write(true).create_new(true).mode(mode).open(directory.join(name))?;
        file.write_all(content.as_bytes())?;
    }
    Ok(())
}
