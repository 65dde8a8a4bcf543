//! The fake's socket.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::io::AsyncWriteExt;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::handlers::{Handlers, bytes};
use super::model::Model;
use super::{acl, interfaces, ipsec, routes, wireguard};
use crate::control::{
    ControlPing, ControlPingReply, MemclntKeepalive, ShowVersion, ShowVersionReply,
};
use crate::define::{Call, Message, entry, structure};
use crate::frame::{frame, head, read_frame};
use crate::wireguard::WireguardPeerFlags;

/// The message IDs of the client registration request and its reply.
const SOCKCLNT_CREATE: u16 = 15;
const SOCKCLNT_CREATE_REPLY: u16 = 16;

structure! {
    /// VPP's own clients send this before they disconnect.
    SockclntDelete { index: u32 }
    SockclntDeleteReply { response: i32 }
}
entry! { @message Request SockclntDelete sockclnt_delete "8ac76db6" }
entry! { @message Reply SockclntDeleteReply sockclnt_delete_reply "8f38b1ee" }

/// A running fake. Dropping it closes all connections, like a VPP that exits.
pub struct Fake {
    path: PathBuf,
    shared: Arc<Shared>,
    _listening: JoinSet<()>,
}

struct Shared {
    handlers: Handlers,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    model: Model,
    last_client: u32,
    clients: HashMap<u32, mpsc::UnboundedSender<Vec<u8>>>,
    keepalives_answered: usize,
    /// The names of the requests that were handled.
    requests: Vec<String>,
    is_silent: bool,
    missing_bytes: usize,
}

impl Fake {
    /// Listens at `path`, which must not exist yet. It needs a Tokio runtime.
    pub fn start(path: impl Into<PathBuf>) -> io::Result<Self> {
        Self::start_without(path, &[])
    }

    /// Like [`start`](Self::start), but without the named messages.
    pub fn start_without(path: impl Into<PathBuf>, omitted: &[&str]) -> io::Result<Self> {
        let path = path.into();
        let listener = UnixListener::bind(&path)?;
        let shared = Arc::new(Shared { handlers: handlers(), state: Mutex::default() });
        let omitted: Arc<[String]> = omitted.iter().map(|name| (*name).to_owned()).collect();
        let mut listening = JoinSet::new();
        listening.spawn(listen(listener, shared.clone(), omitted));
        Ok(Self { path, shared, _listening: listening })
    }

    /// The API socket.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Requests so far that were accepted, but would harm a real VPP or its traffic.
    pub fn mistakes(&self) -> Vec<String> {
        self.shared.state().model.all_mistakes()
    }

    /// The names of the requests received since the last call.
    pub fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut self.shared.state().requests)
    }

    /// Establishes a session for a WireGuard peer whose packets come from `endpoint`.
    pub fn connect_peer(&self, public_key: [u8; 32], endpoint: SocketAddr) {
        let mut state = self.shared.state();
        let peer = state.model.peers.iter().find(|(_, peer)| peer.public_key == public_key);
        let Some(index) = peer.map(|(index, _)| index) else { return };
        if let Some(peer) = state.model.peers.get_mut(index) {
            (peer.endpoint, peer.port) = (Some(endpoint.ip()), endpoint.port());
        }
        state.model.set_peer_flags(index, WireguardPeerFlags::ESTABLISHED);
        self.shared.send_events(&mut state);
    }

    /// Changes the state of a WireGuard peer, as packets would.
    pub fn set_peer_flags(&self, peer_index: u32, flags: WireguardPeerFlags) {
        let mut state = self.shared.state();
        state.model.set_peer_flags(peer_index, flags);
        self.shared.send_events(&mut state);
    }

    /// Sends a keepalive request to every client.
    pub fn send_keepalives(&self) {
        let id = self.shared.id::<MemclntKeepalive>();
        for (client, queue) in &self.shared.state().clients {
            let client = client.to_be_bytes();
            // A disconnected client needs none.
            let _ = queue.send(frame(&[&id, &client, &client], &[]));
        }
    }

    /// Starts or stops rejecting new and changed ACLs.
    pub fn refuse_acls(&self, refuses: bool) {
        self.shared.state().model.refuses_acls = refuses;
    }

    /// Ignores all requests from now on, like a hung VPP.
    pub fn fall_silent(&self) {
        self.shared.state().is_silent = true;
    }

    /// Truncates every later response by `by` bytes.
    pub fn shorten_responses(&self, by: usize) {
        self.shared.state().missing_bytes = by;
    }

    /// The number of keepalives that clients have answered.
    pub fn keepalives_answered(&self) -> usize {
        self.shared.state().keepalives_answered
    }

    /// Sends arbitrary bytes to all clients.
    pub fn send_raw(&self, bytes: &[u8]) {
        for queue in self.shared.state().clients.values() {
            // The client may have disconnected.
            let _ = queue.send(bytes.to_vec());
        }
    }
}

impl Drop for Fake {
    fn drop(&mut self) {
        // The directory may already have been removed.
        let _ = std::fs::remove_file(&self.path);
    }
}

