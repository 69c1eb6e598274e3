//! Member URLs and the `--initial-cluster` list.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result, bail, ensure};

/// Returns the `host:port` of a peer or client URL, in a form that can be resolved.
pub(crate) fn host_and_port(url: &str) -> Result<String> {
    let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
    let rest = rest.with_context(|| {
        format!("URL {url:?} starts neither with http:// nor with https://: write https://HOST:PORT")
    })?;
    let parts = rest.trim_end_matches('/').rsplit_once(':');
    let Some((host, port)) = parts.filter(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok()) else {
        bail!("URL {url:?} names no port: write https://HOST:PORT");
    };
    // Some installers put every address in brackets, but the resolver accepts brackets only around IPv6 addresses.
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let host = bare.filter(|bare| bare.parse::<Ipv4Addr>().is_ok()).unwrap_or(host);
    Ok(format!("{host}:{port}"))
}

/// Whether two URL lists share a host and port. The scheme is ignored.
pub(crate) fn share_an_address(some: &[String], others: &[String]) -> bool {
    let addresses = |urls: &[String]| urls.iter().filter_map(|url| host_and_port(url).ok()).collect::<Vec<_>>();
    let others = addresses(others);
    addresses(some).iter().any(|address| others.contains(address))
}

/// Whether the URL's host is `localhost` or a loopback address. Other names are not resolved.
pub(crate) fn is_loopback(url: &str) -> bool {
    host_and_port(url).is_ok_and(|address| {
        address.starts_with("localhost:")
            || address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback())
    })
}

/// Returns the file that a `unix://` or `unixs://` URL names. As in etcd, `unix://localhost:2379` names the file
/// `localhost:2379` in the working directory.
pub(crate) fn socket_path(url: &str) -> Option<&str> {
    url.strip_prefix("unix://").or_else(|| url.strip_prefix("unixs://")).filter(|path| !path.is_empty())
}

/// Parses comma-separated NAME=URL pairs. A name may be repeated to give several URLs.
pub(crate) fn parse_cluster(text: &str) -> Result<BTreeMap<String, Vec<String>>> {
    let mut members: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for pair in text.split(',').map(str::trim).filter(|p| !p.is_empty()) {
        let (name, url) =
            pair.split_once('=').with_context(|| format!("--initial-cluster: {pair:?} is not NAME=PEER-URL"))?;
        host_and_port(url).with_context(|| format!("--initial-cluster: member {name:?}"))?;
        members.entry(name.to_owned()).or_default().push(url.to_owned());
    }
    ensure!(!members.is_empty(), "--initial-cluster is empty: write NAME=PEER-URL for each member");
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brackets_around_an_ipv4_address_are_removed() {
        for (url, wanted) in
            [("https://[10.0.0.1]:2379/", "10.0.0.1:2379"), ("http://[::1]:2379", "[::1]:2379"), ("http://h:1", "h:1")]
        {
            assert_eq!(host_and_port(url).expect("valid"), wanted);
        }
    }
}
