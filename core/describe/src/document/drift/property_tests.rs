//! Seeded histories of commits amid manual edits. The oracle knows only three exports: the agreed, the current and the next.

use super::skip_tests::delete_user;
use super::tests::{Pipeline as _, SECTIONS, checked, with_lines};
use crate::document::entries::{Entries, document_of, entries_of, route_key};
use crate::document::tests::{Documents as _, key, office, request};
use cvlan_core::rng::Rng;
use cvlan_core::settings::ResourceKind::{self, Cvlan, Group, Name, Node, Route, Rule, Service};
use cvlan_core::testing::fleet::update;
use cvlan_core::testing::{World, tenant, user_create};
use cvlan_proto::v1;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

const STEPS: usize = 60;
/// A manual rename turns one name of a pair into the other.
const NAMES: [(ResourceKind, [&str; 2]); 3] =
    [(Node, ["web", "www"]), (Node, ["printer", "plotter"]), (Group, ["ops", "sre"])];

const SETS: [&str; 3] = ["tags", "nodes", "users"];

/// The value of each setting, by entry and by field or member.
type Values = BTreeMap<(String, String), String>;

fn values_of(settings: &v1::Settings) -> Values {
    let mut values = Values::new();
    for ((kind, key), entry) in entries_of(settings) {
        let mut set = |part: String, value: &Value| {
            values.insert((format!("{kind:?} {key}"), part), value.to_string());
        };
        set(String::new(), &json!(true));
        for (field, value) in entry.as_object().unwrap() {
            match value {
                Value::Array(members) if SETS.contains(&&**field) => {
                    members.iter().for_each(|it| set(format!("{field}/{it}"), &json!(true)));
                }
                _ if [json!(""), json!([]), json!(false)].contains(value) => {}
                _ => set(field.clone(), value),
            }
        }
    }
    for (index, (kind, pair)) in NAMES.iter().enumerate() {
        let key = |name| (format!("{kind:?} {}", qualified(*kind, name)), String::new());
        // Copied lines may add one name beside the other, which is no rename.
        let names = Vec::from_iter(pair.iter().filter(|name| values.contains_key(&key(name))));
        if let [name] = names[..] {
            values.insert((format!("pair {index}"), String::new()), name.to_uppercase());
        }
    }
    values
}

fn qualified(kind: ResourceKind, name: &str) -> String {
    if kind == Node { format!("net/{name}") } else { name.to_owned() }
}

fn differences<'v>(a: &'v Values, b: &'v Values) -> BTreeSet<&'v (String, String)> {
    a.keys().chain(b.keys()).filter(|key| a.get(*key) != b.get(*key)).collect()
}

fn pick<T: Clone>(rng: &mut Rng, items: &[T]) -> T {
    items[rng.below(items.len() as u64) as usize].clone()
}

