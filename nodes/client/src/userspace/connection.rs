//! What the proxy joins: connections of the kernel, and those of [`Stack`](super::Stack).

use super::pages::mapped_buffer;
use super::stream::TcpStream;
use socket2::SockRef;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::sync::Notify;

/// Bytes that are on their way between two connections, in each direction: the longest piece that leaves at once.
const COPY_BYTES: usize = 1 << 16;

/// How long a connection may take to open, with all addresses of a name.
pub(super) const DIAL_MAX: Duration = Duration::from_secs(20);

/// A TCP connection, whoever has it.
pub(super) trait Connection: AsyncRead + AsyncWrite + Send + Unpin {
    /// Ends the connection with an error for the other side.
    fn reset(&self);

    /// Notified when the stack gives the connection up; `None` for a connection of the kernel.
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
        // The kernel sends a reset at the close that follows.
        let _ = SockRef::from(self).set_linger(Some(Duration::ZERO));
    }
}

/// Carries bytes both ways until both sides have sent their last one. If one side breaks, the other one gets a reset, so
/// that it does not take its data for complete.
pub(super) async fn join(a: &mut impl Connection, mut b: Box<dyn Connection>) -> io::Result<()> {
    // A copy that waits for `a` would not notice that `b` has ended.
    let aborted = b.abort_signal().unwrap_or_default();
    let mut buffer = mapped_buffer(2 * COPY_BYTES);
    let copied = {
        let (there, back) = buffer.split_at_mut(COPY_BYTES);
        let ((a_read, a_write), (b_read, b_write)) = (split(&mut *a), split(&mut b));
        let both =
            async { tokio::try_join!(copy(a_read, b_write, there), copy(b_read, a_write, back)) };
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
        // The stack's streams never yield by themselves while data flows.
        tokio::task::coop::consume_budget().await;
    }
}
