//! The client. It connects, checks VPP's message definitions against its own, and sends requests.

use std::collections::HashMap;
use std::io;
use std::marker::PhantomData;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UnixStream;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::timeout;

use crate::code::Code;
use crate::control::{self, ControlPing, MemclntKeepalive};
use crate::define::{Api, Call, Definition, Dump, Event, Kind, Message, PageEnd, Reply};
use crate::error::{Error, Missing};
use crate::events::Events;
use crate::frame::{MAX_FRAME_BYTES, frame, read_frame};
use crate::link::{ExpectedReplies, Link, Response, UnsolicitedIds};
use crate::messages;
use crate::wire::{Malformed, Reader, Wire, get_text, put_text};

/// How long VPP may take to accept a connection.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The only message whose id is the same in every VPP. It requests the ids of the others.
const SOCKCLNT_CREATE: u16 = 15;

/// A connection to VPP. Clones share it; it is closed when the last one is dropped.
///
/// Requests have no timeout. Wrap them in [`tokio::time::timeout`] if needed; the connection stays
/// usable.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
}

struct Shared {
    link: Arc<Link>,
    /// The client index that VPP assigned.
    index: u32,
    /// VPP's id of each message, by name and CRC.
    ids: HashMap<String, u16>,
    tasks: [AbortHandle; 2],
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.tasks.iter().for_each(AbortHandle::abort);
    }
}

impl Client {
    /// Connects to the API socket, by default `/run/vpp/api.sock`, and checks that VPP defines all
    /// messages of these APIs as this crate does.
    ///
    /// List the APIs that the program requires. Others may also be used; a request that VPP does
    /// not support fails with [`Error::Incompatible`].
    pub async fn connect(path: impl AsRef<Path>, apis: &[Api]) -> Result<Self, Error> {
        let path = path.as_ref();
        let connected = timeout(CONNECT_TIMEOUT, handshake(path));
        let (socket, index, ids) = connected
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            .map_err(|cause| Error::Unreachable { path: path.to_owned(), cause })?;

        let needed = apis.iter().chain([&control::API]).flat_map(|api| api.entries);
        let missing: Vec<_> = needed.flat_map(|entry| missing_of(entry, &ids)).collect();
        if !missing.is_empty() {
            return Err(Error::Incompatible { missing });
        }

        let id = |message: Definition| ids.get(message.key).copied();
        let all = messages::ALL.iter().flat_map(Api::messages);
        let unasked = UnsolicitedIds {
            events: all
                .filter(|each| each.kind == Kind::Event)
                .filter_map(|each| id(*each))
                .collect(),
            keepalive: id(MemclntKeepalive::DEFINITION).unwrap_or_default(),
            keepalive_reply: id(MemclntKeepalive::REPLY).unwrap_or_default(),
        };
        let (reading, writing) = socket.into_split();
        let (link, queued) = Link::new(unasked);
        let tasks = [
            tokio::spawn(link.clone().read(reading)).abort_handle(),
            tokio::spawn(link.clone().write(writing, queued)).abort_handle(),
        ];
        Ok(Self { shared: Arc::new(Shared { link, index, ids, tasks }) })
    }

    /// Sends a request and waits for its reply.
    ///
    /// Requests reach VPP in the order in which their futures are first polled, and VPP processes
    /// them in that order.
    pub async fn call<C: Call>(&self, request: C) -> Result<C::Reply, Error> {
        self.send(request).await?.reply().await
    }

    /// Sends a request without waiting for the reply. This pipelines requests of different types
    /// while preserving their order.
    pub async fn send<C: Call>(&self, request: C) -> Result<Sent<C>, Error> {
        let expected = ExpectedReplies { details: None, end: self.id(C::REPLY)? };
        let (id, fields) = self.encode(&request)?;
        let frame = |context| self.frame(id, context, &fields);
        let response = self.shared.link.send(expected, frame).await?;
        Ok(Sent { client: self.clone(), response, _call: PhantomData })
    }

