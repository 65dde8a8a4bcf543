//! Tests a member against a hand-driven peer: which requests are rejected, and which close the
//! connection. The clock is simulated, so a stalled test host cannot trigger a protocol timeout.

use crate::clock::Clock;
use crate::counter::{Command, Counter, Refused};
use crate::disk::{Disk, FileDisk, Files, Freed, Job, Lane};
use crate::error::{MemberError, WriteError};
use crate::member::Member;
use crate::options::Options;
use crate::peer::codec::{
    self, Change, EXTENSION_LEVEL, FRAME_MAX, Hello, Message, PROTOCOL, Refusal, Request, Response,
    SnapshotManifest, put_entries,
};
use crate::peer::limits::{CHUNK_BYTES, CLUSTER, Capabilities};
use crate::peer::link::{CallError, Dial, Link};
use crate::transport::{NoTransport, Pipe};
use crate::types::{Cfg, Entry, LeaderId, LogId, Payload, Vote};
use bytes::Bytes;
use cvlan_base::id::Epoch;
use cvlan_base::machine::SystemFact;
use cvlan_testkit::{TEST_TIMEOUT, until_true};
use openraft::async_runtime::{MpscReceiver, MpscSender};
use openraft::base::BoxFuture;
use openraft::type_config::TypeConfigExt;
use openraft_rt_tokio::TokioRuntime as Rt;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::time::Instant;

const EPOCH: Epoch = Epoch([7; 16]);

/// Simulated time within which a frame is answered or a connection is closed. It is shorter than
/// the protocol's timeouts, which would close the connection for another reason.
const RESPONSE_LIMIT: Duration = Duration::from_millis(500);

/// Tokio's clock, also readable from disk threads.
struct TokioClock(Handle, Instant);

fn clock() -> Arc<TokioClock> {
    // A monotonic time of 0 means "never".
    Arc::new(TokioClock(Handle::current(), Instant::now() - Duration::from_secs(1)))
}

impl Clock for TokioClock {
    fn wall_ms(&self) -> u64 {
        1_700_000_000_000 + self.monotonic_us() / 1000
    }

    fn monotonic_us(&self) -> u64 {
        let _context = self.0.enter();
        self.1.elapsed().as_micros() as u64
    }
}

/// A real disk whose work takes no simulated time.
struct InstantDisk(Handle, Arc<FileDisk>);

impl InstantDisk {
    /// Stops the clock until the result is dropped: tokio does not advance it during a blocking task.
    fn stop_clock(&self) -> impl Send + use<> {
        let (guard, dropped) = std::sync::mpsc::channel::<()>();
        self.0.spawn_blocking(move || dropped.recv());
        guard
    }
}

impl Disk for InstantDisk {
    fn run(&self, lane: Lane, job: Job) {
        let stopped = self.stop_clock();
        let job = move |files: &dyn Files| {
            job(files);
            drop(stopped);
        };
        self.1.run(lane, Box::new(job));
    }

    fn close(&self, freed: Freed) {
        let stopped = self.stop_clock();
        self.1.close(Box::new(move || {
            freed();
            drop(stopped);
        }));
    }
}

fn pipes() -> (Pipe<Rt>, Pipe<Rt>) {
    let (to, from) = (Cfg::<Rt>::mpsc(8), Cfg::<Rt>::mpsc(8));
    (Pipe { tx: to.0, rx: from.1 }, Pipe { tx: from.0, rx: to.1 })
}

async fn member() -> (TempDir, Member<Counter, Rt>) {
    let dir = tempfile::tempdir().unwrap();
    let disk = InstantDisk(Handle::current(), FileDisk::open(dir.path()).unwrap());
    let options = Options { clock: clock(), ..Options::single(Arc::new(disk)) };
    let member = Member::open(options, NoTransport).await.unwrap();
    assert!(member.writable(TEST_TIMEOUT).await);
    member.bootstrap(EPOCH, Command::add(1)).await.unwrap();
    (dir, member)
}

fn hello() -> Hello {
    Hello { epoch: EPOCH.0, from: 9, to: 1, cluster: CLUSTER.into(), level: 1 }
}

