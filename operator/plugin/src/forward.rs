//! Forwards local ports to pods for as long as this program runs.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use tokio::io::copy_bidirectional;
use tokio::net::TcpListener;

use crate::connect::causes;

/// The first error from opening a port-forward.
#[derive(Debug, Clone, Default)]
pub struct ForwardFailure(Arc<Mutex<Option<String>>>);

impl ForwardFailure {
    fn note(&self, text: String) {
        self.0.lock().expect("the lock is not poisoned").get_or_insert(text);
    }

    pub fn take(&self) -> Option<String> {
        self.0.lock().expect("the lock is not poisoned").take()
    }
}

/// Listens on a free local port and forwards each connection to `port` of the pod.
///
/// # Errors
/// Fails if no local port can be bound.
pub async fn forward(pods: Api<Pod>, pod: String, port: u16, failed: ForwardFailure) -> Result<SocketAddr> {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.context("no port of 127.0.0.1 is free")?;
    let local = listener.local_addr()?;
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            let (pods, pod, failed) = (pods.clone(), pod.clone(), failed.clone());
            tokio::spawn(async move {
                match pods.portforward(&pod, &[port]).await {
                    Ok(mut forwarder) => {
                        if let Some(mut stream) = forwarder.take_stream(port) {
                            // Ignore the result, because either side may close the connection at any time.
                            let _ = copy_bidirectional(&mut socket, &mut stream).await;
                        }
                    }
                    Err(error) => failed.note(format!(
                        "cannot open a port-forward to {pod} ({}); you need the permissions get and create on pods/portforward", causes(&error)
                    )),
                }
            });
        }
    });
    Ok(local)
}
