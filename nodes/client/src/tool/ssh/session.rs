//! Decides about one connection: which accounts it is offered, whether it may log in, and when it ends. No I/O.

use super::accounts::AccountSet;
use crate::ssh::{Grant, SourceAccess};
use cvlan_base::policy::ssh_account::Account;
use cvlan_proto::v1;
use std::collections::BTreeSet;

/// The current grants of the node that opened a connection.
pub(super) struct SessionAccess {
    pub source: SourceAccess,
    /// The result at the start of the connection; `None` without a controller. A session outlasts the check's period.
    pub check: Option<v1::SshCheck>,
    /// The accounts that `non-root` and `own-name` omit.
    pub reserved: BTreeSet<String>,
}

impl SessionAccess {
    /// `found` is the peer that now has the connection's address.
    pub fn update(&mut self, found: Option<SourceAccess>) {
        let same = found.filter(|found| found.nodes == self.source.nodes);
        self.source.grants = same.map(|found| found.grants).unwrap_or_default();
    }

    pub fn expire(&mut self, now_ms: u64) {
        self.source.grants.retain(|grant| grant.until_ms == 0 || grant.until_ms > now_ms);
    }

    pub fn allowed_accounts(&self) -> AccountSet {
        AccountSet::of(self.source.grants.iter().filter(|it| self.has_passed(it)), &self.reserved)
    }

    pub fn unchecked_accounts(&self) -> AccountSet {
        AccountSet::of(&self.source.grants, &self.reserved).without(&self.allowed_accounts())
    }

    pub fn allows(&self, account: Account) -> bool {
        self.best_grant(account).is_some_and(|grant| self.has_passed(grant))
    }

    /// The grant that allows the account, or else one that lacks only its check.
    pub fn best_grant(&self, account: Account) -> Option<&Grant> {
        let covering = self.source.grants.iter().filter(|grant| {
            account.is_granted(&grant.accounts, grant.own_name.as_deref())
                && AccountSet::of([*grant], &self.reserved).contains(account.name)
        });
        covering.min_by_key(|grant| (!self.has_passed(grant), grant.needs_check))
    }

    /// The code for a client that did not get a session.
    pub fn refusal(&self, account: Account) -> &'static str {
        match self.best_grant(account) {
            None => "account_not_allowed",
            Some(grant) if self.has_passed(grant) => "account_unavailable",
            Some(_) if self.check.is_some() => "check_required",
            Some(_) => "check_unavailable",
        }
    }

    fn has_passed(&self, grant: &Grant) -> bool {
        !grant.needs_check || self.check.iter().any(|it| it.passed_rules.contains(&grant.rule))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use uuid::Uuid;

    fn access(needs_check: bool) -> SessionAccess {
        let accounts = vec!["non-root".to_owned()];
        let grants =
            vec![Grant { rule: "ops".to_owned(), accounts, needs_check, ..Grant::default() }];
        let source = SourceAccess { grants, ..SourceAccess::default() };
        SessionAccess { source, check: None, reserved: ["cvlan".to_owned()].into() }
    }

    #[test]
    fn a_session_lasts_while_a_rule_allows_its_node_key_and_account() {
        let check = |change: fn(&mut SourceAccess), lasts: bool| {
            let mut access = access(false);
            let mut found = access.source.clone();
            change(&mut found);
            access.update(Some(found.clone()));
            access.expire(1_000);
            assert_eq!(access.allows(Account::named("ann")), lasts, "{found:?}");
        };
        check(|it| it.grants[0].rule = "renamed".to_owned(), true);
        check(|it| it.grants[0].until_ms = 1_001, true);
        check(|it| it.grants[0].until_ms = 1_000, false);
        check(|it| it.grants[0].needs_check = true, false);
        check(|it| it.grants[0].accounts = vec!["bob".to_owned()], false);
        check(|it| it.nodes.source = Uuid::max(), false);
        check(|it| it.nodes.server = Uuid::max(), false);
        check(|it| it.nodes.source_key = [1; 32], false);
    }

    #[test]
    fn own_name_opens_only_the_owners_ordinary_account() {
        for (entry, own_name, expected) in [
            ("$own-name", Some("ann"), "ann"),
            ("$own-name", Some("bob"), "bob"),
            ("$own-name", None, ""),
            ("$own-name", Some("cvlan"), ""),
            ("$own-name", Some("non-root"), ""),
            ("own-name", Some("ann"), "own-name"),
        ] {
            let mut access = access(false);
            access.source.grants[0].accounts = vec![entry.to_owned()];
            access.source.grants[0].own_name = own_name.map(str::to_owned);
            for name in ["ann", "bob", "cvlan", "own-name", "$own-name"] {
                let found =
                    [access.allowed_accounts().contains(name), access.allows(Account::named(name))];
                assert_eq!(found, [name == expected; 2], "{entry} {own_name:?} {name}");
            }
            assert!(!access.allows(Account { name: "ann", is_reserved: true }));
        }
    }

    #[test]
    fn a_check_opens_only_the_accounts_of_its_rule() {
        let ann = Account::named("ann");
        let passed =
            |rule: &str| v1::SshCheck { passed_rules: vec![rule.to_owned()], ..Default::default() };
        let mut access = access(true);
        assert_eq!(access.refusal(ann), "check_unavailable");
        access.check = Some(passed("another"));
        assert_eq!(access.refusal(ann), "check_required");
        assert!(!access.allows(ann) && access.unchecked_accounts().contains("ann"));

        access.check = Some(passed("ops"));
        assert!(access.allows(ann) && access.unchecked_accounts().is_empty());
        for account in [Account::named("cvlan"), Account { name: "toor", is_reserved: true }] {
            assert!(!access.allows(account));
            assert_eq!(access.refusal(account), "account_not_allowed");
        }
    }
}