/// Connects as member 9, which may vote.
fn connect(member: &Member<Counter, Rt>) -> Pipe<Rt> {
    connect_as(member, true)
}

fn connect_as(member: &Member<Counter, Rt>, votes: bool) -> Pipe<Rt> {
    accept(member, 9, votes)
}

fn accept(member: &Member<Counter, Rt>, from: u64, votes: bool) -> Pipe<Rt> {
    let (ours, theirs) = pipes();
    let member = member.clone();
    tokio::spawn(async move { member.accept(Some(from), votes, theirs).await });
    ours
}

async fn next(pipe: &mut Pipe<Rt>) -> Option<Message> {
    let frame = tokio::time::timeout(RESPONSE_LIMIT, pipe.rx.recv()).await.unwrap()?;
    Some(codec::read(&frame).unwrap().0)
}

async fn greeted(member: &Member<Counter, Rt>) -> Pipe<Rt> {
    send_hello(connect(member)).await
}

async fn send_hello(mut pipe: Pipe<Rt>) -> Pipe<Rt> {
    pipe.tx.send(codec::frame(&Message::Hello(hello()), &[EXTENSION_LEVEL])).await.unwrap();
    let theirs = Hello { from: 1, to: 9, ..hello() };
    assert_eq!(next(&mut pipe).await, Some(Message::Hello(theirs)));
    pipe
}

#[tokio::test(start_paused = true)]
async fn rejected_hello_receives_the_reason() {
    let (_dir, member) = member().await;
    let refused =
        |hello: Hello, refusal: Refusal| (codec::frame(&Message::Hello(hello), &[]), refusal);
    let mut newer = codec::frame(&Message::Hello(hello()), &[]).to_vec();
    newer[0] = PROTOCOL + 1;
    let cases = [
        refused(Hello { epoch: [8; 16], ..hello() }, Refusal::Epoch(EPOCH.0)),
        refused(Hello { to: 2, ..hello() }, Refusal::To(1)),
        refused(Hello { from: 8, ..hello() }, Refusal::From),
        refused(Hello { cluster: "etcd".into(), ..hello() }, Refusal::Cluster),
        (newer.into(), Refusal::Protocol { asked: PROTOCOL + 1, known: PROTOCOL }),
    ];
    for (frame, refusal) in cases {
        let mut pipe = connect(&member);
        pipe.tx.send(frame).await.unwrap();
        assert_eq!(next(&mut pipe).await, Some(Message::Refused(refusal.clone())));
        assert_eq!(next(&mut pipe).await, None, "{refusal}");
    }
    // A member without a log does not belong to a cluster yet.
    let mut pipe = connect(&member);
    pipe.tx
        .send(codec::frame(&Message::Hello(Hello { epoch: [0; 16], ..hello() }), &[]))
        .await
        .unwrap();
    assert!(matches!(next(&mut pipe).await, Some(Message::Hello(_))));
}

