//! Validation of public keys. With a low-order point, a peer authenticates without any private key.
//!
//! Only `decide` validates. Events that are already in a log apply, whatever key they contain.

use crate::rejection::Rejection;
use crate::state::{State, WgKey};

/// X25519 ignores this bit of the last byte (RFC 7748, section 5).
const IGNORED_BIT: u8 = 0x80;

/// The u-coordinate of the base point. Its shared secret with any peer is that peer's public key.
const BASE_POINT: u8 = 9;

/// The two u-coordinates of order 8.
const ORDER_8: [WgKey; 2] = [
    [
        0xe0, 0xeb, 0x7a, 0x7c, 0x3b, 0x41, 0xb8, 0xae, 0x16, 0x56, 0xe3, 0xfa, 0xf1, 0x9f, 0xc4,
        0x6a, 0xda, 0x09, 0x8d, 0xeb, 0x9c, 0x32, 0xb1, 0xfd, 0x86, 0x62, 0x05, 0x16, 0x5f, 0x49,
        0xb8, 0x00,
    ],
    [
        0x5f, 0x9c, 0x95, 0xbc, 0xa3, 0x50, 0x8c, 0x24, 0xb1, 0xd0, 0xb1, 0x55, 0x9c, 0x83, 0xef,
        0x5b, 0x04, 0x44, 0x5c, 0xc4, 0x58, 0x1c, 0x8e, 0x86, 0xd8, 0x22, 0x4e, 0xdd, 0xd0, 0x9f,
        0x11, 0x57,
    ],
];

/// The lowest byte of p - 1, where p = 2^255 - 19.
const MINUS_ONE: u8 = 0xec;

/// The key as X25519 reads it: without the ignored bit.
pub fn masked(key: &WgKey) -> WgKey {
    let mut key = *key;
    let [.., last] = &mut key;
    *last &= !IGNORED_BIT;
    key
}

/// The second encoding of the same key.
pub(crate) fn other_encoding(key: &WgKey) -> WgKey {
    let mut key = *key;
    let [.., last] = &mut key;
    *last ^= IGNORED_BIT;
    key
}

/// Returns true for a low-order point, the base point, and a value that is not reduced modulo p.
///
/// A comparison is used because a scalar multiplication would dominate the cost of creating a node.
pub fn is_weak_x25519(key: &WgKey) -> bool {
    let key = masked(key);
    let [first, middle @ .., last] = key;
    let is_small = last == 0 && middle == [0; 30] && matches!(first, 0 | 1 | BASE_POINT);
    let is_large = last == 0x7f && middle == [0xff; 30] && first >= MINUS_ONE;
    is_small || is_large || ORDER_8.contains(&key)
}

/// Returns true for a small-order point in any encoding, and for bytes that are not a point.
pub fn is_weak_ed25519(key: &[u8]) -> bool {
    !ed25519_dalek::VerifyingKey::try_from(key).is_ok_and(|key| !key.is_weak())
}

/// Rejects a WireGuard public key that authenticates no peer.
pub fn check_wg_key(key: &WgKey) -> Result<(), Rejection> {
    if !is_weak_x25519(key) {
        return Ok(());
    }
    let detail = "this WireGuard public key is a weak or non-canonical Curve25519 point, which authenticates no \
                  peer; generate a key pair with `wg genkey` and `wg pubkey`";
    Err(Rejection::invalid("wg_key_invalid", detail))
}

