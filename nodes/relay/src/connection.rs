//! The reader and the writer of one authenticated connection.

use crate::framing::{ClientMessage, Framing, Liveness, RelayMessage};
use crate::mailbox::Mailbox;
use crate::rate_limit::Pacer;
use crate::router::{ClientGuard, Identity, Relay, forward};
use bytes::BytesMut;
use cvlan_base::net::relay::MeshFrame;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// A client whose write blocks for this long is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// Read buffer sizes for an idle client and a busy one.
const READ_QUIET: usize = 512;
const READ_BUSY: usize = 16 << 10;
/// A reader lets the receivers' writers run after this many bytes. They may share its thread, and
/// a burst would otherwise overflow their mailboxes.
const YIELD_BYTES: usize = 64 << 10;

/// Relays for a client until it leaves, is replaced or loses its authorisation, or until `draining`
/// is true. `buffer` has the bytes that the handshake read beyond its own frames.
pub async fn serve(
    relay: &Arc<Relay>,
    identity: Identity,
    framing: Box<dyn Framing>,
    io: impl AsyncRead + AsyncWrite,
    buffer: BytesMut,
    draining: watch::Receiver<bool>,
) -> io::Result<()> {
    let guard = relay.register(identity, framing);
    let (reader, writer) = tokio::io::split(io);
    let result = tokio::select! {
        result = read(&guard, reader, buffer) => result,
        result = write(&guard.mailbox, writer, draining) => result,
        () = guard.mailbox.disconnect.notified() => Ok(()),
        () = send_keepalives(&guard.mailbox) => Ok(()),
    };

    if result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut) {
        // Unregister it first, so that it is absent when it reconnects.
        drop(guard);
        relay.controller.record_connection_loss(identity.node);
        relay.links.broadcast(&MeshFrame::ConnectionLost(identity.node));
    }
    result
}

/// Never returns.
async fn send_keepalives(mailbox: &Mailbox) {
    let Liveness::RelaySends { interval } = mailbox.framing.liveness() else {
        return std::future::pending().await;
    };
    loop {
        sleep(interval).await;
        mailbox.push(RelayMessage::KeepAlive);
    }
}

/// Reads the client's packets and forwards them.
async fn read(
    guard: &ClientGuard,
    mut reader: impl AsyncRead + Unpin,
    mut buffer: BytesMut,
) -> io::Result<()> {
    let relay = &guard.relay;
    let mut pacer = Pacer::new(relay.limit, Instant::now().into_std());
    let mut read_size = READ_QUIET;
    let mut since_yield = 0;
    loop {
        while let Some(message) = guard.mailbox.framing.decode(&mut buffer)? {
            match message {
                ClientMessage::Send { to, packet } => forward(guard, to, &packet),
                ClientMessage::Ping(data) => _ = guard.mailbox.push(RelayMessage::Pong(data)),
                ClientMessage::Home => guard.declare_home(),
                ClientMessage::Ignored => {}
            }
        }

        if buffer.is_empty() && read_size == READ_QUIET {
            // Release the large buffer of a client that has become idle.
            buffer = BytesMut::new();
        }
        buffer.reserve(read_size);
        let reading = reader.read_buf(&mut buffer);
        let length = match guard.mailbox.framing.liveness() {
            Liveness::ClientSends { timeout: limit } => timeout(limit, reading).await??,
            Liveness::RelaySends { .. } => reading.await?,
        };
        if length == 0 {
            return Ok(());
        }

        read_size = if length >= READ_QUIET { READ_BUSY } else { READ_QUIET };
        since_yield += length;
        if since_yield >= YIELD_BYTES {
            since_yield = 0;
            tokio::task::yield_now().await;
        }

        let now = Instant::now().into_std();
        pacer.charge(length, now);
        if let Some(delay) = pacer.delay(now) {
            relay.counters.throttled.fetch_add(1, Relaxed);
            if pacer.take_report(now) {
                relay.record_throttling(guard.mailbox.node);
            }
            sleep(delay).await;
        }
    }
}

/// Writes the client's queued frames, and a final frame when this controller stops.
async fn write(
    mailbox: &Mailbox,
    mut writer: impl AsyncWrite + Unpin,
    mut draining: watch::Receiver<bool>,
) -> io::Result<()> {
    loop {
        let mut waiting = mailbox.queue.take_bytes();
        let is_leaving = waiting.is_empty() && *draining.borrow();
        if is_leaving {
            mailbox.framing.encode(RelayMessage::ShuttingDown, &mut waiting);
        }

        while !waiting.is_empty() {
            if timeout(WRITE_TIMEOUT, writer.write_buf(&mut waiting)).await?? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        timeout(WRITE_TIMEOUT, writer.flush()).await??;
        if is_leaving {
            return timeout(WRITE_TIMEOUT, writer.shutdown()).await?;
        }
        tokio::select! {
            () = mailbox.queue.filled.notified() => {}
            stopping = draining.wait_for(|is_draining| *is_draining) => {
                stopping.map_err(io::Error::other)?;
            }
        }
    }
}
