//! Unix sockets: whom to listen to, and whole frames over them.

use super::messages::{ReplyFrame, RequestFrame};
use super::{
    FRAME_MAX, LocalError, Refusal, Reply, Request, Status, StatusQuestion, decode, encode,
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

/// How long a call may take: a full configuration of a big network on a slow machine.
const CALL_MAX: Duration = Duration::from_secs(30);
/// How long a tool may take over its question, and over the answer.
const QUESTION_MAX: Duration = Duration::from_secs(5);

/// Listens at `path` (mode 0600; its folder is made 0755 where it is missing). A socket that a dead
/// daemon left is replaced; one that answers is not.
pub fn listen(path: &Path) -> Result<UnixListener, LocalError> {
    if let Some(folder) = path.parent().filter(|folder| !folder.as_os_str().is_empty()) {
        let made = DirBuilder::new().recursive(true).mode(0o755).create(folder);
        made.map_err(|error| unusable(path, &error))?;
    }
    match std::os::unix::net::UnixStream::connect(path) {
        Ok(_) => return Err(LocalError::Taken(path.display().to_string())),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            fs::remove_file(path).map_err(|error| unusable(path, &error))?;
        }
        Err(_) => {}
    }
    let listener = UnixListener::bind(path).map_err(|error| unusable(path, &error))?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

fn unusable(path: &Path, error: &io::Error) -> LocalError {
    let what = match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "this user may not write there; start the program as root, or name a socket in a folder of your own"
                .to_owned()
        }
        io::ErrorKind::InvalidInput => {
            "the path is too long for a socket; choose one of 107 bytes at most".to_owned()
        }
        _ => error.to_string(),
    };
    LocalError::Listen { path: path.display().to_string(), what }
}

/// True where the other side is this user or root (SO_PEERCRED).
pub fn allowed(stream: &UnixStream) -> bool {
    let own = rustix::process::geteuid().as_raw();
    stream.peer_cred().is_ok_and(|peer| peer.uid() == own || peer.uid() == 0)
}

/// Reads one message; None where the other side has closed.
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
    // Grows with what comes, not with what was announced.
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

/// Answers the requests of one connection, in order. It ends with the connection, and when the client
/// is silent, or does not read, for longer than `patience`.
pub async fn serve<F: Future<Output = Reply>>(
    mut stream: UnixStream,
    patience: Duration,
    mut answer: impl FnMut(Request) -> F,
) -> Result<(), LocalError> {
    while let Ok(read) = timeout(patience, read::<RequestFrame>(&mut stream)).await {
        let (reply, failed) = match read {
            Ok(None) => break,
            Ok(Some(RequestFrame { request: Some(request) })) => (answer(request).await, None),
            Ok(Some(RequestFrame { request: None })) => (Reply::unknown(), None),
            // The client sees by the format of the answer that it is of another version.
            Err(error) => (Reply::error(error.code(), &error), Some(error)),
        };
        let frame = ReplyFrame { reply: Some(reply) };
        match (timeout(patience, write(&mut stream, &frame)).await, failed) {
            (_, Some(error)) => return Err(error),
            (Ok(written), None) => written?,
            (Err(_), None) => break,
        }
    }
    Ok(())
}