    /// Pipelines many requests, which is several times faster than awaiting each. Replies are in
    /// request order, and one failure does not stop the others.
    pub async fn call_all<C: Call>(
        &self,
        requests: impl IntoIterator<Item = C>,
    ) -> Vec<Result<C::Reply, Error>> {
        let mut sent = Vec::new();
        for request in requests {
            sent.push(self.send(request).await);
        }
        let mut replies = Vec::with_capacity(sent.len());
        for sent in sent {
            replies.push(match sent {
                Ok(sent) => sent.reply().await,
                Err(error) => Err(error),
            });
        }
        replies
    }

    /// Lists objects.
    pub async fn dump<D: Dump>(&self, mut request: D) -> Result<Vec<D::Details>, Error> {
        let message = D::DEFINITION.name();
        let expected = ExpectedReplies {
            details: Some(self.id(D::Details::DEFINITION)?),
            end: self.id(D::END)?,
        };
        // Most dumps have no end marker. VPP answers a ping only after all earlier requests, so its
        // reply marks the end.
        let ping = match D::END.key == ControlPing::REPLY.key {
            true => Some(self.id(ControlPing::DEFINITION)?),
            false => None,
        };
        let mut found = Vec::new();
        let mut cursor = None;
        loop {
            let (id, fields) = self.encode(&request)?;
            let sent = self.shared.link.send(expected, |context| {
                let mut frames = self.frame(id, context, &fields);
                frames.extend(ping.map(|id| self.frame(id, context, &[])).unwrap_or_default());
                frames
            });
            let mut frames = self.respond(sent.await?, message).await?;
            let end = frames.pop().unwrap_or_default();
            for details in frames {
                found.push(decode(&details, message)?);
            }
            if ping.is_some() {
                return Ok(found);
            }
            let end: PageEnd = decode(&end, message)?;
            match Code(end.retval) {
                Code(0) => return Ok(found),
                // VPP returns this for an empty list.
                Code::INVALID_VALUE if end.cursor == u32::MAX => return Ok(found),
                // The page is full. The comparison ends the loop if VPP sends the same page again.
                Code::EAGAIN if cursor != Some(end.cursor) => {
                    cursor = Some(end.cursor);
                    request.resume(end.cursor);
                }
                code => return Err(Error::Refused { message, code }),
            }
        }
    }

    /// Subscribes to events of one type. Enable them in VPP with the matching request, such as
    /// [`WantInterfaceEvents`](crate::interface::WantInterfaceEvents).
    pub fn events<E: Event>(&self) -> Result<Events<E>, Error> {
        Events::new(self.clone(), self.id(E::DEFINITION)?)
    }

    /// Waits until the connection is closed, and returns the reason.
    pub async fn closed(&self) -> Error {
        self.shared.link.closed().await
    }

    pub(crate) fn link(&self) -> &Link {
        &self.shared.link
    }

    async fn respond(
        &self,
        response: oneshot::Receiver<Response>,
        message: &'static str,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let response = response.await.map_err(|_| self.shared.link.closed_error())?;
        response.map_err(|cause| Error::Malformed { message, cause })
    }

    fn id(&self, message: Definition) -> Result<u16, Error> {
        self.shared.ids.get(message.key).copied().ok_or_else(|| Error::Incompatible {
            missing: missing(&message, &self.shared.ids).into_iter().collect(),
        })
    }

    fn encode<M: Message>(&self, request: &M) -> Result<(u16, Vec<u8>), Error> {
        let id = self.id(M::DEFINITION)?;
        let invalid = |cause| Error::Invalid { message: M::DEFINITION.name(), cause };
        let mut fields = Vec::new();
        request.put(&mut fields).map_err(|error| invalid(error.to_string()))?;
        if fields.len() >= MAX_FRAME_BYTES {
            return Err(invalid(format!(
                "it is {} bytes long; the limit is {MAX_FRAME_BYTES}",
                fields.len()
            )));
        }
        Ok((id, fields))
    }

