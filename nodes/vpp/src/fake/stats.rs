//! A fake stats segment: a memory file of length-prefixed vectors, in VPP's layout.

use std::fs::File;
use std::io::{self, IoSlice, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::net::{
    AddressFamily, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketAddrUnix,
    SocketFlags, SocketType, accept, bind, listen, sendmsg, socket_with,
};

use crate::stats::Stat;

/// The address of the segment in the fake's address space.
const BASE: u64 = 0x1_3000_0000;

/// A stats socket with fixed counters. Each call of [`FakeStats::serve`] serves one client.
pub struct FakeStats {
    path: PathBuf,
    socket: OwnedFd,
    memory: File,
}

impl FakeStats {
    /// Listens at `path` and writes the counters to the segment. Simple and combined counters are
    /// spread over two threads, as in VPP.
    pub fn start(path: impl Into<PathBuf>, stats: &[(&str, Stat)]) -> io::Result<Self> {
        let path = path.into();
        let socket =
            socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        bind(&socket, &SocketAddrUnix::new(&path)?)?;
        listen(&socket, 8)?;
        let memory = rustix::fs::memfd_create("stats", rustix::fs::MemfdFlags::CLOEXEC)?;
        let mut memory = File::from(memory);
        memory.write_all(&Memory::with(stats).bytes)?;
        Ok(Self { path, socket, memory })
    }

    /// The stats socket.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Accepts a client and passes it the segment's file descriptor.
    pub fn serve(&self) -> io::Result<()> {
        let client = accept(&self.socket)?;
        let files = [self.memory.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut message = SendAncillaryBuffer::new(&mut space);
        message.push(SendAncillaryMessage::ScmRights(&files));
        sendmsg(&client, &[IoSlice::new(&[])], &mut message, SendFlags::empty())?;
        Ok(())
    }

    /// Overwrites a number in the segment, to test how readers handle corruption.
    pub fn write(&self, offset: u64, number: u64) -> io::Result<()> {
        self.memory.write_all_at(&number.to_ne_bytes(), offset)
    }
}

struct Memory {
    bytes: Vec<u8>,
}

impl Memory {
    fn with(stats: &[(&str, Stat)]) -> Self {
        let mut memory = Self { bytes: vec![0; 40] };
        let mut directory = Vec::new();
        for (name, stat) in stats {
            let (kind, value) = memory.stat(stat);
            directory.extend(kind.to_ne_bytes());
            directory.extend(value.to_ne_bytes());
            directory.extend(name.as_bytes());
            directory.resize(directory.len() + 128 - name.len(), 0);
        }
        let directory = memory.list(stats.len(), &directory);
        let header = [2, BASE, 1, 0, directory].map(u64::to_ne_bytes).concat();
        memory.bytes.splice(..40, header);
        // VPP's segment is larger than its contents.
        memory.bytes.resize(memory.bytes.len() + 4096, 0);
        memory
    }

    fn stat(&mut self, stat: &Stat) -> (u64, u64) {
        match stat {
            Stat::Scalar(value) => (1, *value),
            Stat::Simple(counters) => {
                let first = self.numbers(counters.len(), counters);
                let second = self.numbers(counters.len(), &vec![0; counters.len()]);
                (2, self.numbers(2, &[first, second]))
            }
            Stat::Combined(counters) => {
                let halves = |rest: fn(u64) -> u64| {
                    let pairs = counters.iter().flat_map(|each| [each.packets, each.bytes]);
                    pairs.map(rest).collect::<Vec<_>>()
                };
                let first = self.numbers(counters.len(), &halves(|number| number / 2));
                let second = self.numbers(counters.len(), &halves(|number| number - number / 2));
                (3, self.numbers(2, &[first, second]))
            }
            Stat::Names(names) => {
                let list =
                    |name: &String| self.list(name.len() + 1, &[name.as_bytes(), &[0]].concat());
                let names: Vec<u64> = names.iter().map(list).collect();
                (4, self.numbers(names.len(), &names))
            }
        }
    }

    fn numbers(&mut self, length: usize, numbers: &[u64]) -> u64 {
        let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_ne_bytes()).collect();
        self.list(length, &bytes)
    }

    /// Appends a vector and returns its address.
    fn list(&mut self, length: usize, items: &[u8]) -> u64 {
        let start = self.bytes.len().next_multiple_of(8);
        self.bytes.resize(start, 0);
        self.bytes.extend((length as u64).to_ne_bytes());
        self.bytes.extend(items);
        BASE + start as u64 + 8
    }
}