impl State {
    /// Returns true if a node has this WireGuard key, in either encoding.
    pub(crate) fn has_wg_key(&self, key: &WgKey) -> bool {
        self.node_by_key(key).or_else(|| self.node_by_key(&other_encoding(key))).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::gateway::GatewayCommand;
    use crate::machine::StateMachine as _;
    use crate::node::{Device, NodeCommand, Register};
    use crate::testing::{World, cvlan, device, given, machine, node, tenant};
    use crate::testing::{vrouter, vrouter_joined};
    use crate::vrouter::VRouterCommand;
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD as BASE64;
    use cvlan_proto::v1::{self, event::Body, node_event::Kind};
    use x25519_dalek::{X25519_BASEPOINT_BYTES, x25519};

    fn key(first: u8, middle: u8, last: u8) -> WgKey {
        let mut key = [middle; 32];
        (key[0], key[31]) = (first, last);
        key
    }

    /// All 14 encodings of low-order points.
    fn low_order_keys() -> Vec<WgKey> {
        let large = [0xec, 0xed, 0xee].map(|first| key(first, 0xff, 0x7f));
        let keys = [key(0, 0, 0), key(1, 0, 0)].into_iter().chain(large).chain(ORDER_8);
        keys.flat_map(|key| [key, other_encoding(&key)]).collect()
    }

    fn with_gateway() -> World {
        let mut w = given();
        vrouter_joined(&mut w, 1, "edge");
        let request = v1::GatewaySetRequest { vrouters: vec!["edge".into()] };
        w.ok(Command::Gateway(GatewayCommand::Set { tenant: tenant(1), cvlan: cvlan(1), request }));
        w
    }

    fn create(keys: &[WgKey]) -> Command {
        let devices = keys.iter().zip(40..);
        let devices =
            devices.map(|(key, n)| Device { wg_key: *key, ..device(1, n, &format!("d{n}")) });
        Command::Node(NodeCommand::Create { tenant: tenant(1), devices: devices.collect() })
    }

    /// The rejection codes for a single device, an import, a registration and a gateway.
    fn rejection_codes(w: &mut World, wg_key: WgKey) -> [&'static str; 4] {
        let (tenant, cvlan, vrouter) = (tenant(1), cvlan(1), vrouter(1));
        let gateway = GatewayCommand::Key { tenant, cvlan, vrouter, node: node(900), wg_key };
        [
            w.code(create(&[wg_key])),
            w.code(create(&[[77; 32], wg_key])),
            w.register(Register { wg_key, ..machine(2) }).unwrap_err(),
            w.code(Command::Gateway(gateway)),
        ]
    }

    #[test]
    fn weak_keys_are_rejected_on_every_route() {
        let mut w = with_gateway();
        let low_order = low_order_keys();
        assert!(low_order.iter().all(|key| x25519([7; 32], *key) == [0; 32]));
        for key in low_order.into_iter().chain([X25519_BASEPOINT_BYTES, key(0xf6, 0xff, 0x7f)]) {
            assert_eq!(rejection_codes(&mut w, key), ["wg_key_invalid"; 4], "{key:02x?}");
            let request =
                v1::VRouterAboutRequest { box_key: BASE64.encode(key), ..Default::default() };
            let about = Command::Vrouter(VRouterCommand::About { id: vrouter(1), request });
            assert_eq!(w.code(about), "box_key_invalid", "{key:02x?}");
        }
        assert!((0..=255).all(|n| !is_weak_x25519(&x25519([n; 32], X25519_BASEPOINT_BYTES))));
    }

    #[test]
    fn two_encodings_are_one_key() {
        for first in [[5; 32], other_encoding(&[5; 32])] {
            let (mut w, second) = (with_gateway(), other_encoding(&first));
            assert_eq!(w.code(create(&[first, second])), "wg_key_in_use");
            w.register(Register { wg_key: first, ..machine(1) }).unwrap();
            assert_eq!(rejection_codes(&mut w, second), ["wg_key_in_use"; 4]);
        }
    }

    #[test]
    fn a_logged_event_with_a_weak_key_still_applies() {
        let mut event = given().ok(create(&[[5; 32]])).remove(0);
        let Some(Body::Node(v1::NodeEvent { kind: Some(Kind::Created(created)) })) =
            &mut event.body
        else {
            panic!("{event:?}")
        };
        created.wg_public_key = key(1, 0, 0).to_vec();
        let mut state = given().state;
        crate::Rules::apply(&mut state, &event);
        let loaded = crate::Rules::load(&crate::testing::saved(&state)).unwrap();
        assert!(loaded.node_by_key(&key(1, 0, 0)).is_some());
    }

    #[test]
    fn small_order_ed25519_keys_are_weak() {
        let weak = [
            key(1, 0, 0),
            key(1, 0, 0x80),
            key(0, 0, 0),
            key(0xec, 0xff, 0x7f),
            key(0xee, 0xff, 0x7f),
        ];
        assert!(weak.iter().all(|key| is_weak_ed25519(key)));
        let sound = ed25519_dalek::SigningKey::from_bytes(&[3; 32]).verifying_key();
        assert!(!is_weak_ed25519(sound.as_bytes()));
    }
}
