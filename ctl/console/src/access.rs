//! Decides which requests may use the caller's credentials.
//!
//! A loopback port is open to other users of the machine and to any site that the browser visits. The console therefore
//! prints a link with a one-time token. The browser exchanges this token for a session key, and sends the key in a
//! request header. A cookie is not used, because the browser would also send it to every other port of the host.

use std::collections::VecDeque;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use axum::http::{HeaderMap, header};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};
use tokio::sync::watch;

/// The host names under which a browser may reach the console. Any other name could belong to a site that uses DNS
/// rebinding.
const HOSTS: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];
/// The maximum number of browser sessions. A further login ends the oldest session.
pub(crate) const SESSIONS_MAX: usize = 32;

pub(crate) struct BrowserAccess {
    address: String,
    secrets: Mutex<SecretDigests>,
    link: watch::Sender<String>,
}

/// Digests of the login token and the session keys. Digests are compared instead of the secrets, so that the duration
/// of a check does not reveal how much of a secret matched.
struct SecretDigests {
    token: Vec<u8>,
    sessions: VecDeque<Vec<u8>>,
}

impl BrowserAccess {
    /// Creates the first login token. `address` is the URL of the console's page.
    pub fn new(address: String) -> io::Result<BrowserAccess> {
        let token = new_secret()?;
        let secrets = Mutex::new(SecretDigests { token: digest_of(&token), sessions: VecDeque::new() });
        Ok(BrowserAccess { link: watch::Sender::new(link(&address, &token)), address, secrets })
    }

    pub fn links(&self) -> watch::Receiver<String> {
        self.link.subscribe()
    }

    /// If `token` is the current login token, returns a new session key and publishes a link with a new token.
    /// Otherwise returns `None`.
    pub fn redeem(&self, token: &str) -> io::Result<Option<String>> {
        let mut secrets = self.secrets();
        if digest_of(token) != secrets.token {
            return Ok(None);
        }
        let (session, next_token) = (new_secret()?, new_secret()?);
        secrets.token = digest_of(&next_token);
        secrets.sessions.truncate(SESSIONS_MAX - 1);
        secrets.sessions.push_front(digest_of(&session));
        self.link.send_replace(link(&self.address, &next_token));
        Ok(Some(session))
    }

    pub fn is_session(&self, key: &str) -> bool {
        self.secrets().sessions.contains(&digest_of(key))
    }

    fn secrets(&self) -> MutexGuard<'_, SecretDigests> {
        self.secrets.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Builds the login link. The token is placed in the URL fragment, which browsers do not send to proxies or in the
/// Referer header.
fn link(address: &str, token: &str) -> String {
    format!("{address}#token={token}")
}

fn new_secret() -> io::Result<String> {
    let mut bytes = [0; 16];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| io::Error::other("the operating system's random number generator failed"))?;
    Ok(format!("{:032x}", u128::from_ne_bytes(bytes)))
}

fn digest_of(secret: &str) -> Vec<u8> {
    digest(&SHA256, secret.as_bytes()).as_ref().to_vec()
}

/// Refuses a request for a host name that is not in [`HOSTS`], or from a page of another origin. Any port is allowed,
/// so that the console works through an SSH tunnel.
pub(crate) fn check_host_and_origin(headers: &HeaderMap) -> Result<(), &'static str> {
    let mut hosts = headers.get_all(header::HOST).iter();
    let (Some(Ok(host)), None) = (hosts.next().map(|host| host.to_str()), hosts.next()) else {
        return Err("the request must have exactly one Host header");
    };
    let name = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map_or(host, |(name, _)| name);
    if !HOSTS.iter().any(|allowed| allowed.eq_ignore_ascii_case(name)) {
        return Err("the Host header is not allowed: open the console as 127.0.0.1 or localhost");
    }
    match headers.get(header::ORIGIN) {
        Some(origin) if *origin != format!("http://{host}") => {
            Err("the console does not accept requests from web pages of other origins")
        }
        _ => Ok(()),
    }
}
