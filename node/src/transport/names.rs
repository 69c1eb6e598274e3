//! Resolves the host names of peers.
//!
//! A resolver needs five seconds to turn from a silent name server to the next, which is longer than a connection
//! attempt may take. A lookup therefore runs to its end even if its callers give up, and the addresses that the
//! previous lookup found are used meanwhile. Every attempt asks again, because a restarted pod has a new address.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use anyhow::Result;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use quorate_process::locked;
use tokio::time::{Instant, timeout_at};

use crate::config::urls::host_and_port;

/// How long a lookup may delay the use of the last known addresses.
const LOOKUP_WAIT: Duration = Duration::from_millis(500);
const FORGET_AFTER: Duration = Duration::from_hours(24);

type LookupResult = Result<Vec<SocketAddr>, Arc<io::Error>>;

/// The latest lookup of one name.
#[derive(Clone)]
struct NameLookup {
    result: Shared<BoxFuture<'static, LookupResult>>,
    began: Instant,
    /// The addresses in the last answer of a name server.
    last_known: Option<Vec<SocketAddr>>,
}

/// A name server that fails or is silent does not show that a name is gone. The standard library passes that case on
/// only as the C library's text.
fn or_last_known(result: LookupResult, known: Option<Vec<SocketAddr>>) -> LookupResult {
    result.or_else(|error| known.filter(|_| error.to_string().contains("Temporary failure")).ok_or(error))
}

#[derive(Default)]
struct NameLookups(Mutex<BTreeMap<String, NameLookup>>);

impl NameLookups {
    /// Joins the running lookup of `name`, or starts one that calls `resolve`.
    async fn addresses(
        &self,
        name: &str,
        resolve: impl FnOnce(String) -> io::Result<Vec<SocketAddr>> + Send + 'static,
    ) -> LookupResult {
        let NameLookup { result, began, last_known } = {
            let mut all = locked(&self.0);
            match all.get(name).map(|lookup| (lookup.clone(), lookup.result.clone().now_or_never())) {
                Some((running, None)) => running,
                earlier => {
                    let last_known =
                        earlier.and_then(|(lookup, result)| or_last_known(result?, lookup.last_known).ok());
                    let name = name.to_owned();
                    let task = tokio::task::spawn_blocking({
                        let name = name.clone();
                        move || resolve(name)
                    });
                    let result = task.map(|ended| ended.map_err(io::Error::other).flatten().map_err(Arc::new));
                    let lookup = NameLookup { result: result.boxed().shared(), began: Instant::now(), last_known };
                    all.retain(|_, other| other.began.elapsed() < FORGET_AFTER);
                    all.insert(name, lookup.clone());
                    lookup
                }
            }
        };
        match last_known {
            Some(known) => match timeout_at(began + LOOKUP_WAIT, result).await {
                Ok(result) => or_last_known(result, Some(known)),
                Err(_) => Ok(known),
            },
            None => result.await,
        }
    }
}

/// Returns the addresses of a URL. If none are known, this takes as long as the resolver does.
pub(crate) async fn addresses(url: &str) -> Result<Vec<SocketAddr>> {
    static LOOKUPS: LazyLock<NameLookups> = LazyLock::new(NameLookups::default);
    let name = host_and_port(url)?;
    if let Ok(address) = name.parse() {
        return Ok(vec![address]);
    }
    Ok(LOOKUPS.addresses(&name, |name| Ok(name.to_socket_addrs()?.collect())).await?)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    fn at(port: u16) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, 1], port))]
    }

    #[tokio::test]
    async fn a_slow_lookup_outlives_its_caller_and_the_last_known_address_is_used_meanwhile() {
        let (lookups, (answer, slow)) = (NameLookups::default(), mpsc::channel());
        assert_eq!(lookups.addresses("peer", |_| Ok(at(1))).await.unwrap(), at(1));
        assert_eq!(lookups.addresses("peer", move |_| Ok(slow.recv().unwrap())).await.unwrap(), at(1));
        assert_eq!(lookups.addresses("peer", |_| panic!("one lookup is running")).await.unwrap(), at(1));
        answer.send(at(2)).unwrap();
        let running = locked(&lookups.0)["peer"].result.clone();
        running.await.unwrap();
        let (_answer, silent) = mpsc::channel::<()>();
        let never = move |_| Err(io::Error::other(silent.recv().unwrap_err()));
        assert_eq!(lookups.addresses("peer", never).await.unwrap(), at(2));
    }

    #[tokio::test]
    async fn only_an_answer_of_a_name_server_ends_the_use_of_the_last_known_address() {
        let (lookups, outage) = (NameLookups::default(), "Temporary failure in name resolution");
        lookups.addresses("peer", |_| Ok(at(1))).await.unwrap();
        for (error, is_known) in [(outage, true), (outage, true), ("Name or service not known", false), (outage, false)]
        {
            let found = lookups.addresses("peer", move |_| Err(io::Error::other(error))).await;
            assert_eq!(found.ok(), is_known.then(|| at(1)), "{error}");
        }
    }
}
