//! A TCP relay between the adapter and PostgreSQL that pauses one connection at a chosen SQL command.

use std::io;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// The adapter has sent the command, and the server has not received it.
    Before(&'static str),
    /// The server has executed the command, and the adapter has not received the response.
    After(&'static str),
}

/// Dropping this value resumes the paused connection.
pub type Pause = oneshot::Sender<()>;
type Breakpoint = Arc<Mutex<Option<(Step, mpsc::Sender<Pause>)>>>;

pub struct Relay {
    pub port: u16,
    breakpoint: Breakpoint,
}

impl Relay {
    pub async fn start(target: u16) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay = Relay { port: listener.local_addr().unwrap().port(), breakpoint: Breakpoint::default() };
        let breakpoint = relay.breakpoint.clone();
        tokio::spawn(async move {
            while let Ok((adapter, _)) = listener.accept().await {
                tokio::spawn(forward(adapter, target, breakpoint.clone()));
            }
        });
        relay
    }

    /// Calls `trigger` and waits until a connection reaches `step`.
    pub fn pause_at(&self, step: Step, trigger: impl FnOnce()) -> Pause {
        let (sender, reached) = mpsc::channel();
        *self.breakpoint.lock().unwrap() = Some((step, sender));
        trigger();
        reached.recv_timeout(Duration::from_secs(60)).unwrap_or_else(|_| panic!("{step:?} was not reached"))
    }
}

async fn pause(test: mpsc::Sender<Pause>) {
    let (pause, released) = oneshot::channel();
    test.send(pause).unwrap();
    let _ = released.await;
}

async fn forward(mut adapter: TcpStream, target: u16, breakpoint: Breakpoint) -> io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", target)).await?;
    adapter.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut request, mut response, mut at_response) = ([0; 8192], [0; 8192], None);
    loop {
        tokio::select! {
            read = adapter.read(&mut request) => {
                let length @ 1.. = read? else { return Ok(()) };
                let text = String::from_utf8_lossy(&request[..length]);
                let hit = breakpoint.lock().unwrap().take_if(|(Step::Before(sql) | Step::After(sql), _)| text.contains(*sql));
                match hit {
                    Some((Step::Before(_), test)) => pause(test).await,
                    Some((Step::After(_), test)) => at_response = Some(test),
                    None => {}
                }
                server.write_all(&request[..length]).await?;
            }
            read = server.read(&mut response) => {
                let length @ 1.. = read? else { return Ok(()) };
                if let Some(test) = at_response.take() {
                    pause(test).await;
                }
                adapter.write_all(&response[..length]).await?;
            }
        }
    }
}
