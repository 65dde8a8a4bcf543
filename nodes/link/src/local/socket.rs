//! Unix sockets for the local protocol: peer authentication and framing.

use super::messages::{ReplyFrame, RequestFrame};
use super::{
    ErrorReply, FRAME_MAX, LocalError, Reply, Request, Status, StatusQuery, decode, encode,
};
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::convert::Infallible;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

/// Timeout of a call, sized for a full configuration of a large network on a slow machine.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Time allowed for a tool to send its request, and to read the reply.
const TOOL_TIMEOUT: Duration = Duration::from_secs(5);

/// Listens at `path` with mode 0600, creating its directory with mode 0755 if needed. A stale
/// socket is replaced; a live one is not.
pub fn listen(path: &Path) -> Result<UnixListener, LocalError> {
    if let Some(dir) = path.parent().filter(|dir| !dir.as_os_str().is_empty()) {
        let created = DirBuilder::new().recursive(true).mode(0o755).create(dir);
        created.map_err(|error| listen_error(path, &error))?;
    }
    match std::os::unix::net::UnixStream::connect(path) {
        Ok(_) => return Err(LocalError::InUse(path.display().to_string())),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            fs::remove_file(path).map_err(|error| listen_error(path, &error))?;
        }
        Err(_) => {}
    }
    let listener = UnixListener::bind(path).map_err(|error| listen_error(path, &error))?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

fn listen_error(path: &Path, error: &io::Error) -> LocalError {
    let what = match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "permission denied; run the program as root, or choose a socket path in a directory that you own"
                .to_owned()
        }
        io::ErrorKind::InvalidInput => {
            "the path is too long for a socket; the maximum is 107 bytes".to_owned()
        }
        _ => error.to_string(),
    };
    LocalError::Listen { path: path.display().to_string(), what }
}

/// Returns true if the peer is this user or root (SO_PEERCRED).
pub fn is_authorized(stream: &UnixStream) -> bool {
    let own = rustix::process::geteuid().as_raw();
    stream.peer_cred().is_ok_and(|peer| peer.uid() == own || peer.uid() == 0)
}

/// Reads one message. Returns `None` if the peer has closed the connection.
async fn read<T: Message + Default>(stream: &mut UnixStream) -> Result<Option<T>, LocalError> {
    let mut head = [0u8; 4];
    match stream.read_exact(&mut head).await {
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error.into()),
    }
    let length = u32::from_le_bytes(head) as usize;
    if length > FRAME_MAX {
        return Err(LocalError::TooLong(length));
    }
    // Grow the buffer as data arrives, instead of trusting the announced length.
    let mut body = Vec::new();
    stream.take(length as u64).read_to_end(&mut body).await?;
    if body.len() < length {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
    }
    decode(&body).map(Some)
}

async fn write(stream: &mut UnixStream, message: &impl Message) -> Result<(), LocalError> {
    stream.write_all(&encode(message)?).await.map_err(LocalError::from)
}

/// Serves the requests of one connection in order. Returns when the connection closes, or when the
/// client stalls for longer than the timeout.
pub async fn serve<F: Future<Output = Reply>>(
    mut stream: UnixStream,
    idle_timeout: Duration,
    mut respond: impl FnMut(Request) -> F,
) -> Result<(), LocalError> {
    while let Ok(read) = timeout(idle_timeout, read::<RequestFrame>(&mut stream)).await {
        let (reply, failed) = match read {
            Ok(None) => break,
            Ok(Some(RequestFrame { request: Some(request) })) => (respond(request).await, None),
            Ok(Some(RequestFrame { request: None })) => (Reply::unknown(), None),
            // The reply's format byte tells the client about a version mismatch.
            Err(error) => (Reply::error(error.code(), &error), Some(error)),
        };
        let frame = ReplyFrame { reply: Some(reply) };
        match (timeout(idle_timeout, write(&mut stream, &frame)).await, failed) {
            (_, Some(error)) => return Err(error),
            (Ok(written), None) => written?,
            (Err(_), None) => break,
        }
    }
    Ok(())
}

