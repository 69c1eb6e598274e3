//! A TCP proxy whose destination can be switched, and that can delay each chunk of data that a client sends.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

/// A handle to a delayed chunk of data. The proxy forwards the chunk when the handle is dropped.
pub type HeldData = oneshot::Sender<()>;
type Gate = Arc<Mutex<Option<mpsc::UnboundedSender<HeldData>>>>;

#[derive(Debug)]
pub struct SwitchedProxy {
    pub url: String,
    gate: Gate,
    _task: JoinSet<()>,
}

impl SwitchedProxy {
    /// The file `route` lists the ports to try, separated by spaces. When it changes, the proxy closes every connection.
    pub async fn start(route: PathBuf) -> Result<SwitchedProxy> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (url, gate, mut task) = (format!("http://{}", listener.local_addr()?), Gate::default(), JoinSet::new());
        task.spawn(accept(listener, route, gate.clone()));
        Ok(SwitchedProxy { url, gate, _task: task })
    }

    /// Delays each chunk of data from a client until the receiver drops the chunk's handle.
    pub fn hold(&self) -> mpsc::UnboundedReceiver<HeldData> {
        let (sender, receiver) = mpsc::unbounded_channel();
        *self.gate.lock().unwrap_or_else(PoisonError::into_inner) = Some(sender);
        receiver
    }
}

async fn accept(listener: TcpListener, route: PathBuf, gate: Gate) {
    let (mut ports, mut connections) = (Vec::<u16>::new(), JoinSet::new());
    loop {
        let accepted = tokio::time::timeout(Duration::from_millis(20), listener.accept()).await;
        let text = std::fs::read_to_string(&route).unwrap_or_default();
        let current: Vec<u16> = text.split_whitespace().filter_map(|port| port.parse().ok()).collect();
        if !current.is_empty() && current != ports {
            (ports, connections) = (current, JoinSet::new());
        }
        if let Ok(Ok((client, _))) = accepted {
            connections.spawn(forward(client, ports.clone(), gate.clone()));
        }
        while connections.try_join_next().is_some() {}
    }
}

async fn forward(mut client: TcpStream, ports: Vec<u16>, gate: Gate) -> Result<()> {
    let mut server = None;
    for port in ports {
        server = TcpStream::connect(("127.0.0.1", port)).await.ok();
        if server.is_some() {
            break;
        }
    }
    let mut server = server.context("no member accepts connections")?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) = (client.split(), server.split());
    let requests = async {
        let mut buffer = vec![0; 64 << 10];
        loop {
            let count = from_client.read(&mut buffer).await?;
            if count == 0 {
                return Ok::<_, std::io::Error>(());
            }
            let (held, released) = oneshot::channel();
            let holder = gate.lock().unwrap_or_else(PoisonError::into_inner).clone();
            if holder.is_some_and(|holder| holder.send(held).is_ok()) {
                let _ = released.await;
            }
            to_server.write_all(&buffer[..count]).await?;
        }
    };
    tokio::select! {
        result = requests => Ok(result?),
        result = tokio::io::copy(&mut from_server, &mut to_client) => Ok(result.map(drop)?),
    }
}
