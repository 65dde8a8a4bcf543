//! Converts the sections `ssh` and `sshTests`.
//!
//! ```text
//!  entry ─► each source × destination × account ─► narrowed by stricter entries ─► merged into few rules
//! ```

mod entry;
mod precedence;
#[cfg(test)]
mod tests;

use crate::hujson::SpannedValue;
use crate::tailscale::selectors::Side;
use crate::tailscale::ssh::entry::{Accounts, Entry, words};
use crate::tailscale::ssh::precedence::Logins;
use crate::tailscale::{Converter, SshRule, Test, list_pairs};
use cvlan_core::policy::rule::LIST_MAX;
use cvlan_core::policy::ssh_rule::check_text;
use std::collections::{BTreeMap, BTreeSet};

const TEST_FIELDS: &[&str] = &["src", "dst", "accept", "check", "deny"];
/// This many comparisons of two words cost as much as one selector of the result.
const COMPARISONS_PER_SELECTOR: usize = 20;

/// Merges the rules that differ only in one list, which stays within [`LIST_MAX`].
fn merge(rules: Vec<SshRule>, list: fn(&mut SshRule) -> &mut Vec<String>) -> Vec<SshRule> {
    let mut lists = BTreeMap::<SshRule, BTreeSet<String>>::new();
    for mut rule in rules {
        let items = std::mem::take(list(&mut rule));
        lists.entry(rule).or_default().extend(items);
    }

    let mut merged = Vec::new();
    for (mut rule, items) in lists {
        for chunk in Vec::from_iter(items).chunks(LIST_MAX) {
            *list(&mut rule) = chunk.to_vec();
            merged.push(rule.clone());
        }
    }
    merged
}

/// The entries, and the numbers of those that give fewer logins than in the original.
struct Section<'e> {
    entries: Vec<&'e Entry<'e>>,
    narrowed: BTreeSet<usize>,
}

