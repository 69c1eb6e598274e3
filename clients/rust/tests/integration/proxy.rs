//! A TCP proxy that loses responses.

use quorate_client::{Client, ClientConfig};
use quorate_testbed::Testbed;
use tokio::io::{copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::LONG;

pub struct LossyProxy(watch::Sender<bool>);

impl LossyProxy {
    /// Returns a client that connects through the proxy and already has a lease for request IDs.
    pub async fn start(cluster: &Testbed) -> (LossyProxy, Client) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = ClientConfig::new([listener.local_addr().unwrap().to_string()]);
        let member = cluster.members[0].client_url.replace("http://", "");
        let (control, is_losing) = watch::channel(false);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay(client, TcpStream::connect(&member).await.unwrap(), is_losing.clone()));
            }
        });
        let client = Client::connect(ClientConfig { keepalive_timeout: LONG, ..config }).await.unwrap();
        client.put("warm-up", "").await.unwrap();
        (LossyProxy(control), client.with_timeout(LONG))
    }

    /// Discards responses to `call` until `meanwhile` completes, and then breaks the connection.
    pub async fn lose_response<T>(&self, call: impl Future<Output = T>, meanwhile: impl Future<Output = ()>) -> T {
        self.0.send_replace(true);
        let heal = async {
            meanwhile.await;
            self.0.send_replace(false);
        };
        tokio::join!(call, heal).0
    }
}

async fn relay(mut client: TcpStream, mut member: TcpStream, mut is_losing: watch::Receiver<bool>) {
    let ((mut requests, mut to_client), (mut responses, mut to_member)) = (client.split(), member.split());
    let downstream = async {
        tokio::select! {
            biased;
            _ = is_losing.wait_for(|losing| *losing) => {}
            _ = copy(&mut responses, &mut to_client) => return,
        }
        let mut nowhere = sink();
        tokio::select! {
            _ = is_losing.wait_for(|losing| !losing) => {}
            _ = copy(&mut responses, &mut nowhere) => {}
        }
    };
    tokio::select! {
        () = downstream => {}
        _ = copy(&mut requests, &mut to_member) => {}
    }
}
