//! Reads VPP's counters from its shared-memory stats segment.
//!
//! VPP passes the segment as a file descriptor, and this module reads it as a file. That needs no
//! unsafe code, and corrupt contents cause an error instead of a crash.
//!
//! VPP may change the segment during a read. It increments an epoch in the header, so a read is
//! retried if the epoch has changed.

use std::collections::BTreeMap;
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SocketAddrUnix,
    SocketFlags, SocketType, connect, recvmsg, socket_with, sockopt,
};

/// Maximum number of read attempts while VPP changes the segment, with a pause after each.
const ATTEMPTS: u32 = 100;
const RETRY_DELAY: Duration = Duration::from_micros(100);

/// Timeout for receiving the segment's file descriptor.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The segment format version that this crate supports.
const VERSION: u64 = 2;

/// Version, base address, epoch, in-progress flag and directory address.
const HEADER_BYTES: usize = 40;

/// A type, a value or an address, and a name.
const ENTRY_BYTES: usize = 144;

/// The type of an entry that links to one column of another entry.
const LINK: u64 = 6;

/// Why a counter cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum StatsError {
    /// VPP is not listening on this socket.
    #[error(
        "cannot reach VPP's counters at {}: {cause}; is VPP running, and does its startup.conf \
         have `statseg {{ default }}`?",
        path.display()
    )]
    Unreachable {
        /// The stats socket.
        path: PathBuf,
        /// The operating system's error.
        cause: io::Error,
    },
    /// The segment has an unsupported format version.
    #[error("VPP's stats segment has version {0}, but this client supports only version 2")]
    Version(u64),
    /// VPP changed the segment during every attempt.
    #[error("VPP changed its counters during each of {ATTEMPTS} read attempts; try again")]
    Busy,
    /// The segment is inconsistent.
    #[error("VPP's counters are malformed: {0}")]
    Malformed(String),
}

/// A packet and byte counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counter {
    /// Number of packets.
    pub packets: u64,
    /// Number of bytes.
    pub bytes: u64,
}

/// The value of one stat. Counters are summed over all threads. Lists are indexed by a VPP index,
/// such as an interface's `sw_if_index`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stat {
    /// A single number.
    Scalar(u64),
    /// A number for each index.
    Simple(Vec<u64>),
    /// Packets and bytes for each index.
    Combined(Vec<Counter>),
    /// A name for each index.
    Names(Vec<String>),
}

/// A VPP's stats segment. A read takes microseconds and does not block VPP.
pub struct StatsSegment {
    memory: OwnedFd,
    /// The directory index of each name, as of `directory_epoch`.
    directory: BTreeMap<String, u64>,
    directory_epoch: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Header {
    /// The segment's address in VPP's address space, to which all pointers in it refer.
    base: u64,
    /// Incremented on every change.
    epoch: u64,
    in_progress: u64,
    directory: u64,
}

struct Entry {
    kind: u64,
    /// The scalar value, or the address of the counters.
    value: u64,
    name: String,
}

impl Entry {
    fn read(bytes: &[u8]) -> Self {
        let (numbers, name) = bytes.split_at_checked(16).unwrap_or_default();
        let mut numbers = words(numbers).into_iter();
        let (kind, value) = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
        // Four bytes of type, then four bytes of padding.
        Self { kind: kind & 0xffff_ffff, value, name: text(name) }
    }
}

impl StatsSegment {
    /// Obtains the segment from VPP's stats socket, by default `/run/vpp/stats.sock`.
    pub fn connect(path: impl AsRef<Path>) -> Result<Self, StatsError> {
        let path = path.as_ref();
        let memory = receive_memory(path)
            .map_err(|cause| StatsError::Unreachable { path: path.to_owned(), cause })?;
        let segment = Self { memory, directory: BTreeMap::new(), directory_epoch: None };
        match words(&segment.bytes(0, 8)?).first() {
            Some(&VERSION) => Ok(segment),
            other => Err(StatsError::Version(other.copied().unwrap_or(0))),
        }
    }

