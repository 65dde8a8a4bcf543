//! A byte stream over Noise records. It holds no buffer while it is idle.

use bytes::{Buf, Bytes};
use cvlan_apps::noise::{MESSAGE_MAX, Transport};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maximum number of bytes that one write encrypts. Their records fit into one TLS record.
const WRITE_MAX: usize = 16_000;

pub(super) struct NoiseStream<T> {
    io: T,
    transport: Transport,
    /// Less than two records.
    received: Vec<u8>,
    plaintext: Bytes,
    unsent: Bytes,
}

impl<T: AsyncRead + AsyncWrite + Unpin> NoiseStream<T> {
    pub fn new(io: T, transport: Transport) -> Self {
        Self { io, transport, received: Vec::new(), plaintext: Bytes::new(), unsent: Bytes::new() }
    }

    /// Returns once a read would not block.
    pub async fn wait_for_data(&mut self) -> io::Result<()> {
        poll_fn(|context| self.poll_plaintext(context)).await
    }

    /// `plaintext` stays empty only at the end of the stream. HTTP/2 detects a truncation.
    fn poll_plaintext(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.plaintext.is_empty() {
            if let Some(plaintext) =
                self.transport.open(&mut self.received).map_err(io::Error::other)?
            {
                self.plaintext = plaintext.into();
                continue;
            }

            let mut space = [0; MESSAGE_MAX];
            let mut read = ReadBuf::new(&mut space);
            ready!(Pin::new(&mut self.io).poll_read(context, &mut read))?;
            if read.filled().is_empty() {
                break;
            }
            self.received.extend_from_slice(read.filled());
        }
        Poll::Ready(Ok(()))
    }

    fn poll_unsent(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.io).poll_write(context, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.unsent.advance(written),
            }
        }
        self.unsent = Bytes::new();
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncRead for NoiseStream<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_plaintext(context))?;
        let length = self.plaintext.len().min(buffer.remaining());
        buffer.put_slice(&self.plaintext.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncWrite for NoiseStream<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_unsent(context))?;
        let accepted = bytes.get(..WRITE_MAX).unwrap_or(bytes);
        self.unsent = self.transport.seal(accepted).map_err(io::Error::other)?.into();
        Poll::Ready(Ok(accepted.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_unsent(context))?;
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_unsent(context))?;
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
