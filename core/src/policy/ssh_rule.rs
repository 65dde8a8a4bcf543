//! The in-memory form of SSH rules. `subject.rs` evaluates them for one pair of nodes.
//!
//! SSH rules only allow, and are unordered: a login needs one rule that it satisfies.

use crate::event::{timestamp, timestamp_ms};
use crate::moment::parse_seconds;
use crate::policy::selector::{End, Pairs, Selector, Term};
use cvlan_base::policy::ssh_account::{OWN_NAME, STORED_OWN_NAME, account_text};
use cvlan_proto::v1;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// Maximum number of SSH rules per tenant.
pub const SSH_RULES_MAX: usize = 1_000;
/// The valid periods of check mode.
const CHECK_SECONDS: RangeInclusive<u64> = 60..=7 * 86_400;
/// The port of the access rule that stands in for an SSH rule.
pub(super) const SSH_PORT: &str = "tcp/22";
/// The `expect` of a test whose logins are allowed only in check mode.
pub(super) const EXPECT_CHECK: &str = "check";

/// Lets nodes log in to accounts of other nodes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SshRule {
    /// Unique among the SSH rules.
    pub name: Arc<str>,
    pub pairs: Pairs,
    /// Account names, `non-root` or [`STORED_OWN_NAME`].
    pub accounts: Vec<String>,
    /// Check mode: the maximum age of the owner's login.
    pub check_ms: Option<u64>,
    /// Expiry time, milliseconds since 1970.
    pub until_ms: Option<u64>,
    /// Empty if the rule has none.
    pub description: Arc<str>,
    pub is_disabled: bool,
}

impl SshRule {
    /// Parses the log's form. No login is recent enough for an invalid `check`.
    pub fn of(rule: &v1::PolicySshRule) -> Self {
        let v1::PolicySshRule {
            name,
            from,
            except,
            to,
            to_except,
            until,
            r#as,
            check,
            description,
            disabled,
        } = rule;
        Self {
            name: name.as_str().into(),
            pairs: Pairs { from: End::of(from, except), to: End::of(to, to_except) },
            accounts: r#as.clone(),
            check_ms: check.as_deref().map(|text| parse_check(text).unwrap_or_default()),
            until_ms: until.as_ref().map(timestamp_ms),
            description: description.as_deref().unwrap_or_default().into(),
            is_disabled: disabled.unwrap_or_default(),
        }
    }

    /// Converts to the log's form. `term` formats each term.
    pub fn to_proto(&self, term: impl Fn(&Term) -> String) -> v1::PolicySshRule {
        let texts = |selectors: &[Selector]| selectors.iter().map(|it| it.text(&term)).collect();
        let Pairs { from, to } = &self.pairs;
        v1::PolicySshRule {
            name: self.name.to_string(),
            from: texts(&from.any_of),
            except: texts(&from.except),
            to: texts(&to.any_of),
            to_except: texts(&to.except),
            until: self.until_ms.map(timestamp),
            r#as: self.accounts.clone(),
            check: self.check_ms.map(check_text),
            description: (!self.description.is_empty()).then(|| self.description.to_string()),
            disabled: self.is_disabled.then_some(true),
        }
    }

    /// Converts to the API's form.
    pub fn to_response(&self, term: impl Fn(&Term) -> String) -> v1::PolicySshRule {
        let accounts = self.accounts.iter().map(|it| account_text(it).to_owned());
        v1::PolicySshRule { r#as: accounts.collect(), ..self.to_proto(term) }
    }

    pub fn has_own_name(&self) -> bool {
        self.accounts.iter().any(|it| it == STORED_OWN_NAME)
    }

    /// Returns true for a rule of version 0.4 that names an account called `own-name`.
    pub fn has_literal_own_name(&self) -> bool {
        self.accounts.iter().any(|it| it == OWN_NAME)
    }

    /// Returns true if an exception names the term.
    pub fn restricts(&self, term: &Term) -> bool {
        self.pairs.from.except.iter().chain(&self.pairs.to.except).any(|it| it.0.contains(term))
    }

    /// Returns true if a source or a destination names the term.
    pub(crate) fn grants(&self, term: &Term) -> bool {
        self.pairs.from.any_of.iter().chain(&self.pairs.to.any_of).any(|it| it.0.contains(term))
    }

    /// Returns true if the rule has not expired.
    pub fn is_live(&self, now_ms: u64) -> bool {
        self.until_ms.is_none_or(|until_ms| until_ms > now_ms)
    }
}

/// The login that an SSH test is about.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SshExpectation {
    pub account: String,
    /// The login is allowed, but only in check mode.
    pub needs_check: bool,
}

/// Parses the period of check mode into milliseconds.
pub fn parse_check(text: &str) -> Result<u64, String> {
    let seconds = parse_seconds(text).ok().filter(|it| CHECK_SECONDS.contains(it));
    seconds.map(|it| it * 1000).ok_or_else(|| {
        format!("check is {text:?}; use a duration from 1m to 7d, such as 30m or 12h")
    })
}

/// Formats the period of check mode in the largest unit that loses nothing.
pub fn check_text(check_ms: u64) -> String {
    let mut units = [(86_400_000, 'd'), (3_600_000, 'h'), (60_000, 'm')].into_iter();
    let (unit_ms, suffix) =
        units.find(|(ms, _)| check_ms.is_multiple_of(*ms)).unwrap_or((1000, 's'));
    format!("{}{suffix}", check_ms / unit_ms)
}

pub fn ssh_rules_proto(rules: &[SshRule], term: impl Fn(&Term) -> String) -> v1::PolicySshRules {
    v1::PolicySshRules { items: rules.iter().map(|rule| rule.to_proto(&term)).collect() }
}

/// The allow rule with the same name, selectors and expiry, for the checks that both kinds share.
pub fn access_rule_proto(rule: &v1::PolicySshRule) -> v1::PolicyRule {
    let v1::PolicySshRule {
        name, from, except, to, to_except, until, description, disabled, ..
    } = rule.clone();
    let allow = vec![SSH_PORT.to_owned()];
    v1::PolicyRule {
        name,
        allow,
        deny: Vec::new(),
        from,
        except,
        to,
        to_except,
        until,
        description,
        disabled,
    }
}

/// The rules that `others` lacks, or defines differently.
pub(super) fn unmatched_rules<'r>(
    rules: impl Iterator<Item = &'r SshRule>,
    others: impl Iterator<Item = &'r SshRule>,
) -> Vec<&'r SshRule> {
    let others = BTreeMap::from_iter(others.map(|rule| (&rule.name, rule)));
    rules.filter(|rule| others.get(&rule.name) != Some(rule)).collect()
}

/// The change that turns `before` into `after`. It is empty if they differ only in their order.
pub(crate) fn ssh_change(before: &[SshRule], after: &[SshRule]) -> v1::PolicyChanged {
    let added = unmatched_rules(after.iter(), before.iter());
    let ended = unmatched_rules(before.iter(), after.iter());
    if added.is_empty() && ended.is_empty() {
        return v1::PolicyChanged::default();
    }
    let edits = v1::PolicySshEdits {
        added: added.iter().map(|rule| rule.name.to_string()).collect(),
        ended: ended.iter().map(|rule| rule.to_proto(Term::to_string)).collect(),
    };
    let mut all = ssh_rules_proto(after, Term::to_string);
    all.items.sort_by(|a, b| a.name.cmp(&b.name));
    v1::PolicyChanged {
        ssh: Some(Box::new(all)),
        ssh_edits: Some(Box::new(edits)),
        ..Default::default()
    }
}
