//! Sets of account names, and their form as patterns of sshd_config(5). No I/O.

use crate::ssh::Grant;
use cvlan_base::policy::ssh_account::{NON_ROOT, STORED_OWN_NAME, is_account_name};
use std::collections::BTreeSet;

/// The first uid of ordinary users, unless login.defs(5) has another.
const UID_MIN: u32 = 1_000;

/// Returns true if `non-root` omits this entry of passwd(5): a system account, or one without a login shell. A login by identity
/// would bypass the forced commands of git's keys. Forwarding needs no shell, and as `cvlan` it reaches the socket that grants root.
pub(super) fn is_reserved(entry: &str, uid_min: u32) -> bool {
    let uid = entry.split(':').nth(2).and_then(|it| it.parse::<u32>().ok());
    uid.is_none_or(|uid| uid < uid_min) || entry.ends_with("/nologin") || entry.ends_with("/false")
}

pub(super) fn parse_uid_min(login_defs: &str) -> u32 {
    let mut values = login_defs.lines().filter_map(|line| line.trim().strip_prefix("UID_MIN"));
    values.next_back().and_then(|it| it.trim().parse().ok()).unwrap_or(UID_MIN).max(1)
}

/// The local accounts that `non-root` omits.
pub(super) fn reserved_accounts(passwd: &str, uid_min: u32) -> BTreeSet<String> {
    let entries = passwd.lines().filter(|entry| is_reserved(entry, uid_min));
    let reserved = entries.filter_map(|entry| entry.split(':').next());
    let names = reserved.chain(["root", "cvlan"]).filter(|name| is_account_name(name));
    names.map(str::to_owned).collect()
}

/// No name in it is a pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AccountSet {
    Only(BTreeSet<String>),
    AllBut(BTreeSet<String>),
}

impl AccountSet {
    pub fn of<'a>(
        grants: impl IntoIterator<Item = &'a Grant>,
        reserved: &BTreeSet<String>,
    ) -> Self {
        let accounts = grants.into_iter().flat_map(|grant| {
            let own =
                grant.own_name.as_ref().filter(|it| *it != NON_ROOT && !reserved.contains(*it));
            grant
                .accounts
                .iter()
                .filter_map(move |it| if it == STORED_OWN_NAME { own } else { Some(it) })
        });
        let mut named = BTreeSet::from_iter(accounts.filter(|it| is_account_name(it)).cloned());
        if named.remove(NON_ROOT) { Self::AllBut(reserved - &named) } else { Self::Only(named) }
    }

    pub fn contains(&self, account: &str) -> bool {
        match self {
            Self::Only(names) => names.contains(account),
            Self::AllBut(names) => !names.contains(account),
        }
    }

    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Only(names) if names.is_empty())
    }

    pub fn without(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::Only(own), Self::Only(other)) => Self::Only(own - other),
            (Self::Only(own), Self::AllBut(other)) => Self::Only(own & other),
            (Self::AllBut(own), Self::Only(other)) => Self::AllBut(own | other),
            (Self::AllBut(own), Self::AllBut(other)) => Self::Only(other - own),
        }
    }

    /// Renders a block that gives these accounts the settings.
    pub fn match_block(&self, settings: &str) -> String {
        let patterns: Vec<String> = match self {
            Self::Only(names) if names.is_empty() => return String::new(),
            Self::Only(names) => names.iter().cloned().collect(),
            Self::AllBut(names) => {
                names.iter().map(|name| format!("!{name}")).chain(["*".to_owned()]).collect()
            }
        };
        format!("Match User {}\n{settings}\n", patterns.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(accounts: &str) -> AccountSet {
        let passwd =
            "toor:x:0:0::/:/bin/sh\nwww:x:1033:33::/:/sbin/nologin\nann:x:1000:0::/:/bin/sh";
        let accounts = accounts.split(' ').map(str::to_owned).collect();
        AccountSet::of(
            [&Grant { accounts, ..Grant::default() }],
            &reserved_accounts(passwd, UID_MIN),
        )
    }

    #[test]
    fn only_valid_names_reach_the_configuration() {
        for (accounts, block) in [
            ("root ann", "Match User ann,root\nX\n"),
            ("non-root", "Match User !cvlan,!root,!toor,!www,*\nX\n"),
            ("non-root root www", "Match User !cvlan,!toor,*\nX\n"),
            ("* r??t a,root !ann a\nBanner", ""),
        ] {
            assert_eq!(set(accounts).match_block("X"), block);
        }
    }

    #[test]
    fn the_host_defines_its_system_accounts() {
        for (login_defs, is_reserved) in
            [("", true), ("SYS_UID_MIN 100\n#UID_MIN 500", true), ("UID_MIN\t500", false)]
        {
            let reserved = reserved_accounts("git:x:998:998::/:/bin/sh", parse_uid_min(login_defs));
            assert_eq!(reserved.contains("git"), is_reserved, "{login_defs}");
        }
    }

    #[test]
    fn a_difference_agrees_with_membership() {
        let sets = ["", "ann", "root ann", "non-root", "non-root root"].map(set);
        for (left, right) in sets.iter().flat_map(|left| sets.iter().map(move |it| (left, it))) {
            for name in ["ann", "bob", "root", "toor"] {
                let expected = left.contains(name) && !right.contains(name);
                assert_eq!(
                    left.without(right).contains(name),
                    expected,
                    "{left:?} {right:?} {name}"
                );
            }
        }
    }
}
