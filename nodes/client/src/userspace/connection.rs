//! Joins the connections that the proxy handles: kernel sockets, and those of
//! [`Stack`](super::Stack).

use super::pages::mapped_buffer;
use super::stream::TcpStream;
use socket2::SockRef;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::sync::Notify;

/// Buffer size per direction, in bytes: the largest chunk that is sent at once.
const COPY_BYTES: usize = 1 << 16;

/// Timeout for opening a connection, across all addresses of a name.
pub(super) const DIAL_TIMEOUT: Duration = Duration::from_secs(20);

/// A TCP connection of the kernel or of the userspace stack.
pub(super) trait Connection: AsyncRead + AsyncWrite + Send + Unpin {
    /// Aborts the connection with a reset.
    fn reset(&self);

    /// Notified when the stack aborts the connection; `None` for a kernel connection.
    fn abort_signal(&self) -> Option<Arc<Notify>> {
        None
    }
}

impl Connection for TcpStream {
    fn reset(&self) {
        TcpStream::reset(self);
    }

    fn abort_signal(&self) -> Option<Arc<Notify>> {
        Some(self.aborted.clone())
    }
}

impl Connection for tokio::net::TcpStream {
    fn reset(&self) {
        // The kernel sends a reset on the subsequent close.
        let _ = SockRef::from(self).set_linger(Some(Duration::ZERO));
    }
}

/// Copies bytes in both directions until both sides have closed. If one side fails, the other is
/// reset, so that it does not mistake truncated data for complete.
pub(super) async fn join(a: &mut impl Connection, mut b: Box<dyn Connection>) -> io::Result<()> {
    // A copy that waits for `a` would not notice that `b` has ended.
    let aborted = b.abort_signal().unwrap_or_default();
    let mut buffer = mapped_buffer(2 * COPY_BYTES);
    let copied = {
        let (a_to_b, b_to_a) = buffer.split_at_mut(COPY_BYTES);
        let ((a_read, a_write), (b_read, b_write)) = (split(&mut *a), split(&mut b));
        let both = async {
            tokio::try_join!(copy(a_read, b_write, a_to_b), copy(b_read, a_write, b_to_a))
        };
        tokio::select! {
            copied = both => copied.map(drop),
            () = aborted.notified() => Err(io::ErrorKind::ConnectionAborted.into()),
        }
    };
    if copied.is_err() {
        a.reset();
        b.reset();
    }
    copied
}

/// tokio's own copy keeps its buffers on the heap, which does not shrink after many connections.
async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    buffer: &mut [u8],
) -> io::Result<()> {
    loop {
        match from.read(buffer).await? {
            0 => return to.shutdown().await,
            read => to.write_all(buffer.get(..read).unwrap_or_default()).await?,
        }
        // The stack's streams never yield on their own while data flows.
        tokio::task::coop::consume_budget().await;
    }
}
