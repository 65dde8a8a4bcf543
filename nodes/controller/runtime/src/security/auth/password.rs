//! Password hashing with argon2id (RFC 9106), m = 19 MiB, t = 2, p = 1 (OWASP). Runs on blocking
//! threads with bounded concurrency.

use crate::base::problem::Problem;
use crate::base::random::bytes;
use crate::base::task::spawn_blocking;
use argon2::{Algorithm, Argon2, Params, PasswordHash, PasswordHasher, PasswordVerifier, Version};
use http::StatusCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use tokio::sync::Semaphore;

const MEMORY_KIB: u32 = 19_456;
const PASSES: u32 = 2;
const LANES: u32 = 1;
/// Maximum number of concurrent hashes. Each takes 19 MiB and one core for tens of milliseconds.
const CONCURRENCY_MAX: usize = 2;
/// Maximum number of callers waiting for a permit.
pub const WAITING_MAX: usize = 64;
/// Maximum number of those callers that hash a new password, so that creating users in bulk cannot
/// starve logins.
const NEW_HASHES_MAX: usize = 16;

/// Omits 0/O and 1/I, which are easy to misread. 32 characters, 5 bits each.
const ALPHABET: &[u8; 32] = b"ABCDEFGHJKLMNPQRSTUVWXYZ23456789";

/// Generates a password of 125 random bits, in groups of five characters.
pub fn generate() -> String {
    let random = bytes::<25>();
    let mut text = String::with_capacity(29);
    for (i, byte) in random.iter().enumerate() {
        if i > 0 && i % 5 == 0 {
            text.push('-');
        }
        text.push(char::from(ALPHABET.get(usize::from(byte & 31)).copied().unwrap_or(b'A')));
    }
    text
}

fn argon2() -> Result<Argon2<'static>, Problem> {
    let params = Params::new(MEMORY_KIB, PASSES, LANES, None).map_err(Problem::internal)?;
    Ok(Argon2::new(Algorithm::Argon2id, Version::V0x13, params))
}

/// Hashes on the calling thread and returns a PHC string.
pub fn hash_blocking(password: &str) -> Result<String, Problem> {
    let hash = argon2()?.hash_password(password.as_bytes()).map_err(Problem::internal)?;
    Ok(hash.to_string())
}

fn verify_blocking(password: &str, phc: &str) -> bool {
    let Ok(hash) = PasswordHash::new(phc) else { return false };
    argon2().is_ok_and(|a| a.verify_password(password.as_bytes(), &hash).is_ok())
}

fn busy() -> Problem {
    let detail = "too many password checks are in progress; try again";
    Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "busy", detail, 1)
}

/// Hashes and verifies passwords with bounded concurrency.
pub struct Passwords {
    permits: Arc<Semaphore>,
    waiting: AtomicUsize,
    new_hash_permits: Semaphore,
    hashed: AtomicU64,
    /// Hash of a random password, so that verifying an unknown user costs as much as a known one.
    dummy_hash: Arc<str>,
}

impl Passwords {
    /// Computes the dummy hash, which takes as long as one verification.
    pub async fn new() -> Result<Self, Problem> {
        let result = spawn_blocking(|| hash_blocking(&generate())).await;
        let dummy_hash: Arc<str> = result.map_err(Problem::internal)??.into();
        Ok(Self {
            permits: Arc::new(Semaphore::new(CONCURRENCY_MAX)),
            waiting: AtomicUsize::new(0),
            new_hash_permits: Semaphore::new(NEW_HASHES_MAX),
            hashed: AtomicU64::new(0),
            dummy_hash,
        })
    }

    async fn run_limited<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Problem> {
        if self.waiting.fetch_add(1, Relaxed) >= WAITING_MAX {
            self.waiting.fetch_sub(1, Relaxed);
            return Err(busy());
        }
        let permit = self.permits.clone().acquire_owned().await;
        self.waiting.fetch_sub(1, Relaxed);
        let permit = permit.map_err(Problem::internal)?;
        let done = spawn_blocking(move || {
            let result = work();
            drop(permit);
            result
        });
        let done = done.await.map_err(Problem::internal)?;
        self.hashed.fetch_add(1, Relaxed);
        Ok(done)
    }

    /// Number of hashes computed so far.
    pub fn hashed(&self) -> u64 {
        self.hashed.load(Relaxed)
    }

    pub async fn hash(&self, password: String) -> Result<String, Problem> {
        let _permit = self.new_hash_permits.try_acquire().map_err(|_| busy())?;
        self.run_limited(move || hash_blocking(&password)).await?
    }

    /// Returns true if the password matches the hash. For `None` (unknown user), does the same work
    /// and returns false.
    pub async fn verify(&self, password: String, phc: Option<Arc<str>>) -> Result<bool, Problem> {
        let user_exists = phc.is_some();
        let phc = phc.unwrap_or_else(|| self.dummy_hash.clone());
        Ok(self.run_limited(move || verify_blocking(&password, &phc)).await? && user_exists)
    }
}

#[cfg(test)]
mod tests {
    use crate::security::auth::password::*;

    #[test]
    fn generated_password_is_long_and_unique() {
        let (a, b) = (generate(), generate());
        assert_ne!(a, b);
        assert_eq!(a.len(), 29);
        assert!(cvlan_core::user::password_check(&a).is_ok());
    }

    /// The hash comes from Argon2's reference implementation.
    #[test]
    fn a_stored_hash_verifies() {
        let phc = "$argon2id$v=19$m=19456,t=2,p=1$MDEyMzQ1Njc4OWFiY2RlZg$rk2Mi3E4dgRMg0fHaYaptWVZRKqs//6b6k3/nntqGJk";
        assert!(verify_blocking("correct horse", phc));
    }

    #[tokio::test]
    async fn only_the_matching_password_verifies() {
        let passwords = Passwords::new().await.unwrap();
        let phc: Arc<str> = passwords.hash("correct horse".into()).await.unwrap().into();
        assert!(phc.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{phc}");
        assert!(passwords.verify("correct horse".into(), Some(phc.clone())).await.unwrap());
        assert!(!passwords.verify("correct horsf".into(), Some(phc)).await.unwrap());
        assert!(!passwords.verify("correct horse".into(), None).await.unwrap());
        assert!(!passwords.verify("x".into(), Some("no phc".into())).await.unwrap());
    }
}