/// Serves tools forever, one at a time.
pub async fn respond<F: Future<Output = Reply>>(
    listener: &UnixListener,
    mut respond: impl FnMut(Request) -> F,
) -> Infallible {
    loop {
        match listener.accept().await {
            Ok((stream, _)) if is_authorized(&stream) => {
                if let Err(error) = serve(stream, TOOL_TIMEOUT, &mut respond).await {
                    tracing::warn!(
                        "cannot serve a command on the local socket: {error}; if a command \
                         failed, run it again"
                    );
                }
            }
            Ok(_) => tracing::warn!(
                "rejected a local connection from another user; run the command as root or as \
                 this daemon's user"
            ),
            Err(error) => {
                tracing::warn!("cannot accept a connection on the local socket: {error}; retrying");
                sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// The client side of a local socket.
pub struct Client {
    stream: UnixStream,
}

impl Client {
    /// Connects to the daemon at `path`.
    pub async fn connect(path: &Path) -> Result<Self, LocalError> {
        let stream = UnixStream::connect(path).await.map_err(|source| LocalError::Unreachable {
            path: path.display().to_string(),
            source,
        })?;
        Ok(Self { stream })
    }

    /// Sends a request and waits for the reply. An error reply becomes [`LocalError::Rejected`].
    /// After any other error, the connection is unusable.
    pub async fn call(&mut self, request: Request) -> Result<Reply, LocalError> {
        timeout(CALL_TIMEOUT, self.exchange(request)).await.unwrap_or(Err(LocalError::Timeout))
    }

    /// Sends [`Request::WaitForChange`], which has no timeout.
    pub async fn wait_for_change(&mut self) -> Result<(), LocalError> {
        self.exchange(Request::WaitForChange(())).await.map(drop)
    }

    async fn exchange(&mut self, request: Request) -> Result<Reply, LocalError> {
        write(&mut self.stream, &RequestFrame { request: Some(request) }).await?;
        match read::<ReplyFrame>(&mut self.stream).await? {
            Some(ReplyFrame { reply: Some(Reply::Error(ErrorReply { code, detail })) }) => {
                Err(LocalError::Rejected { code, detail })
            }
            Some(ReplyFrame { reply: Some(reply) }) => Ok(reply),
            Some(ReplyFrame { reply: None }) => Err(LocalError::Malformed("no reply".to_owned())),
            None => Err(LocalError::Closed),
        }
    }

    /// Fetches the data daemon's identity and status.
    pub async fn status(&mut self) -> Result<Status, LocalError> {
        match self.call(Request::Status(StatusQuery::default())).await? {
            Reply::Status(status) => Ok(*status),
            other => Err(LocalError::Malformed(format!("expected a status, got {other:?}"))),
        }
    }

    /// Sends a tool's query.
    pub async fn query<T: DeserializeOwned>(
        &mut self,
        request: &impl Serialize,
    ) -> Result<T, LocalError> {
        let malformed = |error: serde_json::Error| LocalError::Malformed(error.to_string());
        let request = serde_json::to_string(request).map_err(malformed)?;
        match self.call(Request::Query(request)).await? {
            Reply::Response(json) => serde_json::from_str(&json).map_err(malformed),
            other => {
                Err(LocalError::Malformed(format!("expected a query response, got {other:?}")))
            }
        }
    }

    /// Returns once the peer has closed the connection. Use only between calls.
    pub async fn closed(&self) {
        let mut byte = [0u8; 1];
        while self.stream.readable().await.is_ok() {
            match self.stream.try_read(&mut byte) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Ok(_) | Err(_) => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::{Config, FORMAT};

    fn run(test: impl Future<Output = ()>) {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
    }

    #[test]
    fn requests_are_served_in_order_and_rejections_are_errors() {
        run(async {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("run").join("x.sock");
            let listener = listen(&path).unwrap();
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
            assert_eq!(listen(&path).unwrap_err().code(), "ipc_taken");
            let long = listen(&dir.path().join("x".repeat(120))).unwrap_err().to_string();
            assert!(long.ends_with("the maximum is 107 bytes"), "{long}");
            let responses = respond(&listener, |request| async move {
                match request {
                    Request::Query(request) => Reply::Response(request),
                    Request::Configure(config) => Reply::error("out_of_step", config.checkpoint),
                    _ => Reply::Done(()),
                }
            });
            let asks = async {
                let mut client = Client::connect(&path).await.unwrap();
                assert_eq!(client.query::<Vec<u8>>(&[7, 8]).await.unwrap(), [7, 8]);
                let config = Config { checkpoint: "a.1".into(), ..Config::default() };
                let refused = client.call(Request::Configure(Box::new(config))).await.unwrap_err();
                assert_eq!((refused.code(), refused.to_string().as_str()), ("out_of_step", "a.1"));
                assert_eq!(client.call(Request::Down(())).await.unwrap(), Reply::Done(()));
            };
            tokio::select! {
                never = responses => match never {},
                () = asks => {}
            }
            drop(listener);
            // The listener has exited but its file remains, so the next listener replaces it.
            assert_eq!(Client::connect(&path).await.err().unwrap().code(), "ipc_unreachable");
            listen(&path).unwrap();
        });
    }

    #[test]
    fn both_sides_report_a_version_mismatch() {
        run(async {
            // A format 1 client checks the fifth byte of the reply.
            let (ours, mut theirs) = UnixStream::pair().unwrap();
            theirs.write_all(&[2, 0, 0, 0, 1, 0]).await.unwrap();
            let served = serve(ours, TOOL_TIMEOUT, |_| async { Reply::Done(()) }).await;
            assert_eq!(served.unwrap_err().code(), "ipc_format");
            let mut reply_bytes = [0; 5];
            theirs.read_exact(&mut reply_bytes).await.unwrap();
            assert_eq!(reply_bytes[4], FORMAT);

            // A format 1 daemon closes the connection.
            let (ours, theirs) = UnixStream::pair().unwrap();
            let daemon = async {
                let mut byte = [0];
                let mut theirs = theirs;
                theirs.read_exact(&mut byte).await.unwrap();
                theirs.shutdown().await.unwrap();
                theirs
            };
            let mut client = Client { stream: ours };
            let (result, _theirs) = tokio::join!(client.status(), daemon);
            let result = result.unwrap_err();
            assert!(result.to_string().contains("restart all CVLAN programs"), "{result}");
        });
    }

    #[test]
    fn unknown_request_is_rejected_and_unknown_fields_are_skipped() {
        run(async {
            let (ours, mut theirs) = UnixStream::pair().unwrap();
            // Request 100, then Down with an unknown field.
            for body in [&[FORMAT, 0xa2, 0x06, 0][..], &[FORMAT, 0x22, 2, 0x78, 1]] {
                theirs.write_all(&(body.len() as u32).to_le_bytes()).await.unwrap();
                theirs.write_all(body).await.unwrap();
            }
            let served = serve(ours, Duration::from_millis(50), |request| async move {
                assert_eq!(request, Request::Down(()));
                Reply::Done(())
            });
            served.await.unwrap();
            let mut reply = async || read::<ReplyFrame>(&mut theirs).await.unwrap().unwrap().reply;
            let refused = reply().await.unwrap();
            assert!(matches!(&refused, Reply::Error(why) if why.code == "request_unknown"));
            assert_eq!(reply().await, Some(Reply::Done(())));
        });
    }

    #[test]
    fn oversized_or_truncated_frame_fails_immediately() {
        let check = |bytes: &'static [u8], expected: &'static str| {
            run(async move {
                let (mut ours, mut theirs) = UnixStream::pair().unwrap();
                theirs.write_all(bytes).await.unwrap();
                drop(theirs);
                let got = read::<RequestFrame>(&mut ours).await;
                let got = got.as_ref().map_or_else(LocalError::code, |message| match message {
                    Some(_) => "ok",
                    None => "closed",
                });
                assert_eq!(got, expected, "{bytes:?}");
            });
        };
        check(&[], "closed");
        check(&[3, 0, 0, 0, FORMAT, 0x22, 0], "ok");
        check(&[0, 0, 0, 0], "ipc_malformed");
        check(&[2, 0, 0, 0, FORMAT, 0x22], "ipc_malformed");
        check(&[2, 0, 0, 0, FORMAT], "ipc_io");
        check(&[255, 255, 255, 255, FORMAT], "ipc_too_long");
        check(&[255, 255, 255, 0, FORMAT], "ipc_io");
        let checkpoint = "x".repeat(FRAME_MAX);
        let config = Config { checkpoint, ..Config::default() };
        let huge = RequestFrame { request: Some(Request::Configure(Box::new(config))) };
        assert_eq!(encode(&huge).unwrap_err().code(), "ipc_too_long");
    }
}