/// Answers tools for ever, one at a time.
pub async fn answer<F: Future<Output = Reply>>(
    listener: &UnixListener,
    mut answer: impl FnMut(Request) -> F,
) -> Infallible {
    loop {
        match listener.accept().await {
            Ok((stream, _)) if allowed(&stream) => {
                if let Err(error) = serve(stream, QUESTION_MAX, &mut answer).await {
                    tracing::warn!("a tool: {error}");
                }
            }
            Ok(_) => tracing::warn!("refused a local connection of another user"),
            Err(error) => {
                tracing::warn!("local socket: {error}");
                sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// The asking end of a local socket.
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

    /// Asks, and waits for the answer; [`LocalError::Refused`] where it is an error. After any other
    /// error the connection is of no more use.
    pub async fn call(&mut self, request: Request) -> Result<Reply, LocalError> {
        let call = async {
            write(&mut self.stream, &RequestFrame { request: Some(request) }).await?;
            read::<ReplyFrame>(&mut self.stream).await
        };
        match timeout(CALL_MAX, call).await.unwrap_or(Err(LocalError::Timeout))? {
            Some(ReplyFrame { reply: Some(Reply::Error(Refusal { code, detail })) }) => {
                Err(LocalError::Refused { code, detail })
            }
            Some(ReplyFrame { reply: Some(reply) }) => Ok(reply),
            Some(ReplyFrame { reply: None }) => Err(LocalError::Malformed("no reply".to_owned())),
            None => Err(LocalError::Closed),
        }
    }

    /// Who the data daemon is, and how it is doing.
    pub async fn status(&mut self) -> Result<Status, LocalError> {
        match self.call(Request::Status(StatusQuestion::default())).await? {
            Reply::Status(status) => Ok(*status),
            other => Err(LocalError::Malformed(format!("{other:?} where a status was asked for"))),
        }
    }

    /// Asks a tool's question.
    pub async fn ask<T: DeserializeOwned>(
        &mut self,
        question: &impl Serialize,
    ) -> Result<T, LocalError> {
        let malformed = |error: serde_json::Error| LocalError::Malformed(error.to_string());
        let question = serde_json::to_string(question).map_err(malformed)?;
        match self.call(Request::Ask(question)).await? {
            Reply::Answer(json) => serde_json::from_str(&json).map_err(malformed),
            other => Err(LocalError::Malformed(format!("{other:?} where an answer was expected"))),
        }
    }

    /// Returns once the other side has closed. Only between calls.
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
    fn questions_are_answered_in_order_and_refusals_are_errors() {
        run(async {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("run").join("x.sock");
            let listener = listen(&path).unwrap();
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
            assert_eq!(listen(&path).unwrap_err().code(), "ipc_taken");
            let long = listen(&folder.path().join("x".repeat(120))).unwrap_err().to_string();
            assert!(long.ends_with("choose one of 107 bytes at most"), "{long}");
            let answers = answer(&listener, |request| async move {
                match request {
                    Request::Ask(question) => Reply::Answer(question),
                    Request::Configure(config) => Reply::error("out_of_step", config.checkpoint),
                    _ => Reply::Done(()),
                }
            });
            let asks = async {
                let mut client = Client::connect(&path).await.unwrap();
                assert_eq!(client.ask::<Vec<u8>>(&[7, 8]).await.unwrap(), [7, 8]);
                let config = Config { checkpoint: "a.1".into(), ..Config::default() };
                let refused = client.call(Request::Configure(Box::new(config))).await.unwrap_err();
                assert_eq!((refused.code(), refused.to_string().as_str()), ("out_of_step", "a.1"));
                assert_eq!(client.call(Request::Down(())).await.unwrap(), Reply::Done(()));
            };
            tokio::select! {
                never = answers => match never {},
                () = asks => {}
            }
            drop(listener);
            // The listener is gone, its file is not: the next one takes its place.
            assert_eq!(Client::connect(&path).await.err().unwrap().code(), "ipc_unreachable");
            listen(&path).unwrap();
        });
    }

    #[test]
    fn both_sides_say_that_the_other_one_is_of_another_version() {
        run(async {
            // A client of format 1 compares the fifth byte of the answer.
            let (ours, mut theirs) = UnixStream::pair().unwrap();
            theirs.write_all(&[2, 0, 0, 0, 1, 0]).await.unwrap();
            let served = serve(ours, QUESTION_MAX, |_| async { Reply::Done(()) }).await;
            assert_eq!(served.unwrap_err().code(), "ipc_format");
            let mut answer = [0; 5];
            theirs.read_exact(&mut answer).await.unwrap();
            assert_eq!(answer[4], FORMAT);

            // A daemon of format 1 closes the connection.
            let (ours, theirs) = UnixStream::pair().unwrap();
            let daemon = async {
                let mut byte = [0];
                let mut theirs = theirs;
                theirs.read_exact(&mut byte).await.unwrap();
                theirs.shutdown().await.unwrap();
                theirs
            };
            let mut client = Client { stream: ours };
            let (asked, _theirs) = tokio::join!(client.status(), daemon);
            let asked = asked.unwrap_err();
            assert!(asked.to_string().contains("restart all CVLAN programs"), "{asked}");
        });
    }

    #[test]
    fn a_request_of_a_later_version_is_refused_and_its_new_fields_are_skipped() {
        run(async {
            let (ours, mut theirs) = UnixStream::pair().unwrap();
            // Request 100; then Down with a field that nobody knows.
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
    fn an_oversized_or_cut_frame_is_an_error_at_once() {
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
