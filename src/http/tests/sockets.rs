//! Sockets on the loopback interface with buffers of a fixed size, so that tests that fill them do
//! not depend on the settings of the host.

use std::net::SocketAddr;

use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// The size of each buffer. Linux doubles it.
const BUFFER_BYTES: u32 = 128 * 1024;

fn socket() -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_send_buffer_size(BUFFER_BYTES).unwrap();
    socket.set_recv_buffer_size(BUFFER_BYTES).unwrap();
    socket
}

/// Listens at a free port. Accepted connections inherit the sizes of the buffers.
pub(crate) fn listen() -> TcpListener {
    let socket = socket();
    socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    socket.listen(128).unwrap()
}

pub(crate) async fn connect(address: SocketAddr) -> TcpStream {
    socket().connect(address).await.unwrap()
}
