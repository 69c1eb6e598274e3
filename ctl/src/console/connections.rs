//! Connections to individual members.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_client::{ClientConfig, Connection};
use quorate_console::{MemberRequest, MemberResponse};
use tonic::codegen::Service;

/// One connection for each URL.
#[derive(Default, Debug)]
pub struct MemberConnections(Mutex<BTreeMap<String, Connection>>);

impl MemberConnections {
    /// Sends a request to `url`. If there is no connection to that URL yet, opens one with the other settings of
    /// `config`. A failed connection is dropped, so that the next request reads the certificates again.
    pub async fn send(
        &self,
        url: &str,
        config: &ClientConfig,
        request: MemberRequest,
    ) -> Result<MemberResponse, String> {
        let known = self.lock().get(url).cloned();
        let mut connection = match known {
            Some(connection) => connection,
            None => {
                let config = ClientConfig { endpoints: vec![url.to_owned()], ..config.clone() };
                let opened = Connection::open(config).await.map_err(|error| error.message().to_owned())?;
                self.lock().entry(url.to_owned()).or_insert(opened).clone()
            }
        };
        connection.call(request).await.map_err(|status| {
            self.lock().remove(url);
            status.message().to_owned()
        })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Connection>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