/// Makes one random edit, which may be invalid.
fn edit(rng: &mut Rng, settings: &v1::Settings) -> Option<v1::Settings> {
    let mut entries = entries_of(settings);
    let keys =
        |kind| Vec::from_iter(entries.keys().filter(|it| it.0 == kind).map(|it| it.1.clone()));
    let current = |index: usize| {
        let (kind, pair) = NAMES[index];
        let is_listed = keys(kind).contains(&qualified(kind, pair[1]));
        pair[usize::from(is_listed)]
    };
    let [web, printer, ops] = [0, 1, 2].map(current);
    let node = pick(rng, &[web, printer]);
    let selector = pick(
        rng,
        &[
            "any".into(),
            "tag:a".into(),
            format!("node:{node}"),
            format!("group:{ops}"),
            "user:bob".into(),
        ],
    );
    let ports = json!([pick(rng, &["tcp/22", "tcp/80", "db"])]);
    let rule = pick(rng, &["r1", "r2"]).to_owned();
    let text = json!(pick(rng, &["", "x", "y"]));
    let flag = json!(rng.below(2) == 0);
    let via = format!("net/{web}");
    let route = route_key("192.168.1.0/24", &via);
    let any_node = pick(rng, &keys(Node));
    let effect = pick(rng, &["allow", "deny"]);

    // An empty field creates or deletes the entry.
    let edits = [
        (Node, any_node.clone(), "tags", json!(pick(rng, &["a", "b"]))),
        (Node, any_node, "description", text.clone()),
        (Node, format!("net/{printer}"), "", json!({"key": key(100 + rng.below(100) as u8)})),
        (Node, "net/tv".into(), "", json!({"key": key(200 + rng.below(50) as u8)})),
        (Group, ops.into(), "", json!({"nodes": [format!("net/{node}")], "users": []})),
        (Group, ops.into(), "users", json!("bob")),
        (Group, ops.into(), "nodes", json!(format!("net/{node}"))),
        (Group, ops.into(), "description", text.clone()),
        (
            Rule,
            rule.clone(),
            "",
            json!({"name": rule, effect: ports, "from": [selector], "to": ["any"]}),
        ),
        (
            Rule,
            rule.clone(),
            "",
            json!({"name": rule, "allow": ["tcp/22"], "from": ["any"], "to": ["any"]}),
        ),
        (Rule, rule.clone(), effect, ports),
        (Rule, rule.clone(), "from", json!([selector])),
        (Rule, rule.clone(), "disabled", flag.clone()),
        (Rule, rule, "description", text),
        (Service, "db".into(), "", json!({"name": "db", "ports": ["tcp/5432"]})),
        (Service, "db".into(), "ports", json!([pick(rng, &["tcp/5432", "tcp/3306"])])),
        (
            Route,
            route.clone(),
            "",
            json!({"prefix": "192.168.1.0/24", "via": via, "masquerade": true}),
        ),
        (Route, route, "masquerade", flag.clone()),
        (Name, "net/files".into(), "", json!({"to": [web]})),
        (Name, "net/files".into(), "to", json!([pick(rng, &[web, "192.168.1.9"])])),
        (Cvlan, "net".into(), "selfService", flag),
        (Cvlan, "net".into(), "ipv4", json!(pick(rng, &["10.0.0.0/23", "10.0.0.0/22"]))),
    ];
    let (kind, key, field, value) = pick(rng, &edits);
    set(&mut entries, (kind, key), field, value)?;
    Some(with_policy(entries))
}

fn set(entries: &mut Entries, id: (ResourceKind, String), field: &str, value: Value) -> Option<()> {
    if field.is_empty() {
        if entries.remove(&id).is_none() {
            entries.insert(id, value);
        }
        return Some(());
    }
    let entry = entries.get_mut(&id)?.as_object_mut()?;
    if ["allow", "deny"].contains(&field) {
        entry.retain(|name, _| !["allow", "deny"].contains(&&**name));
    }
    let current = entry.entry(field).or_insert(json!([]));
    match current.as_array_mut().filter(|_| SETS.contains(&field)) {
        Some(members) if members.contains(&value) => members.retain(|it| *it != value),
        Some(members) => members.push(value),
        None => *current = value,
    }
    Some(())
}

fn with_policy(entries: Entries) -> v1::Settings {
    let mut settings = document_of(entries).unwrap();
    settings.policy.get_or_insert_default();
    settings
}

fn unchecked(settings: &v1::Settings) -> v1::ApplyRequest {
    request(json!(settings), &SECTIONS)
}

#[derive(Default, Debug)]
struct Coverage {
    successes_amid_edits: usize,
    copies: usize,
    overwrites: usize,
    new_owners: usize,
    leavers: usize,
    namesakes: usize,
}

struct History {
    rng: Rng,
    world: World,
    files: v1::Settings,
    /// The tenant after the last successful run. A commit has to be valid for it.
    reviewed: World,
    agreed: Values,
    /// `bob` was deleted since that run.
    has_leaver: bool,
}

impl History {
    fn new(seed: u64) -> Self {
        let mut world = office();
        world.ok(user_create(Some(1), 2, "bob", "member"));
        // The split DNS domains belong to another repository.
        let files = world.exported();
        world.run(&checked(&files)).unwrap();
        Self {
            rng: Rng(seed),
            reviewed: world.clone(),
            agreed: values_of(&world.exported()),
            has_leaver: false,
            world,
            files,
        }
    }

    fn commit(&mut self) {
        let files = edit(&mut self.rng, &self.files);
        if let Some(files) =
            files.filter(|it| self.reviewed.plan(tenant(1), &unchecked(it), true).is_ok())
        {
            self.files = files;
        }
    }

    fn edit_by_hand(&mut self) {
        let Some(edited) = edit(&mut self.rng, &self.world.exported()) else { return };
        // An invalid edit changes nothing.
        drop(self.world.run(&unchecked(&edited)));
    }

