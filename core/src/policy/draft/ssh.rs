//! Validates the SSH rules and the SSH tests of a request.

use super::edit::NAME_IN_USE;
use super::{RuleParser, check_count, check_list, check_repeats, repeats};
use crate::policy::invalid::{FieldError, SSH_RULE};
use crate::policy::replace::is_expired;
use crate::policy::rule::{Effect, Rule, Test};
use crate::policy::selector::Pairs;
use crate::policy::ssh_rule::{
    EXPECT_CHECK, SSH_RULES_MAX, SshExpectation, SshRule, access_rule_proto, check_text,
    parse_check,
};
use crate::rejection::Rejection;
use cvlan_base::policy::ssh_account::{
    ACCOUNT_BYTES_MAX, NON_ROOT, OWN_NAME, STORED_OWN_NAME, account_text, is_account_name,
};
use cvlan_proto::v1;
use std::collections::BTreeMap;
use std::sync::Arc;

impl RuleParser<'_> {
    /// Parses a whole section. Expired rules are skipped.
    pub(super) fn ssh_rules(
        &mut self,
        items: &[v1::PolicySshRule],
    ) -> Result<Arc<[SshRule]>, Rejection> {
        check_count("SSH rules", items.len(), SSH_RULES_MAX)?;
        self.current_ssh.note_descriptions(items.iter().filter_map(|it| it.description.clone()));
        let mut rules = BTreeMap::new();
        for (at, item) in items.iter().enumerate() {
            if is_expired(&access_rule_proto(item), self.now_ms) {
                continue;
            }
            let locate =
                |error: FieldError| error.at(SSH_RULE, (at, items.len()), Some(&item.name));
            let rule = self.ssh_rule(item).map_err(locate)?;
            if rules.insert(&item.name, self.complete_ssh_rule(rule, item)).is_some() {
                let message = "another SSH rule has the same name; choose a different one";
                return Err(locate(FieldError::new("name", message)));
            }
        }
        self.current_ssh.check_import()?;
        Ok(rules.into_values().collect())
    }

    /// Applies `remove_ssh`, `set_ssh` and then `edit_ssh` to the current rules.
    pub(super) fn updated_ssh_rules(
        &mut self,
        request: &v1::PolicyUpdateRequest,
        expires_ms: Option<u64>,
    ) -> Result<Arc<[SshRule]>, Rejection> {
        let current = self.names.policy.all_ssh();
        let mut rules =
            BTreeMap::from_iter(current.map(|rule| (rule.name.to_string(), rule.clone())));
        let removed = request.remove_ssh.clone().map(Vec::<String>::from).unwrap_or_default();
        for name in &removed {
            rules.remove(name).ok_or_else(|| ssh_rule_not_found(name))?;
        }

        let items = request.set_ssh.clone().unwrap_or_default().items;
        check_count("SSH rules", items.len(), SSH_RULES_MAX)?;
        for mut item in items {
            let is_unnamed = item.name.is_empty();
            if is_unnamed {
                let mut names = (1..=rules.len() + 1).map(|number| format!("ssh-{number}"));
                item.name = names.find(|name| !rules.contains_key(name)).unwrap_or_default();
            }
            let mut rule = self.ssh_rule(&item).map_err(|error| match is_unnamed {
                true => error.unlocated(),
                false => error.named(SSH_RULE, &item.name),
            })?;
            rule.until_ms = rule.until_ms.or(expires_ms);
            // Repeating the command adds no duplicate: it means the rule that it added before.
            let (stated, wanted) = (access_rule_proto(&item), comparable(&rule));
            let repeated = rules
                .values()
                .filter(|it| is_unnamed && repeats(&stated, &wanted, &comparable(it)));
            if let Some(existing) = repeated.min_by_key(|it| it.is_disabled) {
                rule.name = existing.name.clone();
            }
            if let Some(existing) = rules.get(&item.name).filter(|_| request.replace == Some(false))
            {
                let kind = ("SSH rule", "policy ssh");
                check_repeats(kind, &stated, &wanted, &comparable(existing), self.now_ms)?;
            }
            rules.insert(rule.name.to_string(), self.complete_ssh_rule(rule, &item));
        }
        self.current_ssh.check_renames(&removed)?;

        for edit in &request.edit_ssh {
            let rule = rules.remove(&edit.name).ok_or_else(|| ssh_rule_not_found(&edit.name))?;
            let locate = |error: FieldError| error.named(SSH_RULE, &edit.name);
            let rule = self.edit_ssh_rule(rule, edit).map_err(locate)?;
            if rules.insert(rule.name.to_string(), rule).is_some() {
                return Err(locate(FieldError::new("newName", NAME_IN_USE)));
            }
        }
        Ok(rules.into_values().collect())
    }

    fn edit_ssh_rule(
        &self,
        mut rule: SshRule,
        edit: &v1::PolicyRuleEdit,
    ) -> Result<SshRule, FieldError> {
        if edit.ports.is_some() || edit.effect.is_some() {
            return Err(FieldError::new("", "only an access rule has `ports` and `effect`"));
        }
        if let Some(accounts) = edit.r#as.clone() {
            let item = v1::PolicySshRule {
                name: edit.name.clone(),
                r#as: accounts.into(),
                ..Default::default()
            };
            rule.accounts = self.accounts(&item)?;
        }
        if let Some(text) = &edit.check {
            let check_ms = (!text.is_empty()).then(|| parse_check(text)).transpose();
            rule.check_ms = check_ms.map_err(|message| FieldError::new("check", message))?;
        }
        let mut common = Rule::from(&rule);
        self.edit_common_fields(&mut common, edit)?;
        let Rule { name, pairs, until_ms, description, is_disabled, .. } = common;
        self.check_only_nodes(&pairs)?;
        Ok(SshRule { name, pairs, until_ms, description, is_disabled, ..rule })
    }

    fn complete_ssh_rule(&mut self, rule: SshRule, item: &v1::PolicySshRule) -> SshRule {
        let mut completed = comparable(&rule);
        self.current_ssh.complete(&mut completed, &access_rule_proto(item));
        SshRule { description: completed.description, is_disabled: completed.is_disabled, ..rule }
    }

    fn ssh_rule(&self, item: &v1::PolicySshRule) -> Result<SshRule, FieldError> {
        let Rule { name, pairs, until_ms, description, is_disabled, .. } =
            self.rule(&access_rule_proto(item))?;
        self.check_only_nodes(&pairs)?;
        let accounts = self.accounts(item)?;
        let check_ms = item.check.as_deref().map(parse_check).transpose();
        let check_ms = check_ms.map_err(|message| FieldError::new("check", message))?;
        Ok(SshRule { name, pairs, accounts, check_ms, until_ms, description, is_disabled })
    }

    /// A rule keeps a literal account `own-name`, or applying an unchanged file would widen it.
    fn accounts(&self, item: &v1::PolicySshRule) -> Result<Vec<String>, FieldError> {
        check_list(
            "as",
            &item.r#as,
            "name the accounts on the server, such as deploy or non-root",
        )?;
        item.r#as.iter().try_for_each(|account| check_account("as", account_text(account)))?;

        let is_literal = || {
            let mut current = self.names.policy.all_ssh();
            current.any(|rule| *rule.name == *item.name && rule.has_literal_own_name())
        };
        let store = |account: &String| match account == OWN_NAME && !is_literal() {
            true => STORED_OWN_NAME.to_owned(),
            false => account.clone(),
        };
        Ok(item.r#as.iter().map(store).collect())
    }

    pub(super) fn ssh_test(
        &self,
        test: &v1::PolicyTest,
        pairs: Pairs,
        account: &str,
    ) -> Result<Test, FieldError> {
        if !test.ports.is_empty() {
            return Err(FieldError::new(
                "ports",
                "the test has both ports and ssh; split it into two tests",
            ));
        }
        // A test of version 0.4 may be about an account called `own-name`.
        let mut tested = self.names.policy.tests.iter().filter_map(|test| test.ssh.as_ref());
        if account == NON_ROOT || account == OWN_NAME && !tested.any(|it| it.account == OWN_NAME) {
            return Err(FieldError::new(
                "ssh",
                format!(
                    "{account} can match several accounts, but a test checks one account; set \
                     `ssh` to an account name, such as deploy"
                ),
            ));
        }
        check_account("ssh", account)?;
        self.check_only_nodes(&pairs)?;

        let needs_check = test.expect == EXPECT_CHECK;
        let expect = Effect::of(&test.expect).or(needs_check.then_some(Effect::Allow));
        let expect = expect.ok_or_else(|| {
            FieldError::new(
                "expect",
                format!("expect is {:?}; use allow, check or deny", test.expect),
            )
        })?;
        let ssh = Some(SshExpectation { account: account.to_owned(), needs_check });
        Ok(Test { pairs, ports: Vec::new(), expect, ssh })
    }

    fn check_only_nodes(&self, Pairs { from, to }: &Pairs) -> Result<(), FieldError> {
        let lists = [
            ("from", &from.any_of),
            ("except", &from.except),
            ("to", &to.any_of),
            ("toExcept", &to.except),
        ];
        for (field, selectors) in lists {
            if let Some(selector) = selectors.iter().find(|it| it.is_external()) {
                let text = selector.text(|term| self.names.text(term));
                let message = format!(
                    "{text} selects addresses, and SSH rules apply only to nodes; use a group, tag, user or node"
                );
                return Err(FieldError::in_list(field, message));
            }
        }
        Ok(())
    }
}

