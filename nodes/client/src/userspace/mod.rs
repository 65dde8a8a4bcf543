//! Userspace mode: an unprivileged machine connects to the CVLAN through a proxy in this process,
//! without a TUN device or kernel routes.
//!
//! ```text
//!  program ─► proxy.rs ─► socks.rs, http.rs ─► Dialer ─┬─► TcpStream ─► Stack ◄─► tunnel ◄─► peers
//!                                                      └─► outside of the CVLAN: the kernel
//!  local service ◄────────────── publish.rs ◄───────────── TcpStream ◄─ Stack
//! ```
//! - [`Stack`] uses the same routing plan as the kernel on other machines to decide which addresses
//!   are in the CVLAN.
//! - smoltcp holds the state of each connection. `sender.rs` adds congestion control and loss
//!   recovery.
//! - Access rules are enforced, because the tunnel filters packets before they reach the stack.
//! - `resolver.rs` resolves host names with the daemon's DNS server.
//!
//! Deliberately unsupported: UDP through the proxy, and acting as a subnet router.

mod congestion;
mod connection;
mod dial;
mod dns_stream;
mod http;
mod link;
mod owners;
mod pages;
mod proxy;
mod publish;
mod resolver;
mod segment;
mod sender;
mod socket_table;
mod socks;
mod stack;
mod stream;

pub use dial::Dialer;
pub use proxy::Proxy;
pub use publish::{Publish, Publisher};
pub use stack::Stack;
