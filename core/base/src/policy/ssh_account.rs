//! The accounts that an SSH rule names.

/// Stands for the accounts of ordinary users, and never for uid 0.
pub const NON_ROOT: &str = "non-root";
/// Maximum length of an account name, in bytes.
pub const ACCOUNT_BYTES_MAX: usize = 64;

/// Returns true if a rule may name this account. No such name is a pattern or an option for OpenSSH.
pub fn is_account_name(name: &str) -> bool {
    let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"._-".contains(&it);
    name.len() <= ACCOUNT_BYTES_MAX
        && name.starts_with(|it: char| it.is_ascii_alphanumeric() || it == '_')
        && name.bytes().all(is_allowed)
}

/// An account on a server.
#[derive(Clone, Copy, Debug)]
pub struct Account<'a> {
    pub name: &'a str,
    /// [`NON_ROOT`] omits it, so a rule has to name it.
    pub is_reserved: bool,
}

impl<'a> Account<'a> {
    /// The account as a controller sees it, which knows no uids.
    pub fn named(name: &'a str) -> Self {
        Self { name, is_reserved: name == "root" }
    }

    /// Returns true if a rule with these accounts covers it.
    pub fn is_in(self, accounts: &[String]) -> bool {
        accounts.iter().any(|it| if it == NON_ROOT { !self.is_reserved } else { it == self.name })
    }
}
