//! The primitives that `snow` runs on. Its built-in ones accept a Diffie-Hellman result of zero,
//! and never erase a key.

use crate::{DropReason, PublicKey};
use snow::params::{CipherChoice, DHChoice, HashChoice};
use snow::resolvers::{CryptoResolver, DefaultResolver};
use snow::types::{Cipher, Dh, Hash, Random};
use std::hint::black_box;
use x25519_dalek::StaticSecret;
use zeroize::Zeroizing;

/// A private or symmetric key, which is erased when it is dropped.
pub(super) type SecretKey = Zeroizing<[u8; 32]>;

pub(super) fn public_key_of(private_key: &[u8; 32]) -> PublicKey {
    x25519_dalek::PublicKey::from(&StaticSecret::from(*private_key)).to_bytes()
}

pub(super) fn random<const N: usize>() -> Result<[u8; N], DropReason> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|_| DropReason::Internal)?;
    Ok(bytes)
}

/// Overwrites a library's value that has no `Zeroize`. Copies that moves left on the stack are out of reach.
pub(super) fn erase<T>(secret: &mut T, blank: T) {
    *secret = blank;
    // Otherwise the compiler removes a store to memory that is about to be freed.
    black_box(secret);
}

pub(super) struct Resolver;

impl CryptoResolver for Resolver {
    fn resolve_rng(&self) -> Option<Box<dyn Random>> {
        DefaultResolver.resolve_rng()
    }

    fn resolve_dh(&self, _: &DHChoice) -> Option<Box<dyn Dh>> {
        Some(Box::new(X25519::default()))
    }

    fn resolve_hash(&self, choice: &HashChoice) -> Option<Box<dyn Hash>> {
        DefaultResolver.resolve_hash(choice)
    }

    fn resolve_cipher(&self, choice: &CipherChoice) -> Option<Box<dyn Cipher>> {
        Some(Box::new(ErasingCipher(DefaultResolver.resolve_cipher(choice)?)))
    }
}

#[derive(Default)]
struct X25519 {
    private_key: SecretKey,
    public_key: PublicKey,
}

impl Dh for X25519 {
    fn name(&self) -> &'static str {
        "25519"
    }

    fn pub_len(&self) -> usize {
        self.public_key.len()
    }

    fn priv_len(&self) -> usize {
        self.private_key.len()
    }

    fn set(&mut self, private_key: &[u8]) {
        debug_assert_eq!(private_key.len(), self.priv_len());
        self.private_key.iter_mut().zip(private_key).for_each(|(to, from)| *to = *from);
        self.public_key = public_key_of(&self.private_key);
    }

    fn generate(&mut self, rng: &mut dyn Random) -> Result<(), snow::Error> {
        rng.try_fill_bytes(self.private_key.as_mut())?;
        self.public_key = public_key_of(&self.private_key);
        Ok(())
    }

    fn pubkey(&self) -> &[u8] {
        &self.public_key
    }

    fn privkey(&self) -> &[u8] {
        self.private_key.as_ref()
    }

    /// A low-order point gives zero with every private key, so anyone could claim it (RFC 7748, section 6.1).
    fn dh(&self, public_key: &[u8], out: &mut [u8]) -> Result<(), snow::Error> {
        let public_key: PublicKey = *public_key.first_chunk().ok_or(snow::Error::Input)?;
        let shared = StaticSecret::from(*self.private_key).diffie_hellman(&public_key.into());
        if !shared.was_contributory() {
            return Err(snow::Error::Dh);
        }
        *out.first_chunk_mut().ok_or(snow::Error::Input)? = *shared.as_bytes();
        Ok(())
    }
}

struct ErasingCipher(Box<dyn Cipher>);

impl Cipher for ErasingCipher {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn set(&mut self, key: &[u8; 32]) {
        self.0.set(key);
    }

    fn encrypt(&self, nonce: u64, authtext: &[u8], plaintext: &[u8], out: &mut [u8]) -> usize {
        self.0.encrypt(nonce, authtext, plaintext, out)
    }

    fn decrypt(
        &self,
        nonce: u64,
        authtext: &[u8],
        ciphertext: &[u8],
        out: &mut [u8],
    ) -> Result<usize, snow::Error> {
        self.0.decrypt(nonce, authtext, ciphertext, out)
    }
}

impl Drop for ErasingCipher {
    fn drop(&mut self) {
        self.0.set(&[0; 32]);
        black_box(&mut *self.0);
    }
}
