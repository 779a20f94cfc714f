//! Where the plane, its shards and its gateway listen, and the names of the host.

use std::net::{SocketAddr, ToSocketAddrs};

use ringway_client::complete_address;
use ringway_shards::gateway::GatewayPorts;

use crate::failure::Failure;
use crate::settings::Settings;

/// Finds the address of a setting. One that other hosts reach needs TLS and a token, or that the
/// operator accepts the risk.
pub fn address(name: &str, text: &str, settings: &Settings) -> Result<SocketAddr, Failure> {
    let wrong = |sentence| {
        let remedy = "write one like 127.0.0.1:7311, [::1]:7311 or localhost:0";
        Failure::usage(format!("{name}: {sentence}"), remedy)
    };
    let complete =
        complete_address(text).map_err(|_| wrong(format!("'{text}' is not an address")))?;
    let address = resolve(name, &complete)?;
    if let Some(missing) =
        missing_protection(settings).filter(|_| !address.ip().is_loopback() && !settings.insecure)
    {
        return Err(Failure::usage(
            format!("{name}: {address} can be reached from other hosts, and {missing}"),
            "see docs/security.md, listen on 127.0.0.1, or accept that with --insecure",
        ));
    }
    Ok(address)
}

/// Finds the first address of `host:port`. A name without one is no wrong usage: the DNS may not
/// know it yet, so the exit code has to be one after which a supervisor starts the server again.
pub fn resolve(setting: &str, address: &str) -> Result<SocketAddr, Failure> {
    let found = address.to_socket_addrs().map_err(|error| error.to_string());
    let first = found.and_then(|mut found| found.next().ok_or_else(|| "none was found".to_owned()));
    first.map_err(|why| {
        Failure::failed(
            format!("{setting}: '{address}' has no address ({why})"),
            "correct the name, or start again when the DNS or /etc/hosts has it",
        )
    })
}

/// What a plane lacks that other hosts can reach.
pub fn missing_protection(settings: &Settings) -> Option<&'static str> {
    let has_token = settings.token.is_some() || settings.token_file.is_some();
    let has_token = has_token || settings.users.is_some();
    match (&settings.cert, &settings.client_ca) {
        (None, _) => Some("nothing is encrypted"),
        (Some(_), None) if !has_token => Some("clients need no token"),
        _ => None,
    }
}

pub fn gateway_ports(settings: &Settings) -> Result<GatewayPorts, Failure> {
    match (settings.http, &*settings.http_listen) {
        (true, "") => Ok(GatewayPorts::All),
        (true, text) => Ok(GatewayPorts::Own(address("http_listen", text, settings)?)),
        (false, "") => Ok(GatewayPorts::None),
        (false, _) => Err(Failure::usage(
            "http_listen: there is an address for HTTP, and http is false",
            "leave one of them out",
        )),
    }
}

/// Reads the names under which browsers are served: separated by commas or spaces.
pub fn http_names(text: &str) -> Result<Vec<String>, Failure> {
    let names = text.split([',', ' ']).filter(|name| !name.is_empty());
    let is_host = |name: &str| {
        name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
    };
    let check = |name: &str| match is_host(name) {
        true => Ok(name.to_owned()),
        false => Err(Failure::usage(
            format!("http_names: '{name}' is no host name"),
            "write names without a port, like queue.example.com,queue.internal",
        )),
    };
    names.map(check).collect()
}

/// Returns the host names in the server's own addresses. Browsers are served under these too.
pub fn own_names(settings: &Settings) -> Vec<String> {
    let addresses = [&settings.listen, &settings.http_listen, &settings.advertise];
    let names =
        addresses.into_iter().flat_map(|it| it.split(',')).filter_map(|it| it.split(':').next());
    names.filter(|name| name.contains(char::is_alphabetic)).map(str::to_owned).collect()
}
