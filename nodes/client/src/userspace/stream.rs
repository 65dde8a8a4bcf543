//! A TCP connection to a machine in the CVLAN.

use super::socket_table::SocketRef;
use super::stack::Stack;
use smoltcp::iface::SocketHandle;
use smoltcp::socket::tcp::{RecvError, State};
use std::future::poll_fn;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;

/// Like a kernel socket, it still sends buffered data after it is dropped.
pub(super) struct TcpStream {
    stack: Arc<Stack>,
    handle: SocketHandle,
    /// Notified when the stack aborts the connection.
    pub aborted: Arc<Notify>,
    /// Bytes read since the last opportunity to send a window update.
    unannounced: usize,
}

impl TcpStream {
    /// Opens a connection. The caller must apply a timeout.
    pub async fn connect(stack: &Arc<Stack>, to: SocketAddr) -> io::Result<Self> {
        let stream = {
            let mut connections = stack.lock();
            let socket = connections.open(to, stack.now())?;
            stack.flush(&mut connections);
            Self::new(stack, socket)
        };
        stream.wait_established().await?;
        Ok(stream)
    }

    /// Wraps a socket, such as that of an inbound connection.
    pub fn new(stack: &Arc<Stack>, SocketRef { handle, aborted }: SocketRef) -> Self {
        Self { stack: stack.clone(), handle, aborted, unannounced: 0 }
    }

    /// Completes the handshake of an inbound connection, which has been paused since
    /// [`TcpStream::new`].
    pub async fn accept(&self) -> io::Result<()> {
        {
            let mut connections = self.stack.lock();
            connections.socket(self.handle).pause_synack(false);
            self.stack.flush(&mut connections);
        }
        self.wait_established().await
    }

    async fn wait_established(&self) -> io::Result<()> {
        poll_fn(|context| {
            let mut connections = self.stack.lock();
            let socket = connections.socket(self.handle);
            match socket.state() {
                State::SynSent | State::SynReceived => {
                    socket.register_send_waker(context.waker());
                    Poll::Pending
                }
                State::Closed | State::Listen => {
                    Poll::Ready(Err(io::ErrorKind::ConnectionRefused.into()))
                }
                _ => Poll::Ready(Ok(())),
            }
        })
        .await
    }

    /// Resets the connection, so that the peer does not mistake partial data for a complete stream.
    pub fn reset(&self) {
        let mut connections = self.stack.lock();
        connections.socket(self.handle).abort();
        self.stack.flush(&mut connections);
    }
}

impl Drop for TcpStream {
    fn drop(&mut self) {
        let mut connections = self.stack.lock();
        connections.release(self.handle);
        self.stack.flush(&mut connections);
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let stack = self.stack.clone();
        let mut connections = stack.lock();
        if let Some(unread) = connections.unread(self.handle) {
            let read = unread.read(buffer.initialize_unfilled())?;
            buffer.advance(read);
            return Poll::Ready(Ok(()));
        }
        let socket = connections.socket(self.handle);
        match socket.recv_slice(buffer.initialize_unfilled()) {
            Ok(0) => {
                socket.register_recv_waker(context.waker());
                Poll::Pending
            }
            Ok(read) => {
                buffer.advance(read);
                self.unannounced += read;
                if self.unannounced >= socket.recv_capacity() / 4 || !socket.can_recv() {
                    self.unannounced = 0;
                    stack.flush(&mut connections);
                }
                Poll::Ready(Ok(()))
            }
            Err(RecvError::Finished) => Poll::Ready(Ok(())),
            Err(RecvError::InvalidState) => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
        }
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut connections = self.stack.lock();
        let socket = connections.socket(self.handle);
        match socket.send_slice(bytes) {
            Ok(0) if !bytes.is_empty() => {
                socket.register_send_waker(context.waker());
                Poll::Pending
            }
            Ok(sent) => {
                self.stack.flush(&mut connections);
                Poll::Ready(Ok(sent))
            }
            Err(_) => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
        }
    }

    /// Written bytes are sent without a flush.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut connections = self.stack.lock();
        connections.shut_down(self.handle);
        self.stack.flush(&mut connections);
        Poll::Ready(Ok(()))
    }
}
