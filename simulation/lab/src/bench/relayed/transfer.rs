//! TCP connections with CUBIC that send from one machine to the other until they are dropped.

use super::pair::Pair;
use crate::bench::process::START_TIMEOUT;
use anyhow::{Context, ensure};
use rustix::net::sockopt::{set_socket_linger, set_tcp_congestion};
use rustix::net::{AddressFamily, SocketFlags, SocketType, connect, socket_with};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{JoinHandle, spawn};
use std::time::{Duration, Instant};

const BUFFER_BYTES: usize = 128 << 10;

pub(super) struct Transfer {
    progress: Arc<Mutex<Progress>>,
    sockets: Vec<Arc<TcpStream>>,
    threads: Vec<JoinHandle<()>>,
}

/// What all connections have delivered during a measurement.
pub(super) struct Received {
    pub bytes: u64,
    pub longest_pause: Duration,
    elapsed: Duration,
}

struct Progress {
    bytes: u64,
    last_read: Instant,
    longest_pause: Duration,
}

impl Received {
    pub fn mbit(&self) -> f64 {
        self.bytes as f64 * 8e-6 / self.elapsed.as_secs_f64()
    }
}

impl Progress {
    fn new() -> Self {
        Self { bytes: 0, last_read: Instant::now(), longest_pause: Duration::ZERO }
    }

    fn record(&mut self, bytes: usize) {
        let now = Instant::now();
        self.bytes += bytes as u64;
        self.longest_pause = self.longest_pause.max(now - self.last_read);
        self.last_read = now;
    }
}

fn lock(progress: &Mutex<Progress>) -> MutexGuard<'_, Progress> {
    progress.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Transfer {
    pub fn start(pair: &Pair, streams: usize) -> anyhow::Result<Self> {
        let listener = pair.receiver.lan.run_inside(|| Ok(TcpListener::bind((&*pair.to, 0))?))?;
        let address = listener.local_addr()?;
        let progress = Arc::new(Mutex::new(Progress::new()));
        let mut transfer = Self { progress, sockets: Vec::new(), threads: Vec::new() };
        for _ in 0..streams {
            let client = pair.sender.lan.run_inside(|| connect_with_cubic(address))?;
            transfer.add_stream(Arc::new(client), Arc::new(listener.accept()?.0));
        }
        Ok(transfer)
    }

    fn add_stream(&mut self, client: Arc<TcpStream>, server: Arc<TcpStream>) {
        self.sockets.extend([client.clone(), server.clone()]);
        self.threads.push(spawn(move || {
            let buffer = vec![0; BUFFER_BYTES];
            while (&*client).write_all(&buffer).is_ok() {}
        }));
        let progress = self.progress.clone();
        self.threads.push(spawn(move || {
            let mut buffer = vec![0; BUFFER_BYTES];
            while let Ok(length @ 1..) = (&*server).read(&mut buffer) {
                lock(&progress).record(length);
            }
        }));
    }

    /// Returns what arrives while `meanwhile` runs.
    pub fn measure(
        &self,
        meanwhile: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<Received> {
        let started = Instant::now();
        *lock(&self.progress) = Progress::new();
        meanwhile()?;
        let mut progress = lock(&self.progress);
        // A pause that has not ended counts too.
        progress.record(0);
        let Progress { bytes, longest_pause, .. } = *progress;
        ensure!(bytes > 0, "the transfer has stalled for the whole measurement");
        Ok(Received { bytes, longest_pause, elapsed: started.elapsed() })
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        // This wakes the threads. It fails if the other end has reset the connection already.
        self.sockets.iter().for_each(|socket| drop(socket.shutdown(Shutdown::Both)));
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

/// The algorithm is set before the handshake, so that the host's default leaves no pacing behind.
fn connect_with_cubic(to: SocketAddr) -> anyhow::Result<TcpStream> {
    let socket = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    let socket = TcpStream::from(socket);
    set_tcp_congestion(&socket, "cubic").context("selecting CUBIC")?;
    // Unsent data must not continue into the next measurement.
    set_socket_linger(&socket, Some(Duration::ZERO))?;
    socket.set_write_timeout(Some(START_TIMEOUT))?;
    connect(&socket, &to)?;
    Ok(socket)
}
