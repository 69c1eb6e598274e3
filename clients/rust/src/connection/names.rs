//! Resolves the names of endpoints. A resolver needs five seconds to turn from a silent name server to the next, so the
//! last known addresses are used while a slow lookup runs to its end.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How long a lookup may delay the use of the last known addresses.
const LOOKUP_WAIT: Duration = Duration::from_millis(500);
const REMEMBERED_MAX: usize = 1_024;

type EndpointName = (String, u16);

fn last_known() -> MutexGuard<'static, BTreeMap<EndpointName, Vec<SocketAddr>>> {
    static KNOWN: Mutex<BTreeMap<EndpointName, Vec<SocketAddr>>> = Mutex::new(BTreeMap::new());
    KNOWN.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let name = (host.to_owned(), port);
    remembering(name.clone(), async move { Ok(tokio::net::lookup_host(name).await?.collect()) }).await
}

/// Whether a lookup failed with `EAI_AGAIN`. The standard library gives only its text, which differs in glibc and musl.
fn is_temporary(error: &io::Error) -> bool {
    let text = error.to_string();
    text.contains("Temporary failure") || text.contains("Try again")
}

async fn remembering(
    name: EndpointName,
    lookup: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
) -> io::Result<Vec<SocketAddr>> {
    let known = last_known().get(&name).cloned();
    let task = tokio::spawn(async move {
        let found = lookup.await;
        let mut known = last_known();
        let earlier = known.remove(&name).unwrap_or_default();
        // A name server that fails does not show that the name is gone.
        let is_outage = |error: &io::Error| is_temporary(error) && !earlier.is_empty();
        let found = if found.as_ref().is_err_and(is_outage) { Ok(earlier) } else { found };
        if known.len() >= REMEMBERED_MAX {
            known.clear();
        }
        known.insert(name, found.as_ref().cloned().unwrap_or_default());
        found
    });
    // Only the first lookup is awaited to its end, so that a name that never resolves does not delay other endpoints.
    let Some(known) = known else { return task.await? };
    match tokio::time::timeout(LOOKUP_WAIT, task).await {
        Ok(ended) => ended?,
        Err(_) if known.is_empty() => Err(io::Error::other("the name has not been resolved yet")),
        Err(_) => Ok(known),
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn the_last_known_addresses_stand_in_for_a_slow_or_failed_lookup_until_the_name_is_gone() {
        let (name, addresses) = (("members.test".to_owned(), 1), vec![SocketAddr::from(([127, 0, 0, 1], 1))]);
        remembering(name.clone(), ready(Ok(addresses.clone()))).await.unwrap();
        assert_eq!(remembering(name.clone(), pending()).await.unwrap(), addresses);
        for text in ["Temporary failure in name resolution", "Try again"] {
            let outage = io::Error::other(format!("failed to lookup address information: {text}"));
            assert_eq!(remembering(name.clone(), ready(Err(outage))).await.unwrap(), addresses);
        }
        remembering(name.clone(), ready(Err(io::ErrorKind::NotFound.into()))).await.unwrap_err();
        remembering(name, pending()).await.unwrap_err();
    }
}