/// The rule with its accounts and its check in place of ports, so that it compares like an access rule.
pub(super) fn comparable(rule: &SshRule) -> Rule {
    let ports = rule.accounts.iter().cloned().chain(rule.check_ms.map(check_text)).collect();
    Rule { ports, ..Rule::from(rule) }
}

fn ssh_rule_not_found(name: &str) -> Rejection {
    let detail = format!(
        "SSH rule {name:?} not found in this tenant; `cvlanctl policy ssh list` shows the rules"
    );
    Rejection::not_found("rule_not_found", detail)
}

fn check_account(field: &'static str, name: &str) -> Result<(), FieldError> {
    let hint = match name {
        _ if is_account_name(name) => return Ok(()),
        "*" if field == "as" => {
            "list non-root to match all ordinary accounts; root and system accounts must be \
             listed by name"
                .to_owned()
        }
        "autogroup:nonroot" if field == "as" => "use non-root".to_owned(),
        _ if name.starts_with("localpart:") && field == "as" => "use own-name".to_owned(),
        _ if name.contains(',') && field == "as" => {
            "write several accounts as a list: [root, deploy]".to_owned()
        }
        _ => format!(
            "use 1 to {ACCOUNT_BYTES_MAX} ASCII letters, digits and . _ -, without a leading . or -"
        ),
    };
    Err(FieldError::in_list(field, format!("{name:?} is not a valid account name; {hint}")))
}
