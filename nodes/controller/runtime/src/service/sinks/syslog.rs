//! A connection to a syslog collector over TCP (RFC 6587 §3.4.1) or TLS (RFC 5425).
//!
//! Syslog has no acknowledgements, and a write succeeds as soon as the local kernel has the bytes.
//! Events therefore count as delivered only once the collector has read the whole connection:
//!
//! ```text
//!  events ─► … ─► 5 s without an event ─► this side closes ─► the collector closes, too ─► acked
//!                           └ it broke ─► all events of this connection are sent again ◄─┘ else
//! ```
//! If the collector has not read everything, its kernel responds to a close with a reset.

use futures_util::FutureExt;
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, ClientConfig};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsConnector;

/// Idle time after which the connection is closed. By then, a collector that rejects the
/// certificate or a load balancer without a backend has closed it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Under a continuous stream of events, the controller pauses for [`IDLE_TIMEOUT`] after this time.
const OPEN_MAX: Duration = Duration::from_secs(60);
/// Time for the collector to read everything after this side has closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

trait Transport: AsyncRead + AsyncWrite + Send + Sync + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Transport for T {}

/// Call order: send, wait for [`Syslog::wait_idle`], then [`Syslog::close`].
pub(super) struct Syslog {
    transport: Box<dyn Transport>,
    opened: Instant,
    last_event: Instant,
}

impl Syslog {
    /// Connects, with TLS if a configuration is given.
    pub(super) async fn open(
        host: &str,
        port: u16,
        tls: Option<ClientConfig>,
    ) -> Result<Self, String> {
        let stream = TcpStream::connect((host, port)).await.map_err(|e| e.to_string())?;
        let transport: Box<dyn Transport> = match tls {
            None => Box::new(stream),
            Some(config) => {
                let name = ServerName::try_from(host.to_owned()).map_err(|e| e.to_string())?;
                let connecting = TlsConnector::from(Arc::new(config)).connect(name, stream);
                Box::new(connecting.await.map_err(|e| format!("TLS: {e}"))?)
            }
        };
        let now = Instant::now();
        Ok(Self { transport, opened: now, last_event: now })
    }

    pub(super) async fn send(&mut self, frames: &[u8]) -> Result<(), String> {
        if let Some(ended) = self.wait_closed().now_or_never() {
            return Err(failure_reason(ended));
        }
        let written = async {
            self.transport.write_all(frames).await?;
            self.transport.flush().await
        };
        if let Err(error) = written.await {
            // An earlier error from the collector is more informative.
            return Err(failure_reason(self.wait_closed().now_or_never().unwrap_or(Err(error))));
        }
        self.last_event = Instant::now();
        Ok(())
    }

    /// Returns true if the connection should be closed before more events are sent.
    pub(super) fn is_expired(&self) -> bool {
        self.opened.elapsed() >= OPEN_MAX
    }

    /// Returns once the connection is idle, or with an error as soon as it breaks. Cancel-safe.
    pub(super) async fn wait_idle(&mut self) -> Result<(), String> {
        match timeout_at(self.last_event + IDLE_TIMEOUT, self.wait_closed()).await {
            Ok(ended) => Err(failure_reason(ended)),
            Err(_) => Ok(()),
        }
    }

    /// Closes the connection. Fails if the collector may not have read everything.
    pub(super) async fn close(mut self) -> Result<(), String> {
        self.transport.shutdown().await.map_err(|e| e.to_string())?;
        match timeout(CLOSE_TIMEOUT, self.wait_closed()).await {
            Ok(Ok(())) => Ok(()),
            Ok(ended) => Err(failure_reason(ended)),
            Err(_) => Err(format!(
                "the collector did not close the connection within {} s, so it may not have read \
                 all events",
                CLOSE_TIMEOUT.as_secs()
            )),
        }
    }

    /// Returns when the collector has closed the connection. Discards anything that it sends.
    async fn wait_closed(&mut self) -> io::Result<()> {
        let mut bytes = [0; 512];
        loop {
            match self.transport.read(&mut bytes).await {
                Ok(0) => return Ok(()),
                Ok(_) => {}
                // Many collectors close TCP without a TLS close_notify.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }
}

/// Explains why a connection's events do not count as delivered.
fn failure_reason(ended: io::Result<()>) -> String {
    let Err(error) = ended else {
        return "the collector closed the connection before confirming the events".to_owned();
    };
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    match cause {
        Some(rustls::Error::AlertReceived(AlertDescription::CertificateRequired)) => {
            "the collector requires a client certificate; provide one with --sink-cert and \
             --sink-key"
                .to_owned()
        }
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use crate::service::sinks::syslog::*;
    use tokio::net::TcpListener;
    use tokio::sync::oneshot;

    /// The result of two events and a close. The collector is notified when both are sent.
    async fn outcome<F: Future<Output = ()>>(
        collector: impl FnOnce(TcpListener, oneshot::Receiver<()>) -> F,
    ) -> Result<(), String> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let (notify, all_sent) = oneshot::channel();
        let sends = async {
            let mut syslog = Syslog::open("127.0.0.1", port, None).await?;
            syslog.send(b"5 first").await?;
            syslog.send(b"6 second").await?;
            drop(notify);
            syslog.close().await
        };
        let (sent, ()) = tokio::join!(sends, collector(listener, all_sent));
        sent
    }

    #[tokio::test]
    async fn events_are_acknowledged_once_the_collector_has_read_all() {
        let reads_all = |listener: TcpListener, _| async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut read = Vec::new();
            stream.read_to_end(&mut read).await.unwrap();
            assert_eq!(read, b"5 first6 second");
        };
        assert_eq!(outcome(reads_all).await, Ok(()));
        let reads_some = |listener: TcpListener, all_sent: oneshot::Receiver<()>| async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_exact(&mut [0; 7]).await.unwrap();
            let _ = all_sent.await;
            // The close resets the connection only if unread bytes have arrived.
            stream.peek(&mut [0]).await.unwrap();
        };
        assert!(outcome(reads_some).await.is_err());
        let hangs_up = |listener: TcpListener, _| async move {
            let (stream, _) = listener.accept().await.unwrap();
            stream.peek(&mut [0]).await.unwrap();
        };
        assert!(outcome(hangs_up).await.is_err());
        // The kernel accepts connections even if the program never does.
        let accepts_nothing = |listener: TcpListener, all_sent: oneshot::Receiver<()>| async move {
            let _ = all_sent.await;
            drop(listener);
        };
        assert!(outcome(accepts_nothing).await.is_err());
    }
}