#[tokio::test(start_paused = true)]
async fn invalid_frame_only_closes_the_connection() {
    let (_dir, member) = member().await;
    let request = |request: Request, body: &[u8]| codec::frame(&Message::Request(1, request), body);
    let ping = request(Request::Ping { wall_ms: 300 }, &[]);
    let entry = |index| Entry {
        log_id: LogId { leader_id: LeaderId { term: 1, node_id: 9 }, index },
        payload: Payload::Blank,
    };
    let vote = (&Vote { leader_id: LeaderId { term: 1, node_id: 9 }, committed: true }).into();
    let theirs = (&Vote { leader_id: LeaderId { term: 1, node_id: 8 }, committed: true }).into();
    let append = |body: &[u8]| request(Request::Append { vote, prev: None, commit: None }, body);
    let mut long = vec![PROTOCOL];
    long.resize(FRAME_MAX + 1, 0);
    let mut frames = vec![
        Bytes::new(),
        Bytes::from_static(&[PROTOCOL]),
        Bytes::from_static(&[PROTOCOL, 0xff, 0xff]),
        Bytes::from_static(b"GET / HTTP/1.1"),
        // A length too large to allocate.
        Bytes::from_static(&[
            PROTOCOL, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 9, 1, 253, 255, 255, 255,
            255, 255, 255, 255, 127,
        ]),
        long.into(),
        codec::frame(&Message::Hello(hello()), &[]),
        codec::frame(&Message::Response(1, Response::Appended), &[]),
        request(Request::ReadIndex, b"x"),
        append(&put_entries(&[entry(0), entry(2)])),
        // On behalf of another member.
        request(Request::Append { vote: theirs, prev: None, commit: None }, &[]),
        request(
            Request::AppendParts { vote: theirs, prev: None, commit: None, of: 0, length: 0 },
            &[],
        ),
        request(Request::AppendParts { vote, prev: None, commit: None, of: 0, length: 0 }, b"x"),
        request(Request::Vote { pre: false, vote: theirs, last: None, transfer: true }, &[]),
        request(Request::Transfer { from: theirs, to: 1, last: None }, &[]),
        request(Request::Install { vote: theirs, digest: [0; 32] }, &[]),
        append(&[9, 0, 0, 0, 1]),
        append(&[1, 0, 0, 0, 9]),
        request(Request::Chunk { digest: [0; 32], offset: 0 }, &vec![0; CHUNK_BYTES + 1]),
        request(Request::Write { epoch: EPOCH.0, first: None }, &[0xfe]),
    ];
    frames.extend((0..ping.len()).map(|end| ping.slice(..end)));
    for frame in frames {
        let mut pipe = greeted(&member).await;
        let what = hex::encode(&frame[..frame.len().min(64)]);
        pipe.tx.send(frame).await.unwrap();
        assert_eq!(next(&mut pipe).await, None, "{what}");
    }
    // Before the hello.
    let mut pipe = connect(&member);
    pipe.tx.send(ping.clone()).await.unwrap();
    assert_eq!(next(&mut pipe).await, None);
    let mut pipe = greeted(&member).await;
    pipe.tx.send(ping).await.unwrap();
    let response = next(&mut pipe).await;
    assert!(
        matches!(
            response,
            Some(Message::Response(1, Response::Pong { known: false, leads: true, .. }))
        ),
        "{response:?}"
    );
    member.write(Command::add(1)).await.unwrap();
    member.shutdown().await;
    assert_eq!(next(&mut pipe).await, None, "a member that stops hangs up");
}

