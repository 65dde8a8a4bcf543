//! Seals a gateway's private key for transfer between vrouters. Controllers relay it but cannot
//! decrypt it.

use crate::hpke;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_proto::v1::{GatewaySealedKeyRequest, VRouterGateway};
use uuid::Uuid;
use x25519_dalek::{PublicKey, StaticSecret};

const PURPOSE: &[u8] = b"cvlan gateway key";

fn info(cvlan: Uuid) -> Vec<u8> {
    [PURPOSE, cvlan.as_bytes()].concat()
}

fn public_key(text: &str) -> Option<PublicKey> {
    <[u8; 32]>::try_from(BASE64.decode(text).ok()?).ok().map(PublicKey::from)
}

/// Seals a gateway's `key` for the vrouter with the box key `to`.
pub(crate) fn seal(
    box_key: &StaticSecret,
    cvlan: Uuid,
    key: &StaticSecret,
    to: &str,
) -> Result<GatewaySealedKeyRequest, String> {
    let receiver = public_key(to).ok_or(
        "the other vrouter has not registered a valid encryption key, so the gateway's key \
             cannot be sent to it",
    )?;
    let mut randomness = Ok(());
    let gateway = PublicKey::from(key);
    let sealed = hpke::seal(
        (box_key, &receiver),
        |bytes| randomness = randomness.and(getrandom::fill(bytes)),
        &info(cvlan),
        gateway.as_bytes(),
        key.as_bytes(),
    );
    randomness.map_err(|error| format!("cannot get random bytes: {error}"))?;
    let sealed = sealed.map_err(|error| error.to_string())?;
    Ok(GatewaySealedKeyRequest { box_key: to.to_owned(), sealed_key: BASE64.encode(sealed) })
}

/// Decrypts the sealed private key of a listed gateway.
pub(crate) fn open(
    box_key: &StaticSecret,
    cvlan: Uuid,
    gateway: &VRouterGateway,
) -> Result<StaticSecret, String> {
    let opened = || {
        let (sender, public) =
            (public_key(&gateway.sealed_by)?, public_key(&gateway.wg_public_key)?);
        let sealed = BASE64.decode(&gateway.sealed_key).ok()?;
        let key = hpke::open((box_key, &sender), &info(cvlan), public.as_bytes(), &sealed).ok()?;
        let key = StaticSecret::from(<[u8; 32]>::try_from(key).ok()?);
        (PublicKey::from(&key) == public).then_some(key)
    };
    opened().ok_or_else(|| {
        "cannot decrypt the private key from the gateway's other vrouter; remove this vrouter \
         from the gateway with `cvlanctl gateway set`, then add it again"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_sealed_by_version_0_2_can_be_opened() {
        let [one, two, key] = [1, 2, 3].map(|n| StaticSecret::from([n; 32]));
        let sealed = "rAGyIJ6GNU+4UyN7XeD0+rE8f8v0M6YcAZNpYX/s8Qs+1m36Ryk/7Y9/cFuZTAX55zHEu3bXWZpSyRT7\
                      h+hADRKWMstPjNW3pKZf5n9fCkQ=";
        let listed = VRouterGateway {
            sealed_key: sealed.to_owned(),
            sealed_by: BASE64.encode(PublicKey::from(&one)),
            wg_public_key: BASE64.encode(PublicKey::from(&key)),
            ..VRouterGateway::default()
        };
        assert_eq!(open(&two, Uuid::from_u128(7), &listed).unwrap().as_bytes(), key.as_bytes());
    }

    #[test]
    fn only_the_other_vrouter_opens_a_gateways_key() {
        let [one, two, key] = [1, 2, 3].map(|n| StaticSecret::from([n; 32]));
        let text = |key: &StaticSecret| BASE64.encode(PublicKey::from(key));
        let cvlan = Uuid::from_u128(7);
        let sealed = seal(&one, cvlan, &key, &text(&two)).unwrap();
        let listed = VRouterGateway {
            sealed_key: sealed.sealed_key,
            sealed_by: text(&one),
            wg_public_key: text(&key),
            ..VRouterGateway::default()
        };
        assert_eq!(open(&two, cvlan, &listed).unwrap().as_bytes(), key.as_bytes());
        for (who, cvlan, listed) in [
            (&one, cvlan, listed.clone()),
            (&two, Uuid::from_u128(8), listed.clone()),
            (&two, cvlan, VRouterGateway { sealed_by: text(&key), ..listed.clone() }),
            (&two, cvlan, VRouterGateway { wg_public_key: text(&one), ..listed }),
        ] {
            assert!(open(who, cvlan, &listed).err().unwrap().contains("cannot decrypt"));
        }
    }
}