    /// Returns all names that start with `prefix`, such as `/if/`.
    pub fn names(&mut self, prefix: &str) -> Result<Vec<String>, StatsError> {
        self.refresh()?;
        let from_prefix = self.directory.range(prefix.to_owned()..);
        let names = from_prefix.map(|(name, _)| name);
        Ok(names.take_while(|name| name.starts_with(prefix)).cloned().collect())
    }

    /// Returns the value of `name`, or `None` if it does not exist. `/if/rx`, `/if/tx` and
    /// `/if/names` are per interface; `/net/route/to` is per route.
    pub fn read(&mut self, name: &str) -> Result<Option<Stat>, StatsError> {
        self.refresh()?;
        let Some(index) = self.directory.get(name).copied() else { return Ok(None) };
        self.read_consistent(|header| {
            let entry = self.entry(header, index)?;
            if entry.kind != LINK {
                return self.stat(header, &entry);
            }
            let (index, column) = (entry.value & 0xffff_ffff, entry.value >> 32);
            let stat = self.stat(header, &self.entry(header, index)?)?;
            Ok(stat.and_then(|stat| stat.column(column as usize)))
        })
    }

    fn stat(&self, header: &Header, entry: &Entry) -> Result<Option<Stat>, StatsError> {
        Ok(Some(match entry.kind {
            1 => Stat::Scalar(entry.value),
            2 => Stat::Simple(self.sums(header, entry.value, 8)?),
            3 => {
                let sums = self.sums(header, entry.value, 16)?;
                let pairs = sums.chunks_exact(2).filter_map(|pair| <[u64; 2]>::try_from(pair).ok());
                Stat::Combined(pairs.map(|[packets, bytes]| Counter { packets, bytes }).collect())
            }
            4 => {
                let names = words(&self.vector(header, entry.value, 8)?);
                let names = names.into_iter().map(|name| Ok(text(&self.vector(header, name, 1)?)));
                Stat::Names(names.collect::<Result<_, StatsError>>()?)
            }
            // A name that VPP no longer uses.
            5 => return Ok(None),
            other => return Err(StatsError::Malformed(format!("type {other} is unknown"))),
        }))
    }

    /// Sums the counters of all threads element-wise.
    fn sums(&self, header: &Header, threads: u64, item: usize) -> Result<Vec<u64>, StatsError> {
        let mut sums = Vec::new();
        for thread in words(&self.vector(header, threads, 8)?) {
            let counters = words(&self.vector(header, thread, item)?);
            sums.resize(sums.len().max(counters.len()), 0_u64);
            sums.iter_mut()
                .zip(counters)
                .for_each(|(sum, counter)| *sum = sum.wrapping_add(counter));
        }
        Ok(sums)
    }

    /// Rereads the directory if VPP has changed it.
    fn refresh(&mut self) -> Result<(), StatsError> {
        if self.directory_epoch == Some(self.header()?.epoch) {
            return Ok(());
        }
        let (epoch, directory) = self.read_consistent(|header| {
            let entries = self.vector(header, header.directory, ENTRY_BYTES)?;
            let names = entries.chunks_exact(ENTRY_BYTES).map(|entry| Entry::read(entry).name);
            let directory = names.zip(0..).filter(|(name, _)| !name.is_empty()).collect();
            Ok((header.epoch, directory))
        })?;
        (self.directory_epoch, self.directory) = (Some(epoch), directory);
        Ok(())
    }

    /// Retries a read until it completes without a concurrent change.
    fn read_consistent<T>(
        &self,
        read: impl Fn(&Header) -> Result<T, StatsError>,
    ) -> Result<T, StatsError> {
        for _ in 0..ATTEMPTS {
            let header = self.header()?;
            if header.in_progress == 0 {
                // An error is only real if the segment did not change during the read.
                let result = read(&header);
                if self.header()? == header {
                    return result;
                }
            }
            std::thread::sleep(RETRY_DELAY);
        }
        Err(StatsError::Busy)
    }