impl Section<'_> {
    /// The expectation that holds if the original test passes; `None` if that depends on the nodes.
    fn expectation(&self, field: &str, logins: Logins<'_>) -> Option<&'static str> {
        let matching = self.entries.iter().filter(|entry| logins.may_overlap(entry));
        let (checks, accepts): (Vec<&Entry<'_>>, Vec<_>) =
            matching.copied().partition(|entry| entry.check_minutes.is_some());
        // In the original, a check also satisfies `accept`.
        let (deciding, expect) = match field {
            "deny" => return Some("deny"),
            "accept" if checks.is_empty() => (accepts, "allow"),
            "accept" if !accepts.is_empty() => return None,
            _ => (checks, "check"),
        };
        let is_intact =
            |it: &&Entry<'_>| !self.narrowed.contains(&it.number) && logins.are_kept_by(it);
        deciding.iter().all(is_intact).then_some(expect)
    }
}

impl<'p> Converter<'p> {
    pub(super) fn ssh(&mut self) -> Result<(), String> {
        let mut entries = Vec::new();
        for (number, part) in (1..).zip(self.ssh_items("ssh")) {
            entries.push(self.ssh_entry(number, part)?);
        }

        let strict = entries.iter().filter(|it| it.check_minutes.is_some() || it.enforces_recorder);
        let strict = Vec::from_iter(strict);
        let mut section = Section { entries: entries.iter().collect(), narrowed: BTreeSet::new() };
        for entry in &entries {
            if entry.is_skipped || self.ssh_rules(entry, &strict)? {
                section.narrowed.insert(entry.number);
            }
        }
        self.ssh_items("sshTests").iter().try_for_each(|test| self.ssh_test(test, &section))
    }

    /// A malformed section does not stop the import of the access rules.
    fn ssh_items(&mut self, section: &str) -> &'p [SpannedValue] {
        self.items(section).unwrap_or_else(|cause| {
            self.note(self.root, format!("{section} is skipped: {cause}"));
            &[]
        })
    }

    /// Counts the work of comparing all combinations of three lists with some entries.
    fn count_comparisons(
        &mut self,
        lengths: [usize; 3],
        entries: &[&Entry<'_>],
    ) -> Result<(), String> {
        let words = entries.iter().map(|it| 1 + it.from.len() + it.to.len() + it.accounts.len());
        let cost = 1 + words.sum::<usize>() / COMPARISONS_PER_SELECTOR;
        self.count_expanded(lengths.iter().fold(cost, |all, it| all.saturating_mul(*it.max(&1))))
    }

    /// Adds the rules of an entry. Returns true if they are narrower than its selectors.
    fn ssh_rules(&mut self, entry: &Entry<'_>, strict: &[&Entry<'_>]) -> Result<bool, String> {
        self.count_comparisons([entry.from.len(), entry.to.len(), entry.accounts.len()], strict)?;
        let mut rules = Vec::new();
        let mut notes = BTreeSet::new();
        for logins in Logins::combine([&entry.from, &entry.to], &entry.accounts) {
            let converted = self.ssh_account(entry.part, logins.from, logins.accounts);
            let Some((account, from)) = converted else { continue };
            if let Some(refusal) = logins.to.refusal(logins.from) {
                self.count_expanded(refusal.len())?;
                notes.insert(refusal);
                continue;
            }
            notes.extend(strict.iter().find(|it| logins.is_overruled(entry, it)).map(|other| {
                format!(
                    "SSH rule ssh-{} is narrowed, because in Tailscale the stricter rule ssh-{} \
                     can override it; check that the converted rules allow the logins that you \
                     need",
                    entry.number, other.number
                )
            }));
            for limits in logins.limit(entry, strict) {
                let selectors = logins.from.selectors.len() + logins.to.selectors.len();
                self.count_expanded(selectors + limits.except.len() + limits.to_except.len())?;
                rules.push(SshRule {
                    name: String::new(),
                    from: from.clone(),
                    except: limits.except.into_iter().collect(),
                    to: logins.to.selectors.clone(),
                    to_except: limits.to_except.into_iter().collect(),
                    accounts: vec![account.to_owned()],
                    check: limits.check_minutes.map(|minutes| check_text(minutes * 60_000)),
                    description: None,
                    line: entry.part.position.line,
                });
            }
        }

        self.add_ssh_rules(entry, rules);
        let is_narrowed = !notes.is_empty();
        notes.into_iter().for_each(|note| self.note(entry.part, note));
        Ok(is_narrowed)
    }

    fn add_ssh_rules(&mut self, entry: &Entry<'_>, rules: Vec<SshRule>) {
        let name = format!("ssh-{}", entry.number);
        if rules.is_empty() {
            self.note(
                entry.part,
                format!(
                    "SSH rule {name} is skipped: no login remains after conversion; if you need \
                     these logins, add an SSH rule after the import"
                ),
            );
        }
        let description = entry.part.description();
        let rules = merge(rules, |rule| &mut rule.accounts);
        let rules = merge(rules, |rule| &mut rule.to);
        for (number, rule) in (1..).zip(merge(rules, |rule| &mut rule.from)) {
            let name = if number == 1 { name.clone() } else { format!("{name}-{number}") };
            self.output.ssh.get_or_insert_default().push(SshRule {
                name,
                description: description.clone(),
                ..rule
            });
        }
    }

    fn ssh_test(&mut self, test: &'p SpannedValue, section: &Section<'_>) -> Result<(), String> {
        if let Some(field) = self.restricting_field(test.fields().unwrap_or_default(), TEST_FIELDS)
        {
            self.note(
                test,
                format!("this test is skipped: {field} has no equivalent in CVLAN's policy tests"),
            );
            return Ok(());
        }
        let from = self.ssh_end(test, Side::Source)?;
        let to = self.ssh_end(test, Side::Destination)?;
        for field in ["accept", "check", "deny"] {
            let accounts = Vec::from_iter(words(test, field).map(Accounts));
            self.count_comparisons([from.len(), to.len(), accounts.len()], &section.entries)?;
            for logins in Logins::combine([&from, &to], &accounts) {
                let Accounts(account) = logins.accounts;
                match section.expectation(field, logins) {
                    Some(expect) if logins.accounts.converted() == Some(account) => {
                        self.add_ssh_test(test.position.line, logins, expect)?;
                    }
                    _ => {
                        let why = "the converted rules may be stricter than Tailscale's for that \
                             login; check it with `cvlanctl policy who NODE --ssh ACCOUNT`";
                        self.note(test, format!("the SSH test of {account:?} is skipped: {why}"));
                    }
                }
            }
        }
        Ok(())
    }

    fn add_ssh_test(
        &mut self,
        line: u64,
        logins: Logins<'_>,
        expect: &'static str,
    ) -> Result<(), String> {
        for (from, to) in list_pairs(&logins.from.selectors, &logins.to.selectors) {
            self.count_expanded(from.len() + to.len())?;
            let ssh = Some(logins.accounts.0.to_owned());
            self.output.tests.push(Test { from, to, ports: Vec::new(), ssh, expect, line });
        }
        Ok(())
    }
}
