//! `cvlanctl revert`: undoes a change, or restores a resource or a tenant to an earlier moment.

use crate::Global;
use crate::api::client::Client;
use crate::clock::{moment, rfc_3339};
use crate::commands::change_plan::{Safeguards, print_plan};
use crate::commands::settings::drift::{self, Overwrite};
use crate::failure::Failure;
use crate::output::print::{Format, is_interactive, print_message, sanitize};
use crate::output::prompt::confirm;
use clap::Args;
use cvlan_core::settings::ResourceKind;
use cvlan_operations::ChangeRevert;
use cvlan_proto::{Timestamp, v1};

/// The resource types that are followed by a name.
fn nouns() -> Vec<&'static str> {
    let kinds = ResourceKind::ALL
        .iter()
        .filter(|kind| kind.resource().find.is_some() && **kind != ResourceKind::Policy);
    kinds.map(|kind| kind.as_str()).collect()
}

/// `cvlanctl revert`
#[derive(Args)]
#[command(
    override_usage = "cvlanctl revert [OPTIONS] EVENT\n       \
        cvlanctl revert [OPTIONS] [NOUN NAME | policy] --to MOMENT",
    after_help = "\
Examples:
  cvlanctl history --search db                find the number of a change
  cvlanctl revert 4711                        undo that change
  cvlanctl revert node web-1 --to 2h          restore a node, even if deleted
  cvlanctl revert policy --to 3d              the rules as they were
  cvlanctl revert --to 'yesterday 18:00'      the whole tenant
  cvlanctl revert 4711 --yes --max-lost 0     only if no node loses access

The command prints its plan, and then asks. Without a terminal it only prints, unless you add --yes.
A revert of the tenant or the policy fails if it would give back access that a later change took away. \
Name those changes with --overwrite.
A revert is a new change, which can be reverted too. Lines that start with ! name what is not restored \
exactly. Tokens, API keys, passwords, deleted users and the secrets of sites are never restored.

docs/undo.md explains which undo command to use when."
)]
pub struct Revert {
    /// What to revert: an event number from `cvlanctl history`, the word policy, or a type of resource: node,
    /// cvlan, group, route, gateway, site, name, domain, user, rule, ssh-rule, service, subnet or tenant
    #[arg(value_name = "EVENT|NOUN")]
    subject: Option<String>,
    /// Id or name of the resource; if it was renamed, its name at the moment of --to also works
    #[arg(add = crate::complete::targets())]
    name: Option<String>,
    /// Restore the settings of this moment: an event number, a time, or an age such as 2h
    #[arg(long, value_name = "MOMENT", value_parser = moment)]
    to: Option<String>,
    /// With EVENT: also discard later edits of its fields
    #[arg(long, conflicts_with = "to")]
    force: bool,
    /// With --to: also delete resources that were created after that moment, except enrolled machines. Newer rules
    /// are always deleted
    #[arg(long, requires = "to")]
    prune: bool,
    #[command(flatten)]
    overwrite: Overwrite,
    #[command(flatten)]
    safeguards: Safeguards,
    /// Refuse the revert if more than N pairs of nodes lose access
    #[arg(long, value_name = "N")]
    max_lost: Option<u64>,
    /// Show what would change, and change nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Apply the plan without asking
    #[arg(short, long)]
    yes: bool,
}

impl Revert {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        let request = self.request()?;
        let client = &mut Client::open(global)?;
        let t = &*client.select_tenant(global).await?;
        let explain = |failure| drift::report(global, &self.overwrite.events(), failure);
        let plan = client.call(ChangeRevert { t }, &request).await.map_err(explain)?.message;
        let applies = !plan.changes.is_empty() && !self.dry_run && (self.yes || is_interactive());
        // A script gets one document: the result, or the plan if nothing is applied.
        let prints_result =
            applies && self.yes && matches!(global.output, Format::Json | Format::Yaml);
        if !prints_result {
            print_message(&sanitize(&heading(&plan)));
            print_plan(global, &plan)?;
        }

