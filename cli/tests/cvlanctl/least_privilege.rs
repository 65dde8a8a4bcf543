//! Replay, usage and suggestions, and the guide `docs/least-privilege.md` as it is printed.

use crate::common::{Controller, Shell, cells, overwrite_all};
use cvlan_proto::v1::FlowRecord;
use cvlan_testkit::{FlowReporter, flow_record, http_client};
use serde_json::{Value, json};
use std::process::Command;

const GUIDE: &str = include_str!("../../../docs/least-privilege.md");

/// The machines `web` and `db`, and Ann's `laptop`.
struct Office {
    controller: Controller,
    admin: Shell,
    machines: Vec<FlowReporter>,
}

impl Office {
    async fn start() -> Self {
        let controller = Controller::start();
        let admin = Shell::admin(&controller);
        admin.run("tenant create acme").ok();
        admin.run("cvlan create office").ok();
        let token = admin.run("token create --expires 1h --max-uses 3 -o name").ok().out;
        let mut machines = Vec::new();
        for name in ["web", "db", "laptop"] {
            machines.push(FlowReporter::enrol(&controller.member, token.trim(), name).await);
        }
        let user = ["-t", "acme", "user", "create", "ann", "--role", "basic", "--password-stdin"];
        admin.with_stdin(&user, "correct horse battery staple").ok();
        admin.run("node update laptop --owner ann").ok();
        Self { controller, admin, machines }
    }

    async fn with_traffic() -> Self {
        let office = Self::start().await;
        office.admin.run("node update web --add-tag web").ok();
        office.admin.run("node update db --add-tag db").ok();
        office.admin.run("cvlan update office --flow-logs on").ok();
        office.report_traffic().await;
        office
    }

    async fn report_traffic(&self) {
        let [web, db, laptop] = &self.machines[..] else { unreachable!() };
        for (from, to, port, connections) in
            [(web, db, 5432, 8214), (laptop, web, 443, 310), (laptop, db, 22, 2)]
        {
            let record = FlowRecord { connections, ..flow_record(from.end(), to.end(), port) };
            to.report(&self.controller.member, vec![record]).await;
        }
    }

    async fn report_denial(&self) {
        let [web, db, _] = &self.machines[..] else { unreachable!() };
        let record = FlowRecord { denied: true, ..flow_record(web.end(), db.end(), 6379) };
        web.report(&self.controller.member, vec![record]).await;
    }

    /// Returns the file's path.
    fn write(&self, name: &str, text: &str) -> String {
        let path = self.admin.dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    }

