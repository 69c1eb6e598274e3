//! Configures the API server client from a kubeconfig or the pod's service account, with the same proxy that kubectl
//! would use.
//!
//! The client library applies `NO_PROXY` even to a kubeconfig's `proxy-url`, so this module selects the proxy.

use std::path::Path;

use anyhow::{Context, Result};
use http::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use kube::Config;
use kube::config::{KubeConfigOptions, Kubeconfig};

/// Loads the client configuration.
///
/// # Errors
/// Fails if there is neither a kubeconfig nor a service account, the context does not exist, or the proxy address is
/// invalid.
pub async fn load(file: Option<&Path>, context: Option<&str>) -> Result<Config> {
    let known = match file {
        Some(path) => {
            Kubeconfig::read_from(path).with_context(|| format!("--kubeconfig {}: cannot be read", path.display()))?
        }
        // A pod has no kubeconfig and does not need one.
        None => Kubeconfig::read().unwrap_or_default(),
    };
    let mut config = if file.is_none() && context.is_none() {
        Config::infer().await.context("no kubeconfig; set KUBECONFIG or give --kubeconfig")?
    } else {
        let options = KubeConfigOptions { context: context.map(str::to_owned), ..KubeConfigOptions::default() };
        let made = Config::from_custom_kubeconfig(known.clone(), &options).await;
        made.context("cannot select a cluster from the kubeconfig; see `kubectl config get-contexts`")?
    };
    // A pod connects to its own cluster's API server without a proxy.
    let is_pod = config.root_cert_file.is_some();
    if !is_pod {
        let variable = |name: &str| std::env::var(name).ok();
        config.proxy_url = proxy(&config.cluster_url, proxy_in(&known, context).as_deref(), &variable)?;
    }
    Ok(config)
}

/// The proxy that the kubeconfig names for the cluster of this context.
fn proxy_in(known: &Kubeconfig, context: Option<&str>) -> Option<String> {
    let context = context.or(known.current_context.as_deref())?;
    let cluster = &known.contexts.iter().find(|c| c.name == context)?.context.as_ref()?.cluster;
    known
        .clusters
        .iter()
        .find(|c| c.name == *cluster)?
        .cluster
        .as_ref()?
        .proxy_url
        .clone()
        .filter(|url| !url.is_empty())
}

/// Selects the proxy. The kubeconfig's `proxy-url` takes precedence and ignores `NO_PROXY`. The environment variables
/// do not apply to loopback addresses.
fn proxy(server: &Uri, named: Option<&str>, variable: &dyn Fn(&str) -> Option<String>) -> Result<Option<Uri>> {
    if let Some(url) = named {
        return address("proxy-url of the kubeconfig", url).map(Some);
    }
    let set = |name: &str| {
        [name.to_owned(), name.to_ascii_lowercase()].iter().find_map(|n| variable(n).filter(|text| !text.is_empty()))
    };
    let name = if server.scheme_str() == Some("http") { "HTTP_PROXY" } else { "HTTPS_PROXY" };
    let Some(url) = set(name).filter(|_| !is_this_machine(server)) else { return Ok(None) };
    if is_excepted(server, &set("NO_PROXY").unwrap_or_default()) {
        return Ok(None);
    }
    address(name, &url).map(Some)
}

fn address(name: &str, url: &str) -> Result<Uri> {
    let whole = if url.contains("://") { url.to_owned() } else { format!("http://{url}") };
    // Rewrite `socks5h` to `socks5`. The client library accepts only that scheme, and always lets the proxy resolve
    // host names anyway.
    let whole = whole.replacen("socks5h://", "socks5://", 1);
    whole
        .parse()
        .with_context(|| format!("{name} is {url:?}, which is not a valid proxy address; use http://HOST:PORT"))
}

