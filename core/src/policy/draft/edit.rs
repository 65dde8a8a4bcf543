//! Changes the stated fields of existing rules, and keeps the others.

use super::{RuleParser, check_count, check_list, parse_description, rule_not_found};
use crate::name::name_check;
use crate::policy::invalid::FieldError;
use crate::policy::rule::{Effect, RULES_MAX, Rule};
use crate::rejection::Rejection;
use cvlan_proto::v1;
use std::sync::Arc;

pub(super) const NAME_IN_USE: &str = "another rule has the same name; choose a different one";

impl RuleParser<'_> {
    pub(super) fn edit_rules(
        &self,
        rules: &mut [Arc<Rule>],
        edits: &[v1::PolicyRuleEdit],
    ) -> Result<(), Rejection> {
        check_count("rules", edits.len(), RULES_MAX)?;
        for edit in edits {
            let is_taken =
                |name: &String| *name != edit.name && rules.iter().any(|it| *it.name == **name);
            if edit.new_name.as_ref().is_some_and(is_taken) {
                return Err(FieldError::new("newName", NAME_IN_USE).named("rule", &edit.name));
            }
            let rule = rules.iter_mut().find(|rule| *rule.name == *edit.name);
            let rule = Arc::make_mut(rule.ok_or_else(|| rule_not_found(&edit.name))?);
            self.edit_access_rule(rule, edit).map_err(|it| it.named("rule", &edit.name))?;
        }
        Ok(())
    }

    fn edit_access_rule(
        &self,
        rule: &mut Rule,
        edit: &v1::PolicyRuleEdit,
    ) -> Result<(), FieldError> {
        if edit.r#as.is_some() || edit.check.is_some() {
            return Err(FieldError::new("", "only an SSH rule has `as` and `check`"));
        }
        if let Some(text) = &edit.effect {
            let invalid =
                || FieldError::new("effect", format!("effect is {text:?}; use allow or deny"));
            rule.effect = Effect::of(text).ok_or_else(invalid)?;
        }
        if let Some(ports) = &edit.ports {
            rule.ports = self.ports("ports", &Vec::from(ports.clone()))?;
        }
        self.edit_common_fields(rule, edit)
    }

    /// The fields that access rules and SSH rules share.
    pub(super) fn edit_common_fields(
        &self,
        rule: &mut Rule,
        edit: &v1::PolicyRuleEdit,
    ) -> Result<(), FieldError> {
        let (from, to) = (&mut rule.pairs.from, &mut rule.pairs.to);
        for (field, texts, selectors, may_be_empty) in [
            ("from", &edit.from, &mut from.any_of, false),
            ("except", &edit.except, &mut from.except, true),
            ("to", &edit.to, &mut to.any_of, false),
            ("toExcept", &edit.to_except, &mut to.except, true),
        ] {
            let Some(texts) = texts.clone().map(Vec::<String>::from) else { continue };
            if !may_be_empty || !texts.is_empty() {
                check_list(field, &texts, "use any to match all machines")?;
            }
            *selectors = self.selectors(field, &texts)?;
        }
        if let Some(name) = &edit.new_name {
            name_check("rule", name).map_err(|it| FieldError::new("newName", it.detail))?;
            rule.name = name.as_str().into();
        }
        if let Some(text) = &edit.description {
            rule.description = parse_description(text)?;
        }
        if let Some(seconds) = edit.expires_in_seconds {
            rule.until_ms =
                (seconds > 0).then(|| self.now_ms.saturating_add(seconds.saturating_mul(1000)));
        }
        rule.is_disabled = edit.disabled.unwrap_or(rule.is_disabled);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::id::Seq;
    use crate::policy::draft::Draft;
    use crate::policy::rule::Policy;
    use crate::policy::selector::Term;
    use crate::testing::policy::{names, policy, rule, world};
    use serde_json::{Value, from_value, json};

    const CONTRACT: &str = "contract allow tcp/443 from any except tag:guest to tag:db";

    /// The rules that the request writes, or the code of its rejection.
    fn written(request: Value) -> Result<Value, &'static str> {
        let mut policy =
            Policy { revision: Seq(1), ..policy(&[CONTRACT, "db deny all from any to any"]) };
        for (number, rule) in policy.rules.clone() {
            let until_ms = (&*rule.name == "contract").then_some(9_000);
            policy.insert_rule(number, crate::policy::rule::Rule { until_ms, ..(*rule).clone() });
        }
        let draft = Draft::updated(&names(&world(), &policy), &from_value(request).unwrap(), 1_000);
        let after = policy.with(&draft.map_err(|it| it.code)?.change(&policy).unwrap_or_default());
        let new = after.all_rules().filter(|it| policy.all_rules().all(|old| old != *it));
        Ok(json!(Vec::from_iter(new.map(|it| it.to_proto(Term::to_string)))))
    }

    #[test]
    fn an_edit_keeps_the_fields_that_it_does_not_state() {
        let edit = |mut fields: Value| {
            fields["name"] = json!("contract");
            written(json!({"editRules": [fields]})).map(|it| it[0].clone())
        };
        let ports = edit(json!({"ports": ["443", "8443"]})).unwrap();
        assert_eq!(ports["allow"], json!(["tcp/443", "tcp/8443"]));
        assert_eq!(
            (&ports["except"], &ports["until"]),
            (&json!(["tag:guest"]), &json!("1970-01-01T00:00:09Z"))
        );

        let other =
            json!({"newName": "ban", "effect": "deny", "except": [], "expiresInSeconds": 0});
        assert_eq!(edit(other), Ok(json!(rule("ban deny tcp/443 from any to tag:db"))));
        for invalid in [json!({"from": []}), json!({"newName": "db"}), json!({"as": ["root"]})] {
            assert_eq!(edit(invalid), Err("policy_invalid"));
        }
    }

    #[test]
    fn a_name_in_use_is_refused_unless_its_rule_is_identical_or_replaced() {
        let set =
            |text, replace: bool| written(json!({"setRules": [rule(text)], "replace": replace}));
        assert_eq!(set("db deny all from any to any", false), Ok(json!([])));
        assert_eq!(set("db allow all from any to any", false), Err("rule_exists"));
        assert_eq!(set(CONTRACT, false), Err("rule_exists"), "it would lose its end");
        assert_eq!(set(CONTRACT, true), Ok(json!([rule(CONTRACT)])));
    }
}
