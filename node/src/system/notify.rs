//! systemd readiness notification. Units written for etcd use `Type=notify`, and systemd stops a service that never
//! reports ready.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Reports to the `NOTIFY_SOCKET` address that the member is serving clients.
pub(crate) fn ready(socket: &str) -> io::Result<()> {
    send(socket, "READY=1")
}

/// Sets the line that `systemctl status` shows.
pub(crate) fn status(socket: &str, text: &str) -> io::Result<()> {
    send(socket, &format!("STATUS={}", text.replace('\n', " ")))
}

fn send(socket: &str, message: &str) -> io::Result<()> {
    let address = match socket.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address).map(drop)
}