    /// Runs a line in `sh`, and returns its stdout.
    fn type_line(&self, line: &str) -> String {
        let script = format!(r#"cvlanctl() {{ "$0" "$@"; }}; {line}"#);
        let mut shell = Command::new("sh");
        shell.args(["-c", &script, env!("CARGO_BIN_EXE_cvlanctl")]);
        for (name, value) in self.admin.command(&[]).get_envs() {
            shell.env_remove(name).envs(value.map(|value| (name, value)));
        }
        let output = shell.current_dir(self.admin.dir.path()).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

/// The words of an output, without dates and times.
fn timeless(text: &str) -> String {
    let is_time = |word: &&str| {
        let shape = word.replace(|c: char| c.is_ascii_digit(), "0");
        ["0000-00-00", "00:00:00Z"].contains(&shape.as_str())
    };
    Vec::from_iter(text.split_whitespace().filter(|word| !is_time(word))).join(" ")
}

/// `web db tcp/5432` for each conversation, sorted.
fn conversations(list: &Value) -> Vec<String> {
    let text = |it: &Value| format!("{} {} {}", it["from"]["name"], it["to"]["name"], it["port"]);
    let mut all =
        Vec::from_iter(list.as_array().unwrap().iter().map(|it| text(it).replace('"', "")));
    all.sort();
    all
}

#[tokio::test]
async fn the_guide_works_as_printed() {
    let office = Office::start().await;
    let examples = GUIDE.split("```").skip(1).step_by(2);
    for step in examples.flat_map(|example| example.split("\n$ ").skip(1)) {
        let (line, printed) = step.split_once('\n').unwrap_or((step, ""));
        let output = office.type_line(line);
        if printed.is_empty() || printed.contains('…') {
            let has = |part| timeless(&output).contains(&timeless(part));
            assert!(printed.split('…').all(has), "{line}:\n{output}");
        } else {
            assert_eq!(timeless(&output), timeless(printed), "{line}");
        }

        if line.contains("--flow-logs on") {
            office.report_traffic().await;
        } else if line.contains("policy apply") {
            office.report_denial().await;
        }
    }
    assert_eq!(office.admin.run("policy explain laptop db tcp/22 -o name").ok().out, "deny\n");
}

#[tokio::test]
async fn a_plan_replays_changes_of_tags_and_counts_deleted_nodes() {
    let office = Office::with_traffic().await;
    let admin = &office.admin;
    let suggested = office.write("policy.yaml", &admin.run("policy suggest").ok().out);
    admin.run(&format!("policy apply -f {suggested}")).ok();
    office.report_denial().await;
    admin.run("node delete web --yes").ok();

    let wider = office.write("wider.yaml", "rules: [{name: a, allow: all, from: any, to: any}]");
    let preview = admin.run(&format!("policy preview -f {wider} -o json")).json();
    assert_eq!(conversations(&preview["replay"]["unblocked"]), ["web db tcp/6379"]);
    assert_eq!(preview["replay"]["blockedCount"], 0);

    let untagged = office.write("nodes.yaml", "nodes: {office/db: {tags: []}}");
    let saved = office.write("plan.json", "");
    let plan = admin.run(&format!("plan {untagged} --out {saved} {}", overwrite_all()));
    let rows = cells(&plan.out);
    let row = ["blocked", "web (deleted)", "-", "db", "tcp/5432", "8214"].map(String::from);
    assert!(rows.iter().any(|it| it.starts_with(&row)), "{plan:?}");
    assert!(plan.err.contains("2 would be blocked, 0 newly allowed"), "{plan:?}");

    let applied = admin.run(&format!("apply {saved} --yes --replay 1d --confirm-within 1h")).ok();
    assert!(applied.err.contains("2 would be blocked"), "{applied:?}");
}

#[tokio::test]
async fn a_replay_sums_a_scan_unless_it_lists_all() {
    let office = Office::with_traffic().await;
    let [_, db, laptop] = &office.machines[..] else { unreachable!() };
    let probes = (1000..1200).map(|port| FlowRecord {
        packets_sent: 1,
        packets_received: 0,
        bytes_received: 0,
        ..flow_record(laptop.end(), db.end(), port)
    });
    db.report(&office.controller.member, probes.collect()).await;

    let file = office.write("closed.yaml", "policy: {rules: []}");
    for command in [format!("policy preview -f {file}"), format!("plan {file}")] {
        let run = |flags: &str| office.admin.run(&format!("{command} {flags}"));
        let summed = run("--replay 1d");
        assert_eq!(summed.out.matches("\nblocked ").count(), 4, "{summed:?}");
        assert!(summed.out.contains("scan (200 probes)") && summed.err.contains("--replay-all"));
        assert_eq!(run("--replay-all").out.matches("\nblocked ").count(), 203);
        assert_eq!(run("--replay-all -o json").out.matches(r#""probe": true"#).count(), 200);
    }
}

#[tokio::test]
async fn a_deletion_is_replayed_before_its_prompt_and_needs_no_flows_scope() {
    let office = Office::with_traffic().await;
    let asked = office.admin.run("policy delete within-cvlan");
    assert!(asked.exit == 2 && asked.out.is_empty(), "{asked:?}");
    assert!(asked.err.contains("would be blocked: web to db, tcp/5432"), "{asked:?}");

    let create = "-t acme api-key create ci --role tenantadmin --scope network -o name";
    let key = office.admin.run(create).ok().out;
    let deleted = office.admin.with_key(key.trim(), "policy delete within-cvlan --yes").ok();
    assert!(deleted.out.is_empty() && !deleted.err.contains("replay"), "{deleted:?}");
}

#[tokio::test]
async fn the_start_of_recording_is_shown_once_and_is_no_warning() {
    let office = Office::with_traffic().await;
    office.admin.run("cvlan create lab").ok();
    let preview = format!("policy preview -f {}", office.write("closed.yaml", "rules: []"));
    for line in ["flows", "policy show --usage", "policy suggest", preview.as_str()] {
        let output = office.admin.run(line).ok();
        let lines = output.out.lines().chain(output.err.lines());
        let starts = Vec::from_iter(lines.filter(|it| it.contains("recorded since")));
        assert!(starts.len() == 1 && !starts[0].to_lowercase().contains("warning"), "{output:?}");
        assert!(!format!("{output:?}").contains("has no flow logs"), "{output:?}");
        assert!(format!("{output:?}").contains("flow logs were off in lab"), "{output:?}");
    }
}

#[tokio::test]
async fn only_a_reader_of_flow_logs_gets_a_replay() {
    let office = Office::with_traffic().await;
    let admin = &office.admin;
    let file = office.write("closed.yaml", "policy: {rules: []}");
    let key = admin.run("-t acme api-key create ci --role member -o name").ok().out;
    let member = |line: &str| admin.with_key(key.trim(), line);

    for command in [format!("policy preview -f {file} -o json"), format!("plan {file} -o json")] {
        assert!(admin.run(&command).out.contains(r#""blockedCount": 3"#));
        let off = format!("{command} --replay off");
        for output in [admin.run(&off), member(&off), member(&command)] {
            assert!(output.out.contains("losses") && !output.out.contains("replay"), "{output:?}");
        }
        member(&format!("{command} --replay 7d")).fails(1, "cannot read flow logs");
        admin.run(&format!("{command} --replay 2999-01-01")).fails(1, "a past time, or off");
    }
    member("policy suggest").fails(1, "(forbidden)");
    member("policy show --usage").fails(1, "(forbidden)");
    assert_eq!(admin.run("policy show --since 7d").exit, 2);
}

#[tokio::test]
async fn a_cvlan_without_flow_logs_keeps_its_access() {
    let office = Office::with_traffic().await;
    office.admin.run("cvlan create lab").ok();
    let suggested = office.admin.run("policy suggest").ok();
    let warning = "rules kept for CVLANs without complete flow logs: within-cvlan-unlogged";
    assert!(suggested.err.contains(warning), "{suggested:?}");
    assert!(suggested.out.contains(&format!("# Warning: {warning}\n")), "{suggested:?}");

    let file = office.write("policy.yaml", &suggested.out);
    let preview = office.admin.run(&format!("policy preview -f {file} -o json")).json();
    assert_eq!(preview["pairsGaining"], "0");
    assert_eq!(preview["replay"]["blockedCount"], 0);
    assert_eq!(preview["replay"]["coverage"]["cvlansOff"][0], "lab");
}

#[tokio::test]
async fn a_preview_works_without_the_store_and_says_so() {
    let mut office = Office::with_traffic().await;
    office.controller.kill();
    let store = office.controller.data().join("observations");
    std::fs::remove_dir_all(&store).unwrap();
    std::fs::write(&store, "not a directory").unwrap();
    office.controller.start_again();

    let preview = format!("policy preview -f {}", office.write("closed.yaml", "rules: []"));
    let shown = office.admin.run(&preview).ok();
    assert!(shown.out.contains("loses"), "{shown:?}");
    assert!(shown.err.contains("warning: the recorded traffic was not replayed"), "{shown:?}");
    office.admin.run(&format!("{preview} --replay 7d")).fails(1, "(observations_unavailable)");
}

#[tokio::test]
async fn an_older_cvlanctl_gets_a_plan_without_the_field_that_it_refuses() {
    let Office { controller, admin, .. } = Office::with_traffic().await;
    let key = admin.run("-t acme api-key create ci --role tenantadmin -o name").ok().out;
    let http = http_client(&std::fs::read_to_string(controller.data().join("ca.pem")).unwrap());
    let body = json!({"settings": {"policy": {"rules": []}}});
    for (agent, has_replay) in [("cvlanctl/0.3.0", false), ("cvlanctl/0.4.0", true)] {
        let request = http.post(format!("{}/api/v1/tenants/acme/plan", controller.url));
        let request = request.bearer_auth(key.trim()).header("user-agent", agent).json(&body);
        let plan: Value = request.send().await.unwrap().json().await.unwrap();
        assert_eq!(plan["access"]["pairsLosing"], "6", "{plan}");
        assert_eq!(plan["access"].get("replay").is_some(), has_replay, "{agent}");
    }
}
