//! The accounts that an SSH rule names.

/// Stands for the accounts of ordinary users, and never for uid 0.
pub const NON_ROOT: &str = "non-root";
/// Stands for the user name of the source's owner in requests and responses. It covers no account that [`NON_ROOT`] omits.
pub const OWN_NAME: &str = "own-name";
/// [`OWN_NAME`] in the log, the state and the network map. Version 0.4 reads `own-name` as a literal account. This text is no
/// account name, so the rules of that version keep their meaning, and its servers ignore the entry.
pub const STORED_OWN_NAME: &str = "$own-name";
/// Maximum length of an account name, in bytes.
pub const ACCOUNT_BYTES_MAX: usize = 64;

/// Returns true if a rule may name this account. No such name is a pattern or an option for OpenSSH.
pub fn is_account_name(name: &str) -> bool {
    let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"._-".contains(&it);
    name.len() <= ACCOUNT_BYTES_MAX
        && name.starts_with(|it: char| it.is_ascii_alphanumeric() || it == '_')
        && name.bytes().all(is_allowed)
}

/// An entry of a stored rule's accounts, as administrators write it.
pub fn account_text(stored: &str) -> &str {
    if stored == STORED_OWN_NAME { OWN_NAME } else { stored }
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

    /// Like [`Self::is_in`], for a source whose owner has this name, and a server that supports [`OWN_NAME`].
    pub fn is_granted(self, accounts: &[String], own_name: Option<&str>) -> bool {
        let is_own = !self.is_reserved && own_name == Some(self.name);
        self.is_in(accounts) || is_own && accounts.iter().any(|it| it == STORED_OWN_NAME)
    }

    /// Returns true if a rule with these accounts covers it for every source.
    pub fn is_in(self, accounts: &[String]) -> bool {
        accounts.iter().any(|it| match it.as_str() {
            NON_ROOT => !self.is_reserved,
            STORED_OWN_NAME => false,
            name => name == self.name,
        })
    }
}