    fn header(&self) -> Result<Header, StatsError> {
        let bytes = self.bytes(0, HEADER_BYTES)?;
        match words(&bytes).as_slice() {
            &[_, base, epoch, in_progress, directory] => {
                Ok(Header { base, epoch, in_progress, directory })
            }
            _ => Err(StatsError::Malformed("the segment is too short".to_owned())),
        }
    }

    fn entry(&self, header: &Header, index: u64) -> Result<Entry, StatsError> {
        let directory = header.directory.wrapping_sub(header.base);
        let bytes = self.bytes(directory.wrapping_add(index * ENTRY_BYTES as u64), ENTRY_BYTES)?;
        Ok(Entry::read(&bytes))
    }

    /// Reads a VPP vector, whose length is stored 8 bytes before it. An empty vector may have a
    /// null address.
    fn vector(&self, header: &Header, address: u64, item: usize) -> Result<Vec<u8>, StatsError> {
        if address == 0 {
            return Ok(Vec::new());
        }
        let start = address.wrapping_sub(header.base);
        let length = self.bytes(start.wrapping_sub(8), 4)?;
        let length = length.iter().rev().fold(0, |length, byte| length << 8 | usize::from(*byte));
        self.bytes(start, length * item)
    }

    fn bytes(&self, start: u64, count: usize) -> Result<Vec<u8>, StatsError> {
        let malformed = |cause: String| StatsError::Malformed(cause);
        let size = rustix::fs::fstat(&self.memory).map_err(|error| malformed(error.to_string()))?;
        let end = start.checked_add(count as u64);
        if end.is_none_or(|end| end > size.st_size as u64) {
            return Err(malformed(format!(
                "{count} bytes at offset {start} are outside the segment"
            )));
        }
        let mut bytes = vec![0; count];
        let mut read = 0;
        while let Some(rest) = bytes.get_mut(read..).filter(|rest| !rest.is_empty()) {
            match rustix::io::pread(&self.memory, rest, start + read as u64) {
                Ok(0) => return Err(malformed("the segment has shrunk".to_owned())),
                Ok(more) => read += more,
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(malformed(error.to_string())),
            }
        }
        Ok(bytes)
    }
}

impl Stat {
    /// The value at one index.
    fn column(self, index: usize) -> Option<Self> {
        match self {
            Self::Scalar(_) => None,
            Self::Simple(sums) => sums.get(index).map(|sum| Self::Simple(vec![*sum])),
            Self::Combined(sums) => sums.get(index).map(|sum| Self::Combined(vec![*sum])),
            Self::Names(names) => names.get(index).map(|name| Self::Names(vec![name.clone()])),
        }
    }
}

/// VPP runs on this host, so its integers are in native byte order.
fn words(bytes: &[u8]) -> Vec<u64> {
    let chunks = bytes.chunks_exact(8).filter_map(|chunk| chunk.try_into().ok());
    chunks.map(u64::from_ne_bytes).collect()
}

fn text(bytes: &[u8]) -> String {
    let text = bytes.split(|byte| *byte == 0).next().unwrap_or_default();
    String::from_utf8_lossy(text).into_owned()
}

/// VPP immediately sends the segment's file descriptor in an empty message, and closes the socket.
fn receive_memory(path: &Path) -> io::Result<OwnedFd> {
    let socket =
        socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    sockopt::set_socket_timeout(&socket, sockopt::Timeout::Recv, Some(CONNECT_TIMEOUT))?;
    connect(&socket, &SocketAddrUnix::new(path)?)?;

    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut files = RecvAncillaryBuffer::new(&mut space);
    let mut text = [0];
    recvmsg(&socket, &mut [IoSliceMut::new(&mut text)], &mut files, RecvFlags::CMSG_CLOEXEC)?;
    let mut files = files.drain().filter_map(|message| match message {
        RecvAncillaryMessage::ScmRights(files) => Some(files),
        _ => None,
    });
    let file = files.next().and_then(|mut files| files.next());
    file.ok_or_else(|| io::Error::other("VPP sent no file descriptor"))
}