#[tokio::test(start_paused = true)]
async fn non_voter_cannot_send_raft_requests() {
    let (_dir, member) = member().await;
    let vote = (&Vote { leader_id: LeaderId { term: 99, node_id: 9 }, committed: true }).into();
    let log_id = LogId { leader_id: LeaderId { term: 99, node_id: 9 }, index: 50 };
    let members = (&openraft::Membership::new_with_defaults(vec![[9u64].into()], [])).into();
    let parcel = SnapshotManifest {
        last: None,
        members_at: None,
        members,
        saved: 1,
        length: 1,
        digest: [0; 32],
    };
    let before = member.status();
    for request in [
        Request::Append { vote, prev: None, commit: None },
        Request::Part { of: 1, offset: 0 },
        Request::AppendParts { vote, prev: None, commit: None, of: 1, length: 0 },
        Request::Vote { pre: true, vote, last: Some((&log_id).into()), transfer: false },
        Request::Vote { pre: false, vote, last: Some((&log_id).into()), transfer: true },
        Request::Transfer { from: vote, to: 1, last: None },
        Request::Snapshot(Box::new(parcel)),
        Request::Chunk { digest: [0; 32], offset: 0 },
        Request::Install { vote, digest: [0; 32] },
    ] {
        let mut pipe = send_hello(connect_as(&member, false)).await;
        pipe.tx.send(codec::frame(&Message::Request(1, request.clone()), &[])).await.unwrap();
        assert_eq!(next(&mut pipe).await, None, "{request:?}");
    }
    let after = member.status();
    assert_eq!(
        (after.term, after.leader, after.last_index),
        (before.term, Some(1), before.last_index)
    );
    let mut pipe = send_hello(connect_as(&member, false)).await;
    assert!(matches!(
        send_request(&mut pipe, Request::Ping { wall_ms: 1 }, &[]).await.0,
        Response::Pong { .. }
    ));
    // The same request is accepted from a voter.
    let mut pipe = greeted(&member).await;
    send_request(&mut pipe, Request::Append { vote, prev: None, commit: None }, &[]).await;
    // Raft responds before it updates its metrics.
    until_true("it reports the new term", || member.status().term == 99).await;
    member.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn multipart_entries_are_accepted_once_complete() {
    let (_dir, member) = member().await;
    let mut pipe = greeted(&member).await;
    let leader_id = LeaderId { term: 99, node_id: 9 };
    let vote = (&Vote { leader_id, committed: true }).into();
    let prev = Some((&LogId { leader_id, index: 50 }).into());
    let entries =
        put_entries(&[Entry { log_id: LogId { leader_id, index: 51 }, payload: Payload::Blank }]);
    let (first, rest) = entries.split_at(5);
    let all = |of, length| Request::AppendParts { vote, prev, commit: None, of, length };
    let length = entries.len() as u64;
    assert_eq!(
        send_request(&mut pipe, Request::Part { of: 1, offset: 0 }, first).await.0,
        Response::Have { offset: 5 }
    );
    for early in [all(1, length), all(1, 6), all(2, 5), Request::Part { of: 1, offset: 6 }] {
        let body: &[u8] = if let Request::Part { .. } = early { rest } else { &[] };
        assert!(matches!(send_request(&mut pipe, early, body).await.0, Response::Unable(_)));
    }
    assert_eq!(
        send_request(&mut pipe, Request::Part { of: 1, offset: 5 }, rest).await.0,
        Response::Have { offset: length }
    );
    // The entries are decoded, but their predecessor is not in the log.
    assert_eq!(send_request(&mut pipe, all(1, length), &[]).await.0, Response::Conflict);
    assert!(
        matches!(send_request(&mut pipe, all(1, length), &[]).await.0, Response::Unable(_)),
        "they were taken"
    );
    // An older version does not announce multipart support, so it neither sends nor receives parts.
    let mut before = connect(&member);
    before.tx.send(codec::frame(&Message::Hello(hello()), &[])).await.unwrap();
    assert!(matches!(next(&mut before).await, Some(Message::Hello(_))));
    let part = Message::Request(1, Request::Part { of: 1, offset: 0 });
    before.tx.send(codec::frame(&part, first)).await.unwrap();
    assert_eq!(next(&mut before).await, None);
    member.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn multipart_response_is_reassembled_up_to_max_frame_size() {
    let (ours, theirs) = pipes();
    let (link, _) = link(vec![ours]);
    let call = |link: Arc<Link<Rt>>| {
        tokio::spawn(async move { link.call(Request::ReadIndex, &[], TEST_TIMEOUT).await })
    };
    let first = call(link.clone());
    let mut theirs = accept_hello(theirs).await;
    assert!(matches!(next(&mut theirs).await, Some(Message::Request(1, _))));
    let second = call(link.clone());
    assert!(matches!(next(&mut theirs).await, Some(Message::Request(2, _))));
    let read = |id| Message::Response(id, Response::Read { index: id });
    for (message, body) in [
        (Message::Part(1), &b"a"[..]),
        (Message::Part(2), b"b"),
        (Message::Part(1), b"c"),
        (read(2), b""),
        (read(1), b"d"),
    ] {
        theirs.tx.send(codec::frame(&message, body)).await.unwrap();
    }
    let (first, second) = (first.await.unwrap().unwrap(), second.await.unwrap().unwrap());
    assert_eq!(first, (Response::Read { index: 1 }, Bytes::from_static(b"acd")));
    assert_eq!(second, (Response::Read { index: 2 }, Bytes::from_static(b"b")));

    let third = call(link.clone());
    assert!(matches!(next(&mut theirs).await, Some(Message::Request(3, _))));
    let part = codec::frame(&Message::Part(3), &vec![0; FRAME_MAX - 64]);
    for _ in 0..2 {
        theirs.tx.send(part.clone()).await.unwrap();
    }
    assert_eq!(third.await.unwrap(), Err(CallError::Lost));
}

#[tokio::test(start_paused = true)]
async fn large_responses_are_not_interleaved() {
    let (_dir, member) = member().await;
    let note = Bytes::from(vec![7; 3 << 20]);
    member.write(Command::Add { by: 1, times: 1, note, once: None }).await.unwrap();
    let mut pipe = greeted(&member).await;
    for id in 1..=3 {
        let frame =
            codec::frame(&Message::Request(id, Request::Past { from: 0, end: u64::MAX }), &[]);
        pipe.tx.send(frame).await.unwrap();
    }
    // All three wait for channel capacity.
    tokio::time::sleep(Duration::from_millis(300)).await;
    let mut ids: Vec<u64> = Vec::new();
    let mut whole = 0;
    while whole < 3 {
        let id = match next(&mut pipe).await {
            Some(Message::Part(id)) => id,
            Some(Message::Response(id, _)) => {
                whole += 1;
                id
            }
            other => panic!("{other:?}"),
        };
        ids.push(id);
    }
    assert!(ids.len() > 3 * 40, "each in parts of 64 KiB");
    ids.dedup();
    assert_eq!(ids.len(), 3, "the parts of one are not between those of another");
    member.shutdown().await;
}

/// Requests with large responses are not accepted indefinitely if the peer does not read the
/// responses.
#[tokio::test(start_paused = true)]
async fn unread_history_responses_apply_backpressure() {
    let (_dir, member) = member().await;
    let mut pipe = greeted(&member).await;
    let mut sent = 0;
    loop {
        let frame =
            codec::frame(&Message::Request(sent, Request::Past { from: 0, end: u64::MAX }), &[]);
        match tokio::time::timeout(Duration::from_secs(1), pipe.tx.send(frame)).await {
            Ok(taken) => taken.unwrap(),
            Err(_) => break,
        }
        sent += 1;
        assert!(sent < 100, "it takes all of them");
    }
    for _ in 0..sent {
        assert!(matches!(next(&mut pipe).await, Some(Message::Response(..))));
    }
}

async fn send_request(pipe: &mut Pipe<Rt>, request: Request, body: &[u8]) -> (Response, Bytes) {
    pipe.tx.send(codec::frame(&Message::Request(1, request), body)).await.unwrap();
    let frame = tokio::time::timeout(RESPONSE_LIMIT, pipe.rx.recv()).await.unwrap().unwrap();
    let (Message::Response(1, response), body) = codec::read(&frame).unwrap() else {
        panic!("no response")
    };
    (response, body)
}

async fn sent(pipe: &mut Pipe<Rt>, command: Command) -> Result<(), WriteError<Refused>> {
    let mut body = Vec::new();
    codec::put(&command, &mut body);
    match send_request(pipe, Request::Write { epoch: EPOCH.0, first: None }, &body).await {
        (Response::Written { .. }, _) => Ok(()),
        (Response::Refused, body) => Err(codec::get(&body).unwrap()),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn unauthorized_request_is_rejected_without_effect() {
    let (_dir, member) = member().await;
    let mut pipe = greeted(&member).await;
    let not = |what: &str| Err(WriteError::NotAllowed { member: 9, command: what.into() });
    let numbered = |session| Command::add_once(1, session, 1);
    assert_eq!(
        sent(&mut pipe, Command::add(1)).await,
        not("a command sent outside its membership")
    );
    member.learner_add(9, "nine:1".into()).await.unwrap();
    assert_eq!(sent(&mut pipe, Command::add(1)).await, Ok(()));
    let before = (member.head().seq, member.head().members.clone());
    assert_eq!(sent(&mut pipe, Command::Refuse).await, not("refuse"));
    for fact in [
        SystemFact::CheckpointOpened,
        SystemFact::Checkpointed { seq: before.0, root: [0; 32], digest: [0; 32] },
        SystemFact::EpochBegun { previous: EPOCH, member: 9 },
    ] {
        assert_eq!(sent(&mut pipe, Command::System(fact)).await, not("system"));
    }
    assert_eq!(sent(&mut pipe, numbered(1)).await, not("a command in another member's session"));
    let learner = Change::Learner { id: 10, address: "ten:1".into() };
    for change in [
        Change::Promote { id: 9 },
        Change::Remove { id: 1 },
        Change::Transfer { to: Some(9) },
        learner,
    ] {
        let (response, _) = send_request(&mut pipe, Request::Change(change), &[]).await;
        assert_eq!(response, Response::Failed(MemberError::NotAllowed(9)));
    }
    let (response, body) = send_request(&mut pipe, Request::Checkpoint, &[]).await;
    assert_eq!(
        (response, codec::get(&body).unwrap()),
        (Response::Refused, not("a checkpoint").unwrap_err())
    );
    assert_eq!((member.head().seq, member.head().members.clone()), before);
    assert_eq!(member.status().not_allowed, 11);
    assert_eq!(sent(&mut pipe, numbered(9 << 32 | 9)).await, Ok(()), "under its own");
    member.shutdown().await;
}

/// Sends a request, and returns its response.
async fn call(pipe: &mut Pipe<Rt>, id: u64, request: Request, body: &[u8]) -> Response {
    pipe.tx.send(codec::frame(&Message::Request(id, request), body)).await.unwrap();
    match next(pipe).await {
        Some(Message::Response(answered, response)) if answered == id => response,
        other => panic!("{other:?}"),
    }
}

/// Opens a member that waits for a leader.
async fn follower(dir: &TempDir) -> Member<Counter, Rt> {
    let disk = Arc::new(InstantDisk(Handle::current(), FileDisk::open(dir.path()).unwrap()));
    let options = Options { clock: clock(), initialize: false, ..Options::single(disk) };
    Member::open(options, NoTransport).await.unwrap()
}

/// Sends one blank entry, as member 9 and the leader of `term`.
async fn append_blank(member: &Member<Counter, Rt>, term: u64, prev: Option<LogId>) -> Response {
    let vote = Vote::new_committed(term, 9);
    let log_id = LogId { leader_id: vote.leader_id, index: prev.map_or(0, |id| id.index + 1) };
    let body = put_entries(&[Entry { log_id, payload: Payload::Blank }]);
    let prev = prev.as_ref().map(Into::into);
    let request = Request::Append { vote: (&vote).into(), prev, commit: None };
    call(&mut introduced(member).await, 1, request, &body).await
}

/// Connects to a member of any epoch.
async fn introduced(member: &Member<Counter, Rt>) -> Pipe<Rt> {
    let mut pipe = connect(member);
    pipe.tx.send(codec::frame(&Message::Hello(hello()), &[EXTENSION_LEVEL])).await.unwrap();
    assert!(matches!(next(&mut pipe).await, Some(Message::Hello(_))));
    pipe
}

#[tokio::test(start_paused = true)]
async fn only_a_transfer_by_the_current_leader_overrides_its_lease() {
    for (term, transfer, is_granted) in [(4, true, true), (4, false, false), (5, true, false)] {
        let dir = tempfile::tempdir().unwrap();
        let member = follower(&dir).await;
        let mut leader = accept(&member, 8, true);
        let hello = Message::Hello(Hello { from: 8, ..hello() });
        leader.tx.send(codec::frame(&hello, &[EXTENSION_LEVEL])).await.unwrap();
        next(&mut leader).await;
        let vote = (&Vote::new_committed(3, 8)).into();
        let heartbeat = Request::Append { vote, prev: None, commit: None };
        assert_eq!(call(&mut leader, 1, heartbeat, &[]).await, Response::Appended);
        until_true("it follows", || member.status().term == 3).await;

        let vote = (&Vote::new(term, 9)).into();
        let request = Request::Vote { pre: false, vote, last: None, transfer };
        let response = call(&mut introduced(&member).await, 1, request, &[]).await;
        let granted = matches!(response, Response::Vote { granted: true, .. });
        assert_eq!(granted, is_granted, "term {term}, transfer {transfer}");
        member.shutdown().await;
    }
}

/// A leader of 0.7 is lost between the two steps of a change of voters.
#[tokio::test(start_paused = true)]
async fn the_next_leader_leaves_a_joint_configuration() {
    let dir = tempfile::tempdir().unwrap();
    let member = follower(&dir).await;
    let vote = Vote::new_committed(3, 9);
    let joint = openraft::Membership::new_with_defaults(vec![[1].into(), [1].into()], [9]);
    let log_id = LogId { leader_id: vote.leader_id, index: 0 };
    let body = put_entries(&[Entry { log_id, payload: Payload::Membership(joint) }]);
    let request = Request::Append { vote: (&vote).into(), prev: None, commit: None };
    assert_eq!(call(&mut introduced(&member).await, 1, request, &body).await, Response::Appended);

    for sets in [2, 1] {
        until_true("it applies the voters", || member.head().members.voters.len() == sets).await;
    }
    member.shutdown().await;
}

/// The member crashes after it has stored a snapshot, and before it has purged its log.
#[tokio::test(start_paused = true)]
async fn a_snapshot_replaces_a_shorter_log_of_a_later_term() {
    let (source_dir, source) = member().await;
    source.snapshot().await.unwrap();
    let snapshot = log_id(source.status().term, source.status().applied_index);
    source.shutdown().await;

    let dir = tempfile::tempdir().unwrap();
    let member = follower(&dir).await;
    assert_eq!(append_blank(&member, 5, None).await, Response::Appended);
    member.shutdown().await;
    let snapshots = dir.path().join("snapshots");
    std::fs::create_dir_all(&snapshots).unwrap();
    for file in std::fs::read_dir(source_dir.path().join("snapshots")).unwrap().flatten() {
        std::fs::copy(file.path(), snapshots.join(file.file_name())).unwrap();
    }

    let member = follower(&dir).await;
    assert_eq!(member.status().purged_index, snapshot.index);
    assert_eq!(append_blank(&member, 50, Some(snapshot)).await, Response::Appended);
    assert_eq!(member.status().fatal, None);
    member.shutdown().await;
}

/// Hands out one end of a connection. The test holds the other end.
struct StubDialer(Mutex<Vec<Pipe<Rt>>>);

impl Dial<Rt> for StubDialer {
    fn dial<'a>(&'a self, _to: u64, _address: &'a str) -> BoxFuture<'a, io::Result<Pipe<Rt>>> {
        let pipe = self.0.lock().unwrap().pop().ok_or(io::ErrorKind::ConnectionRefused);
        Box::pin(async move { Ok(pipe?) })
    }
}

/// Answers the dialer's hello.
async fn accept_hello(mut theirs: Pipe<Rt>) -> Pipe<Rt> {
    assert!(matches!(next(&mut theirs).await, Some(Message::Hello(_))));
    let welcome = Hello { from: 1, to: 9, ..hello() };
    theirs.tx.send(codec::frame(&Message::Hello(welcome), &[EXTENSION_LEVEL])).await.unwrap();
    theirs
}

fn link(pipes: Vec<Pipe<Rt>>) -> (Arc<Link<Rt>>, Arc<StubDialer>) {
    let hand = Arc::new(StubDialer(Mutex::new(pipes)));
    let link = Link::<Rt>::new(
        (9, 1, Capabilities { level: 1, extensions: EXTENSION_LEVEL }),
        hand.clone(),
        clock(),
        Arc::new(|| EPOCH),
    );
    link.set_address("there");
    (link, hand)
}

#[tokio::test(start_paused = true)]
async fn renewed_connection_delivers_in_flight_responses() {
    let ((first, theirs), (second, others)) = (pipes(), pipes());
    let (link, _) = link(vec![second, first]);
    let call = |link: Arc<Link<Rt>>| {
        tokio::spawn(async move { link.call(Request::ReadIndex, &[], TEST_TIMEOUT).await })
    };
    let before = call(link.clone());
    let mut theirs = accept_hello(theirs).await;
    assert_eq!(next(&mut theirs).await, Some(Message::Request(1, Request::ReadIndex)));
    link.renew();
    let after = call(link.clone());
    let mut others = accept_hello(others).await;
    assert_eq!(next(&mut others).await, Some(Message::Request(1, Request::ReadIndex)));
    for (pipe, call) in [(&theirs, before), (&others, after)] {
        pipe.tx.send(codec::frame(&Message::Response(1, Response::Appended), &[])).await.unwrap();
        assert_eq!(call.await.unwrap().map(|(response, _)| response), Ok(Response::Appended));
    }
    assert_eq!(next(&mut theirs).await, None, "and is closed then");
}

#[tokio::test(start_paused = true)]
async fn peer_that_accepts_and_closes_is_redialled_with_backoff() {
    let mut ends: Vec<_> = (0..1000).map(|_| pipes()).collect();
    let theirs: Vec<_> =
        ends.iter_mut().map(|(_, theirs)| std::mem::replace(theirs, pipes().0)).collect();
    let (link, hand) = link(ends.into_iter().map(|(ours, _)| ours).collect());
    let closes = tokio::spawn(async move {
        for pipe in theirs.into_iter().rev() {
            drop(accept_hello(pipe).await);
        }
    });
    for _ in 0..400 {
        assert!(link.call(Request::ReadIndex, &[], TEST_TIMEOUT).await.is_err());
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let dialled = 1000 - hand.0.lock().unwrap().len();
    assert!((1..=5).contains(&dialled), "at 0, 50, 150 and 350 ms, and not {dialled} times");
    closes.abort();
}

#[tokio::test(start_paused = true)]
async fn pending_calls_fail_on_lost_connection_or_invalid_frame() {
    let response = |id| codec::frame(&Message::Response(id, Response::Appended), &[]);
    let cases: [(&str, Vec<Bytes>, Result<Response, CallError>); 4] = [
        ("its response", vec![response(1)], Ok(Response::Appended)),
        ("a loss", vec![], Err(CallError::Lost)),
        ("nonsense", vec![Bytes::from_static(b"nonsense")], Err(CallError::Lost)),
        ("a response without a request", vec![response(7)], Err(CallError::Lost)),
    ];
    for (what, frames, expected) in cases {
        let (ours, theirs) = pipes();
        let (link, _) = link(vec![ours]);
        let call = {
            let link = link.clone();
            tokio::spawn(async move { link.call(Request::ReadIndex, &[], TEST_TIMEOUT).await })
        };
        let mut theirs = accept_hello(theirs).await;
        assert_eq!(next(&mut theirs).await, Some(Message::Request(1, Request::ReadIndex)));
        for frame in frames {
            theirs.tx.send(frame).await.unwrap();
        }
        if expected == Err(CallError::Lost) {
            drop(theirs);
        }
        assert_eq!(call.await.unwrap().map(|(response, _)| response), expected, "{what}");
    }
}

fn log_id(term: u64, index: u64) -> LogId {
    LogId { leader_id: LeaderId { term, node_id: 1 }, index }
}

#[test]
fn entries_must_be_contiguous_and_not_from_a_later_leader() {
    let check = |committed: bool, prev: Option<LogId>, ids: &[LogId]| {
        let vote = Vote { leader_id: LeaderId { term: 3, node_id: 1 }, committed };
        let entry = |id: &LogId| Entry { log_id: *id, payload: Payload::Blank };
        super::check_contiguous(&vote, prev, &ids.iter().map(entry).collect::<Vec<_>>()).is_ok()
    };
    assert!(check(true, None, &[]));
    assert!(check(true, None, &[log_id(1, 0), log_id(3, 1)]));
    assert!(check(true, Some(log_id(2, 4)), &[log_id(2, 5), log_id(3, 6)]));
    assert!(!check(true, Some(log_id(2, 4)), &[log_id(2, 6)]), "a hole");
    assert!(!check(true, Some(log_id(2, 4)), &[log_id(2, 5), log_id(2, 5)]), "twice");
    assert!(!check(true, Some(log_id(2, 4)), &[log_id(1, 5)]), "from an earlier leader");
    assert!(!check(true, Some(log_id(2, 4)), &[log_id(4, 5)]), "from a later leader");
    assert!(!check(false, None, &[]), "from a member that is not the leader");
}