    fn frame(&self, id: u16, context: u32, fields: &[u8]) -> Vec<u8> {
        let index = self.shared.index.to_be_bytes();
        frame(&[&id.to_be_bytes(), &index, &context.to_be_bytes()], fields)
    }
}

/// An in-flight request. VPP executes it even if this value is dropped.
pub struct Sent<C> {
    client: Client,
    response: oneshot::Receiver<Response>,
    _call: PhantomData<fn() -> C>,
}

impl<C: Call> Sent<C> {
    /// Waits for the reply.
    pub async fn reply(self) -> Result<C::Reply, Error> {
        let message = C::DEFINITION.name();
        let frames = self.client.respond(self.response, message).await?;
        let reply: C::Reply = decode(frames.first().map_or(&[], Vec::as_slice), message)?;
        match reply.retval() {
            0 => Ok(reply),
            code => Err(Error::Refused { message, code: Code(code) }),
        }
    }
}

/// Decodes a message from VPP. Its fields follow its id and context; trailing bytes are an error.
pub(crate) fn decode<M: Wire>(frame: &[u8], message: &'static str) -> Result<M, Error> {
    let read = || {
        let mut reader = Reader::new(frame);
        reader.take_bytes(6)?;
        let value = M::get(&mut reader)?;
        reader.end()?;
        Ok(value)
    };
    read().map_err(|Malformed(cause)| Error::Malformed { message, cause })
}

/// Returns the messages of an entry that VPP lacks. If the request is missing entirely, only that
/// is returned.
fn missing_of(entry: &[Definition], ids: &HashMap<String, u16>) -> Vec<Missing> {
    let mut all: Vec<_> = entry.iter().filter_map(|message| missing(message, ids)).collect();
    if all.first().is_some_and(|first| first.found.is_none()) {
        all.truncate(1);
    }
    all
}

/// Returns the mismatch between VPP's message of this name and the client's, if any.
fn missing(message: &Definition, ids: &HashMap<String, u16>) -> Option<Missing> {
    if ids.contains_key(message.key) {
        return None;
    }
    let same_name =
        |key: &&String| key.rsplit_once('_').is_some_and(|(name, _)| name == message.name());
    Some(Missing { wanted: message.key, found: ids.keys().find(same_name).cloned() })
}

/// Connects and sends the program's name. VPP replies with the client index and the ids of all
/// messages.
async fn handshake(path: &Path) -> io::Result<(UnixStream, u32, HashMap<String, u16>)> {
    let mut socket = UnixStream::connect(path).await?;
    let mut name = Vec::new();
    put_text(&program_name(), 64, "name", &mut name).map_err(io::Error::other)?;
    let hello = frame(&[&SOCKCLNT_CREATE.to_be_bytes(), &[0; 4]], &name);
    tokio::io::AsyncWriteExt::write_all(&mut socket, &hello).await?;
    let reply = read_frame(&mut socket).await?;
    let (index, ids) = read_table(&reply)
        .map_err(|error| io::Error::other(format!("its first message is malformed: {error}")))?;
    Ok((socket, index, ids))
}

fn read_table(reply: &[u8]) -> Result<(u32, HashMap<String, u16>), Malformed> {
    let mut reader = Reader::new(reply);
    // Message id, client index, context.
    reader.take_bytes(10)?;
    let response = i32::get(&mut reader)?;
    if response != 0 {
        return Err(Malformed(format!("VPP rejected the client: {}", Code(response))));
    }
    let index = u32::get(&mut reader)?;
    let mut ids = HashMap::new();
    for _ in 0..u16::get(&mut reader)? {
        let id = u16::get(&mut reader)?;
        ids.insert(get_text(64, &mut reader)?, id);
    }
    reader.end()?;
    Ok((index, ids))
}

/// Returns the program's name, for `show api clients`.
fn program_name() -> String {
    let path = std::env::current_exe().unwrap_or_default();
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.chars().filter(char::is_ascii).take(63).collect()
}