fn is_this_machine(server: &Uri) -> bool {
    let host = server.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Whether `NO_PROXY` matches the server by domain, address or network. An entry with a port must match the port too.
fn is_excepted(server: &Uri, list: &str) -> bool {
    let port = server.port_u16().unwrap_or(if server.scheme_str() == Some("http") { 80 } else { 443 });
    let entry = |text: &str| {
        let text = text.trim();
        let text = text.strip_prefix('*').filter(|rest| rest.starts_with('.')).unwrap_or(text);
        match text.rsplit_once(':') {
            Some((host, digits)) if !host.contains(':') => (digits == port.to_string()).then(|| host.to_owned()),
            _ => Some(text.to_owned()),
        }
    };
    let list: Vec<String> = list.split(',').filter_map(entry).collect();
    // The matcher evaluates exclusions only if it has a proxy, so give it a placeholder.
    Matcher::builder().all("http://proxy.invalid").no(list.join(",")).build_lossy().intercept(server).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_selection_matches_kubectl() {
        let far = "https://api.shop.example:6443";
        let corp = Some("http://proxy.corp:3128");
        for (server, variables, wanted) in [
            (far, "", None),
            (far, "HTTPS_PROXY=http://proxy.corp:3128", corp),
            (far, "https_proxy=proxy.corp:3128", corp),
            (far, "HTTPS_PROXY= https_proxy=http://proxy.corp:3128", corp),
            (far, "HTTP_PROXY=http://proxy.corp:3128", None),
            ("http://api.shop.example", "HTTP_PROXY=http://proxy.corp:3128", corp),
            (far, "HTTPS_PROXY=socks5h://proxy.corp:1080", Some("socks5://proxy.corp:1080")),
            // `NO_PROXY` is matched against the server, not the proxy.
            (far, "HTTPS_PROXY=http://proxy.corp:3128 NO_PROXY=proxy.corp", corp),
            (far, "HTTPS_PROXY=http://proxy.corp:3128 NO_PROXY=localhost,.shop.example,", None),
            (far, "HTTPS_PROXY=http://proxy.corp:3128 no_proxy=*.shop.example", None),
            (far, "HTTPS_PROXY=http://proxy.corp:3128 NO_PROXY=api.shop.example:6443", None),
            (far, "HTTPS_PROXY=http://proxy.corp:3128 NO_PROXY=api.shop.example:443", corp),
            (far, "HTTPS_PROXY=http://proxy.corp:3128 NO_PROXY=*", None),
            ("https://10.1.2.3", "HTTPS_PROXY=http://proxy.corp:3128 NO_PROXY=10.0.0.0/8", None),
            ("https://11.1.2.3", "HTTPS_PROXY=http://proxy.corp:3128 NO_PROXY=10.0.0.0/8", corp),
            ("https://127.0.0.1:6443", "HTTPS_PROXY=http://proxy.corp:3128", None),
            ("https://[::1]:6443", "HTTPS_PROXY=http://proxy.corp:3128", None),
        ] {
            let variable = |name: &str| {
                let set = variables.split(' ').filter_map(|pair| pair.split_once('='));
                set.into_iter().find(|(key, _)| *key == name).map(|(_, value)| value.to_owned())
            };
            let found = proxy(&server.parse().unwrap(), None, &variable).unwrap();
            assert_eq!(found, wanted.map(|url| url.parse().unwrap()), "{server} with {variables}");
        }
    }

    #[test]
    fn kubeconfig_proxy_overrides_the_environment() {
        let text = "{current-context: a, contexts: [{name: a, context: {cluster: c}}, {name: b, context: {cluster: d}}], \
                    clusters: [{name: c, cluster: {server: 'https://x', proxy-url: 'http://own:1'}}, {name: d, cluster: {server: 'https://x'}}]}";
        let known: Kubeconfig = yaml_serde::from_str(text).unwrap();
        let named = proxy_in(&known, None);
        assert_eq!((named.as_deref(), proxy_in(&known, Some("b"))), (Some("http://own:1"), None));
        let variable = |name: &str| Some(if name == "NO_PROXY" { "*" } else { "http://other:1" }.to_owned());
        let found = proxy(&Uri::from_static("https://x"), named.as_deref(), &variable).unwrap();
        assert_eq!(found, Some(Uri::from_static("http://own:1")));
        let error = proxy(&Uri::from_static("https://x"), Some("http://a b"), &variable).unwrap_err().to_string();
        assert!(error.contains("proxy-url") && error.contains("http://a b"), "{error}");
    }
}
