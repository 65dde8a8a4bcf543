//! Why the tunnel discards a packet, and a counter for each reason.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

macro_rules! drop_reasons {
    ($($variant:ident = $code:literal: $meaning:literal,)*) => {
        /// Why the tunnel discarded a packet.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum DropReason {
            $(#[doc = $meaning] $variant,)*
        }

        impl DropReason {
            /// Every reason, in the order in which a packet meets the checks.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The stable name, which tools print.
            pub fn code(self) -> &'static str {
                match self {
                    $(Self::$variant => $code,)*
                }
            }

            /// A sentence for the operator.
            pub fn meaning(self) -> &'static str {
                match self {
                    $(Self::$variant => $meaning,)*
                }
            }
        }
    };
}

drop_reasons! {
    QueueFull = "queue_full": "The queue of handshake messages or of relayed packets was full.",
    Malformed = "malformed": "The datagram has a wrong type, length or reserved field.",
    InvalidMac1 = "invalid_mac1": "The sender has a wrong public key for this side.",
    CookieRequired = "cookie_required": "This side was under load, and replied with a cookie.",
    RateLimited = "rate_limited": "The sender exceeded its share of handshakes.",
    LowOrderKey = "low_order_key": "A public key is a low-order point, which has no private key.",
    InvalidHandshake = "invalid_handshake": "A handshake message or cookie reply failed authentication.",
    UnknownPeer = "unknown_peer": "The initiator's public key belongs to no peer.",
    StaleInitiation = "stale_initiation": "The initiation is a duplicate, or the peer's clock went back.",
    UnexpectedReply = "unexpected_reply": "A response or cookie reply matches no pending handshake.",
    UnknownSession = "unknown_session": "The session is unknown or has expired, as after a restart.",
    InvalidTag = "invalid_tag": "A transport message failed authentication.",
    Replayed = "replayed": "A transport message is a duplicate, or is behind the replay window. A few are normal when paths change.",
    InvalidPacket = "invalid_packet": "The inner packet is not a valid IP packet.",
    Locked = "locked": "The machine's lock lacks the peer's key, or the packet's source or destination address.",
    NotOffered = "not_offered": "The destination is outside this machine's offered routes, or on an exit node's local network.",
    SourceNotAllowed = "source_not_allowed": "The inner source address is not in the peer's allowed IPs.",
    Filtered = "filtered": "The access rules denied the packet.",
    NoRoute = "no_route": "No peer has the destination address.",
    NoSession = "no_session": "The packet waited too long for a session, or too many packets waited.",
    HandshakeTimeout = "handshake_timeout": "A peer did not respond for 90 seconds. This counts failed attempts, not packets.",
    TooBig = "too_big": "The packet exceeds the path MTU. Its sender got an ICMP error.",
    NoEndpoint = "no_endpoint": "No path to the peer is known.",
    SendFailed = "send_failed": "The kernel rejected the packet, at the UDP socket or the TUN device.",
    Internal = "internal": "The system's random number generator or a cryptographic library failed.",
}

/// The counters of one data plane.
#[derive(Debug, Default)]
pub struct DropCounters([AtomicU64; DropReason::ALL.len()]);

impl DropCounters {
    /// Counts discarded packets.
    pub fn add(&self, reason: DropReason, packets: usize) {
        if let Some(counter) = self.0.get(reason as usize) {
            counter.fetch_add(packets as u64, Relaxed);
        }
    }

    /// The counters that are above zero.
    pub fn read(&self) -> Vec<(DropReason, u64)> {
        let counts = self.0.iter().map(|counter| counter.load(Relaxed));
        DropReason::ALL.iter().copied().zip(counts).filter(|(_, count)| *count > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_every_reason() {
        let manual = include_str!("../../../docs/wireguard.md");
        for reason in DropReason::ALL {
            let row = format!("| `{}` | {} |", reason.code(), reason.meaning());
            assert!(manual.contains(&row), "docs/wireguard.md lacks the row\n{row}");
        }
    }
}
