//! Makes the kernel give each peer's datagrams to the socket of its worker.

use crate::Workers;
use crate::noise::TRANSPORT;
use nix::libc::{
    BPF_A, BPF_ABS, BPF_ALU, BPF_B, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_MOD, BPF_RET, BPF_W,
    sock_filter, sock_fprog,
};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::AttachReusePortCbpf;
use std::net::UdpSocket;

/// Attaches a classic BPF program to the sockets that share this one's port. It selects one by the low byte of the receiver index.
///
/// It steers only transport messages that come directly from a peer. For all else it selects no socket, and the kernel
/// hashes the source. A UDP relay's datagrams must stay together, because GRO coalesces those of different peers.
pub(super) fn steer_by_receiver(socket: &UdpSocket, workers: Workers) -> nix::Result<()> {
    let statement = |code: u32, k: u32| sock_filter { code: code as u16, jt: 0, jf: 0, k };
    let is_transport = statement(BPF_JMP | BPF_JEQ | BPF_K, u32::from_be_bytes(TRANSPORT));
    let mut program = [
        statement(BPF_LD | BPF_W | BPF_ABS, 0),
        sock_filter { jf: 3, ..is_transport },
        statement(BPF_LD | BPF_B | BPF_ABS, TRANSPORT.len() as u32),
        statement(BPF_ALU | BPF_MOD | BPF_K, workers.count() as u32),
        statement(BPF_RET | BPF_A, 0),
        statement(BPF_RET | BPF_K, u32::MAX),
    ];
    let program = sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
    setsockopt(socket, AttachReusePortCbpf, &program)
}