    fn rename_by_hand(&mut self) {
        let (kind, mut pair) = pick(&mut self.rng, &NAMES);
        let entries = entries_of(&self.world.exported());
        pair.sort_by_key(|name| !entries.contains_key(&(kind, qualified(kind, name))));
        let [old, new] = pair;
        if pair.map(|name| entries.contains_key(&(kind, qualified(kind, name)))) != [true, false] {
            return;
        }
        let section = if kind == Node { "nodes" } else { "groups" };
        let mut entry = json!({"was": old});
        if let Some(owner) = entries[&(kind, qualified(kind, old))].get("owner") {
            entry["owner"] = owner.clone();
        }
        self.world.run(&request(json!({section: {qualified(kind, new): entry}}), &[])).unwrap();
        let rename = |text: &String| text.replace(old, new);
        let renamed = self
            .agreed
            .iter()
            .map(|((entry, part), value)| ((rename(entry), rename(part)), rename(value)));
        self.agreed = renamed.collect();
    }

    fn hand_over(&mut self) {
        let (node, owner) =
            (pick(&mut self.rng, &[1, 2]), pick(&mut self.rng, &["", "ann", "bob"]));
        // The node or the user may be gone.
        drop(self.world.when(Default::default(), update(node, json!({"owner": owner}))));
    }

    fn has_bob(&self) -> bool {
        self.world.state.user_find(tenant(1), "bob").is_some()
    }

    /// Deletes `bob`, or creates another user with that name.
    fn replace_user(&mut self) {
        if let Some(bob) = self.world.state.user_find(tenant(1), "bob") {
            // An export shows the id in the rules that had the name.
            let id = format!("user:{}", bob.id);
            self.agreed.values_mut().for_each(|it| *it = it.replace("user:bob", &id));
            self.world.ok(delete_user(&self.world, "bob"));
            self.has_leaver = true;
        }
        if self.rng.below(2) == 0 {
            self.world.ok(user_create(Some(1), self.world.seq.into(), "bob", "basic"));
        }
    }

    fn run_other_repository(&mut self) {
        let server = pick(&mut self.rng, &["192.0.2.1", "192.0.2.2"]);
        let other =
            request(json!({"domains": {"net/corp.example": {"servers": [server]}}}), &["domains"]);
        self.world.run(&v1::ApplyRequest { fail_on_drift: Some(true), ..other }).unwrap();
        let values = values_of(&self.world.exported());
        self.agreed
            .extend(values.into_iter().filter(|((entry, _), _)| entry.starts_with("Domain")));
    }

    fn run_pipeline(&mut self, coverage: &mut Coverage) {
        let current = values_of(&self.world.exported());
        let agreed = self.agreed.clone();
        let mut edits = differences(&agreed, &current);
        // A deletion is no rename.
        edits.retain(|key| !key.0.starts_with("pair") || current.contains_key(key));
        if let Err(error) = self.world.run(&checked(&self.files)) {
            let drift = error.drift.unwrap_or_else(|| panic!("{:?}", error.rejection));
            let stated = values_of(&self.files);
            let is_contested = |key: &&(String, String)| {
                stated.get(*key) != current.get(*key)
                    || !stated.contains_key(&(key.0.clone(), String::new()))
            };
            let names_leaver = self.has_leaver && json!(self.files).to_string().contains("bob");
            assert!(
                names_leaver || edits.iter().any(is_contested),
                "no edit explains {}",
                json!(drift)
            );
            coverage.new_owners += usize::from(json!(drift.edits).to_string().contains("owner"));
            coverage.leavers += usize::from(names_leaver && !self.has_bob());
            coverage.namesakes += usize::from(names_leaver && self.has_bob());
            // No plan brings a user back.
            if self.rng.below(4) == 0 && (self.has_bob() || !names_leaver) && self.overwrite(&drift)
            {
                coverage.overwrites += 1;
                return self.agree(&current);
            }
            self.files = with_lines(&self.files, &drift);
            let copied = self.world.run(&checked(&self.files));
            assert!(copied.is_ok(), "{copied:?} after copying {}", json!(drift));
            coverage.copies += 1;
        } else if !edits.is_empty() {
            coverage.successes_amid_edits += 1;
        }
        let next = values_of(&self.world.exported());
        let mut lost = &edits & &differences(&current, &next);
        lost.retain(|key| !key.0.starts_with("pair") || next.contains_key(key));
        assert!(lost.is_empty(), "lost {lost:?}");
        let mut inherited =
            differences(&current, &next).into_iter().filter_map(|it| next.get_key_value(it));
        let is_bobs = |value| self.has_leaver && format!("{value:?}").contains("bob");
        assert_eq!(inherited.find(|it| is_bobs(*it)), None);
        self.agree(&current);
    }