fn handlers() -> Handlers {
    let mut handlers = Handlers::default();
    handlers.act::<MemclntKeepalive>(|_, _| Ok(()));
    handlers.call::<ControlPing>(|model, _| ControlPingReply {
        retval: 0,
        client_index: model.client,
        vpe_pid: std::process::id(),
    });
    handlers.call::<ShowVersion>(|_, _| ShowVersionReply {
        program: "vpe".to_owned(),
        version: "24.10-fake".to_owned(),
        ..ShowVersionReply::default()
    });
    handlers.call::<crate::control::CliInband>(|_, _| crate::control::CliInbandReply {
        retval: crate::code::Code::UNIMPLEMENTED.0,
        reply: String::new(),
    });
    let deleted = handlers.id(SockclntDeleteReply::DEFINITION);
    handlers.handle(SockclntDelete::DEFINITION, move |_, _: SockclntDelete| {
        Ok(vec![(deleted, bytes(&SockclntDeleteReply { response: 1 })?)])
    });
    interfaces::register(&mut handlers);
    routes::register(&mut handlers);
    wireguard::register(&mut handlers);
    ipsec::register(&mut handlers);
    acl::register(&mut handlers);
    handlers
}

async fn listen(listener: UnixListener, shared: Arc<Shared>, omitted: Arc<[String]>) {
    // Dropped with this task, so that all connections end with it.
    let mut clients = JoinSet::new();
    while let Ok((socket, _)) = listener.accept().await {
        clients.spawn(serve(socket, shared.clone(), omitted.clone()));
    }
}

async fn serve(socket: UnixStream, shared: Arc<Shared>, omitted: Arc<[String]>) {
    let (reading, writing) = socket.into_split();
    let (queue, queued) = mpsc::unbounded_channel();
    let client = {
        let mut state = shared.state();
        state.last_client += 1;
        let client = state.last_client;
        state.clients.insert(client, queue.clone());
        client
    };
    tokio::select! {
        () = write(writing, queued) => {}
        () = read(reading, &shared, client, &queue, &omitted) => {}
    }
    shared.state().clients.remove(&client);
}

async fn write(mut socket: OwnedWriteHalf, mut queued: mpsc::UnboundedReceiver<Vec<u8>>) {
    while let Some(bytes) = queued.recv().await {
        if socket.write_all(&bytes).await.is_err() {
            break;
        }
    }
}

async fn read(
    mut socket: OwnedReadHalf,
    shared: &Shared,
    client: u32,
    queue: &mpsc::UnboundedSender<Vec<u8>>,
    omitted: &[String],
) {
    while let Ok(request) = read_frame(&mut socket).await {
        let (id, context) = head(&request);
        if id == SOCKCLNT_CREATE {
            // This request has no client index: its context comes first.
            let _ = queue.send(shared.registration_reply(client, context, omitted));
        } else if id.to_be_bytes() == shared.reply_id::<MemclntKeepalive>() {
            shared.state().keepalives_answered += 1;
        } else if let Some((context, fields)) =
            request.get(6..).and_then(|rest| rest.split_at_checked(4))
        {
            let mut state = shared.state();
            if state.is_silent {
                continue;
            }
            state.model.client = client;
            state.requests.extend(shared.handlers.name(id));
            match shared.handlers.respond(&mut state.model, id, fields) {
                Ok(responses) => {
                    for (id, mut fields) in responses {
                        fields.truncate(fields.len().saturating_sub(state.missing_bytes));
                        // The client may have disconnected.
                        let _ = queue.send(frame(&[&id.to_be_bytes(), context], &fields));
                    }
                }
                // VPP ignores such a request, but a test should fail.
                Err(cause) => state.model.mistakes.push(cause),
            }
            shared.send_events(&mut state);
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn id<M: Message>(&self) -> [u8; 2] {
        self.handlers.known_id(M::DEFINITION.key).unwrap_or_default().to_be_bytes()
    }

    fn reply_id<C: Call>(&self) -> [u8; 2] {
        self.handlers.known_id(C::REPLY.key).unwrap_or_default().to_be_bytes()
    }

    /// Builds the registration reply: the client index and the message table.
    fn registration_reply(&self, client: u32, context: u32, omitted: &[String]) -> Vec<u8> {
        let name = |key: &str| key.rsplit_once('_').map(|(name, _)| name.to_owned());
        let messages = self.handlers.table();
        let messages: Vec<_> = messages
            .filter(|(key, _)| name(key).is_none_or(|name| !omitted.contains(&name)))
            .collect();
        let mut fields = bytes(&0_i32).unwrap_or_default();
        fields.extend(client.to_be_bytes());
        fields.extend((messages.len() as u16).to_be_bytes());
        for (key, id) in messages {
            fields.extend(id.to_be_bytes());
            fields.extend(key.as_bytes());
            fields.resize(fields.len() + 64 - key.len(), 0);
        }
        frame(&[&SOCKCLNT_CREATE_REPLY.to_be_bytes(), &[0; 4], &context.to_be_bytes()], &fields)
    }

    fn send_events(&self, state: &mut State) {
        for (client, key, fields) in std::mem::take(&mut state.model.events) {
            let id = self.handlers.known_id(key).unwrap_or_default().to_be_bytes();
            if let Some(queue) = state.clients.get(&client) {
                // The client may have disconnected.
                let _ = queue.send(frame(&[&id, &client.to_be_bytes()], &fields));
            }
        }
    }
}
