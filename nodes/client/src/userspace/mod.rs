//! A machine without rights: its connections with the CVLAN go through a proxy of this process, and need neither a TUN
//! device nor the kernel's routes.
//!
//! ```text
//!  program ─► proxy.rs ─► socks.rs, http.rs ─► Dialer ─┬─► TcpStream ─► Stack ◄─► tunnel ◄─► peers
//!                                                      └─► outside of the CVLAN: the kernel
//!  local service ◄────────────── publish.rs ◄───────────── TcpStream ◄─ Stack
//! ```
//! - [`Stack`] decides by the same plan as the kernel of other machines which addresses are in the CVLAN.
//! - smoltcp has the state of each connection. `sender.rs` adds congestion control and loss recovery.
//! - Access rules hold, as the tunnel judges packets before the stack has them.
//! - Names of the CVLAN's machines resolve here: [`MachineNames`].
//!
//! Deliberately absent: UDP through the proxy, and forwarding into networks behind this machine.

mod congestion;
mod connection;
mod dial;
mod http;
mod link;
mod machine_names;
mod owners;
mod pages;
mod proxy;
mod publish;
mod segment;
mod sender;
mod socket_table;
mod socks;
mod stack;
mod stream;

pub use dial::Dialer;
pub use machine_names::MachineNames;
pub use proxy::Proxy;
pub use publish::{Publish, Publisher};
pub use stack::Stack;