        if plan.changes.is_empty() {
            return self.check_nothing_left_out(&plan);
        }
        if !applies {
            print_message("nothing was changed; add --yes to apply this plan");
            return Ok(());
        }
        confirm("Apply this revert", self.yes)?;
        let request = v1::RevertRequest {
            dry_run: false,
            planned_at: plan.planned_at,
            to: plan.to.map(|moment| moment.seq.to_string()).unwrap_or_default(),
            ..request
        };
        let result = client.call(ChangeRevert { t }, &request).await?.message;
        let number = result.first_seq;
        if prints_result {
            // A response that is replayed after a retry has no notes.
            print_plan(global, &v1::ChangePlan { notes: plan.notes, ..result })?;
        }
        print_message(&match global.confirm_within {
            Some(_) => format!("reverted as change {number}"),
            None => format!("reverted as change {number}; `cvlanctl revert {number}` undoes it"),
        });
        Ok(())
    }

    /// The request for the dry run.
    fn request(&self) -> Result<v1::RevertRequest, Failure> {
        let Self { force, prune, max_lost, .. } = *self;
        let [subject, name, to] =
            [&self.subject, &self.name, &self.to].map(|text| text.clone().unwrap_or_default());

        let request = v1::RevertRequest {
            force,
            prune,
            max_lost,
            max_gained: self.safeguards.max_gained,
            undo_revocations: self.safeguards.undo_revocations(),
            overwrite: self.overwrite.events(),
            dry_run: true,
            ..Default::default()
        };
        let event = subject.trim_start_matches('#').parse::<u64>().ok().filter(|seq| *seq > 0);
        let kind = subject.replace('-', "_");
        let is_noun = nouns().contains(&kind.as_str());
        let mistake = match event {
            Some(event) if name.is_empty() && to.is_empty() => {
                return Ok(v1::RevertRequest { event, ..request });
            }
            Some(_) if to.is_empty() => "revert one change at a time".to_owned(),
            Some(_) => "specify either an event number or --to, not both".to_owned(),
            None if self.subject.is_none() && to.is_empty() => {
                "specify the number of a change, or a moment with --to".to_owned()
            }
            None if self.subject.is_some() && !is_noun && subject != "policy" => format!(
                "{subject:?} is neither an event number nor one of policy, {}",
                nouns().join(", ")
            ),
            None if is_noun && name.is_empty() => format!("specify the name of the {subject}"),
            None if !is_noun && !name.is_empty() => {
                "policy takes no name; use `revert rule NAME` for one rule".to_owned()
            }
            None if to.is_empty() => "specify the moment to restore with --to".to_owned(),
            None => return Ok(v1::RevertRequest { kind, name, to, ..request }),
        };
        Err(Failure::usage(mistake).hint("`cvlanctl revert --help` has examples"))
    }

    /// A script must notice that the change it named is still in force.
    fn check_nothing_left_out(&self, plan: &v1::ChangePlan) -> Result<(), Failure> {
        let mut left_out = plan.notes.iter().filter(|note| note.code != "kept").peekable();
        if !self.yes || self.subject.is_none() || left_out.peek().is_none() {
            return Ok(());
        }
        let failure = Failure::new("nothing_reverted", "no part of this revert can be applied");
        Err(match left_out.any(|note| note.code == "changed_since") {
            true => {
                failure.hint("add --force to also revert fields that a later change has edited")
            }
            false => failure,
        })
    }
}

/// Names the change or the moment, so that a mistyped number is noticed.
fn heading(plan: &v1::ChangePlan) -> String {
    let time = |time: Option<Timestamp>| {
        rfc_3339(Timestamp { nanos: 0, ..time.unwrap_or_default() }).replace('T', " ")
    };
    match (&plan.reverts, &plan.to) {
        (Some(change), _) => {
            let actor = change.actor.clone().unwrap_or_default();
            let author = if actor.name.is_empty() { actor.kind } else { actor.name };
            let reason = match change.reason.as_str() {
                "" => String::new(),
                reason => format!(", reason: {reason}"),
            };
            format!("revert of change {} by {author} at {}{reason}", change.seq, time(change.time))
        }
        (None, Some(moment)) => format!("revert to event {} at {}", moment.seq, time(moment.time)),
        (None, None) => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        revert: Revert,
    }

    #[test]
    fn arguments_select_a_command_a_resource_or_the_tenant() {
        let parse = |line: &str| {
            let command = Command::try_parse_from(format!("revert {line}").split_whitespace());
            let request = command.ok()?.revert.request().ok()?;
            Some(format!("{}|{}|{}|{}", request.event, request.kind, request.name, request.to))
        };
        for (line, expected) in [
            ("47 --force", Some("47|||")),
            ("node db --to 2h --prune", Some("0|node|db|2h")),
            ("policy --to 12", Some("0|policy||12")),
            ("--to 3d", Some("0|||3d")),
            ("", None),
            ("0 --to 2h", None),
            ("47 48", None),
            ("47 --to 2h", None),
            ("47 --prune", None),
            ("db --to 2h", None),
            ("node --to 2h", None),
            ("node db", None),
            ("policy ssh --to 2h", None),
            ("--to 2h --force", None),
        ] {
            assert_eq!(parse(line).as_deref(), expected, "{line}");
        }
    }
}