    /// Returns false if the files cannot undo an edit, such as a wider range.
    fn overwrite(&mut self, drift: &v1::Drift) -> bool {
        let events = Vec::from_iter(drift.edits.iter().map(|it| it.event.to_string()));
        let naming = |events: &[String]| v1::ApplyRequest {
            overwrite: Some(events.to_vec().into()),
            ..checked(&self.files)
        };
        assert!(self.world.run(&naming(&events[1..])).is_err());
        let result = self.world.run(&naming(&events));
        assert!(
            result.as_ref().err().is_none_or(|it| it.rejection.code == "settings_immutable"),
            "{result:?}"
        );
        result.is_ok()
    }

    /// Checks that the tenant equals the files. An edit of a field that they omit remains an edit, unlike the
    /// values that a resource got with its creation.
    fn agree(&mut self, before: &Values) {
        let plan = self.world.plan(tenant(1), &unchecked(&self.files), true).unwrap();
        assert_eq!(plan.items, []);
        let is_skip = |code: &str| ["owner_differs", "user_not_found"].contains(&code);
        assert!(!plan.notes.iter().any(|it| is_skip(&it.code)), "{:?}", plan.notes);
        self.has_leaver = false;
        let next = values_of(&self.world.exported());
        let entries = entries_of(&self.files).into_iter();
        let entries =
            BTreeMap::from_iter(entries.map(|((kind, key), it)| (format!("{kind:?} {key}"), it)));
        let agreed = self.agreed.clone();
        let is_omitted = |key @ (entry, part): &(String, String)| {
            let field = part.split('/').next().unwrap();
            let is_from_creation = ["ipv4", "ipv6", "status"].contains(&field)
                && !agreed.contains_key(&(entry.clone(), String::new()));
            let is_unchanged = before.get(key) == next.get(key) && !is_from_creation;
            is_unchanged
                && !field.is_empty()
                && entries.get(entry).is_some_and(|it| it.get(field).is_none())
        };
        self.agreed.retain(|key, _| is_omitted(key));
        self.agreed.extend(next.clone().into_iter().filter(|(key, _)| !is_omitted(key)));
        self.reviewed = self.world.clone();
    }
}

/// With `is_traced`, prints each step with its changes of the files and of the tenant.
fn run_history(seed: u64, coverage: &mut Coverage, is_traced: bool) {
    let mut history = History::new(seed);
    let read = |it: &History| [values_of(&it.files), values_of(&it.world.exported())];
    for _ in 0..STEPS {
        let before = is_traced.then(|| read(&history));
        let step = history.rng.below(23);
        match step {
            0..7 => history.commit(),
            7..14 => history.edit_by_hand(),
            14 => history.rename_by_hand(),
            15 => history.run_other_repository(),
            16 => history.world.restart(),
            17 | 18 => history.hand_over(),
            19 => history.replace_user(),
            _ => history.run_pipeline(coverage),
        }
        let Some(before) = before else { continue };
        eprintln!("seed {seed}, a step of kind {step}");
        for ((side, old), new) in ["files", "tenant"].iter().zip(&before).zip(&read(&history)) {
            for key in differences(old, new) {
                eprintln!("  {side}: {key:?} = {:?}", new.get(key));
            }
        }
    }
}

#[test]
fn a_run_fails_or_makes_the_tenant_equal_to_the_files_and_loses_no_edit_in_soak() {
    let seeds = if std::env::var_os("CVLAN_SOAK").is_some() { 300 } else { 18 };
    let mut coverage = Coverage::default();
    let failed = Vec::from_iter((0..seeds).filter(|seed| {
        catch_unwind(AssertUnwindSafe(|| run_history(*seed, &mut coverage, false))).is_err()
    }));
    if let Some(seed) = failed.first() {
        let _ = catch_unwind(|| run_history(*seed, &mut Coverage::default(), true));
    }
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
    let Coverage { successes_amid_edits, copies, overwrites, new_owners, leavers, namesakes } =
        coverage;
    assert!(new_owners >= 3 && leavers >= 3 && namesakes >= 3, "{coverage:?}");
    assert!(successes_amid_edits >= 3 && copies >= 20 && overwrites >= 3, "{coverage:?}");
}
