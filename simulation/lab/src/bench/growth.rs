//! `growth`: what everyday commands cost a controller in a varied tenant, and in one of ten times the size.
//!
//! A tenant of N nodes has N users, N/10 rules and connected agents, N/50 tests, and N/100 groups, routes and DNS records.
//! Nearly every node is a class of its own. A command's cost includes sending its effect to the agents.

use super::machines::ConnectedFleet;
use super::process::{Controller, headers};
use super::{Bench, Sample, on_tokio};
use anyhow::{Context, bail, ensure};
use cvlan_core::rng::Rng;
use cvlan_testkit::{program, wg_key};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Nodes of the larger tenant, unless `CVLAN_GROWTH_NODES` is set.
const NODES: usize = 10_000;
const FACTOR: usize = 10;
const CONCURRENT_REQUESTS: usize = 32;
const NODES_PER_APPLY: usize = 2_000;
/// The everyday commands write fewer events than this.
const EVERYDAY_EVENTS_MAX: usize = 1_000;
/// The resolution of a process's CPU time.
const TICK: Duration = Duration::from_millis(10);
/// A smaller cost counts as this, so that only a command of over 0.1 s can have a ratio above 20.
const COST_MIN: Duration = Duration::from_millis(5);
/// The controller is idle if it uses at most one tick in this time.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// The agents are idle if they read at most this much in [`IDLE_INTERVAL`]. Heartbeats never stop.
const IDLE_BYTES_MAX: usize = 64 << 10;
/// The exit status of `cvlanctl plan` if there are changes.
const HAS_CHANGES: i32 = 3;
/// Hides the nodes from the agents while the tenant is filled.
const FIRST_RULES: &str =
    r#"{"rules":[{"name":"db","allow":["tcp/5432"],"from":["any"],"to":["tag:db"]}]}"#;

/// The controller's CPU time for each command.
type Costs = Vec<(&'static str, Duration)>;

struct TenantCosts {
    commands: Costs,
    /// The bytes that all agents received during `policy apply`.
    policy_apply_bytes: usize,
}

/// The largest ratio between a command's costs at the two sizes. A command's key has both, in milliseconds.
pub(super) fn growth(bench: &Bench) -> anyhow::Result<Sample> {
    compare_sizes(bench, NODES)
}

fn compare_sizes(bench: &Bench, default_nodes: usize) -> anyhow::Result<Sample> {
    let nodes = std::env::var("CVLAN_GROWTH_NODES").map_or(Ok(default_nodes), |text| text.parse());
    let nodes = nodes.ok().filter(|nodes| (1_000..=NODES).contains(nodes));
    let nodes = nodes.context("CVLAN_GROWTH_NODES must be a number from 1000 to 10000")?;
    let small = measure_tenant(bench, nodes / FACTOR)?;
    let large = measure_tenant(bench, nodes)?;

    let mut sample = Sample::new(0.0, vec![("nodes", format!("{}/{nodes}", nodes / FACTOR))]);
    let bytes = format!("{}/{}", small.policy_apply_bytes, large.policy_apply_bytes);
    sample.keys.push(("policy_apply_bytes", bytes));
    for ((name, small), (_, large)) in small.commands.into_iter().zip(large.commands) {
        sample.keys.push((name, format!("{}/{}", small.as_millis(), large.as_millis())));
        let ratio = large.div_duration_f64(small.max(COST_MIN));
        if ratio > sample.value {
            sample.value = ratio;
            sample.label = Some(name.to_owned());
        }
    }
    Ok(sample)
}

fn measure_tenant(bench: &Bench, nodes: usize) -> anyhow::Result<TenantCosts> {
    let dir = bench.dir()?;
    let controller = Controller::start(dir.path(), "127.0.0.1")?;
    let tenant = VariedTenant { nodes, agents: nodes / 10 };
    on_tokio(async {
        // The agents run on the runtime's workers, so this thread may block.
        let fleet = ConnectedFleet::connect(&controller, tenant.agents, Some(FIRST_RULES)).await?;
        let mut admin = Admin { controller: &controller, dir: dir.path(), costs: Vec::new() };
        admin.fill(&tenant)?;
        assign_owners(&controller, nodes).await?;
        let policy_apply_bytes = admin.apply_policy(&tenant, &fleet)?;
        admin.run_everyday_commands(&tenant)?;
        admin.load_web_ui().await?;
        admin.run_with_wide_ranges(&tenant)?;
        Ok(TenantCosts { commands: admin.costs, policy_apply_bytes })
    })
}

/// The agents may still be reading from their sockets when the controller is already idle.
fn received_bytes_when_idle(fleet: &ConnectedFleet) -> anyhow::Result<usize> {
    let deadline = Instant::now() + IDLE_TIMEOUT;
    while Instant::now() < deadline {
        let before = fleet.received_bytes();
        std::thread::sleep(IDLE_INTERVAL);
        let after = fleet.received_bytes();
        if after - before <= IDLE_BYTES_MAX {
            return Ok(after);
        }
    }
    bail!("the agents are still reading after {IDLE_TIMEOUT:?}")
}

/// Makes `acme` a varied tenant with its policy. All of its nodes are machines, and have registered.
pub(super) async fn vary_tenant(
    controller: &Controller,
    dir: &Path,
    nodes: usize,
) -> anyhow::Result<()> {
    let tenant = VariedTenant { nodes, agents: nodes };
    let mut admin = Admin { controller, dir, costs: Vec::new() };
    admin.fill(&tenant)?;
    assign_owners(controller, nodes).await?;

    admin.write("policy.json", &tenant.policy().to_string())?;
    admin.run("policy apply -f policy.json").map(drop)
}

/// The rules that [`vary_tenant`] applies, as a request.
pub(super) fn varied_policy(nodes: usize) -> Value {
    let policy = VariedTenant { nodes, agents: nodes }.policy();
    json!({"routers": "separate", "rules": policy.get("rules")})
}

/// Gives every second node an owner, who then has two.
async fn assign_owners(controller: &Controller, nodes: usize) -> anyhow::Result<()> {
    let target = &controller.target()?;
    let bearer = &controller.login(target).await?;
    let assign = |n: usize| async move {
        let path = format!("/api/v1/tenants/acme/nodes/machine-{n}");
        let body = json!({"owner": format!("u{}", n / 4)}).to_string();
        target.once("PATCH", &path, &headers(bearer), body.as_bytes()).await.map(drop)
    };
    stream::iter((1..nodes).step_by(2))
        .map(Ok)
        .try_for_each_concurrent(CONCURRENT_REQUESTS, assign)
        .await
}

struct VariedTenant {
    nodes: usize,
    /// This many of the nodes are machines. The others are devices.
    agents: usize,
}

impl VariedTenant {
    fn teams(&self) -> usize {
        self.nodes / 20
    }

    fn groups(&self) -> usize {
        self.nodes / 100
    }

    fn users_csv(&self) -> String {
        let row = |n: usize| {
            format!("u{n}@example.com,{},false,g{}\n", Rng(n as u64).uuid(), n % self.groups())
        };
        let header = "email,externalId,suspended,groups\n".to_owned();
        [header].into_iter().chain((0..self.nodes).map(row)).collect()
    }

    /// A node's name and settings. The agents come first.
    fn node(&self, n: usize) -> (String, Value) {
        let mut rng = Rng(n as u64);
        let kinds = [("team", self.teams() as u64), ("role", 20), ("env", 3)];
        let tags = kinds.map(|(kind, count)| format!("{kind}{}", rng.below(count)));
        let mut node = Map::from_iter([("tags".to_owned(), json!(tags))]);
        if n >= self.agents {
            node.insert("key".to_owned(), wg_key().into());
        }
        (format!("net/machine-{n}"), node.into())
    }

    fn rule(&self, n: usize) -> Value {
        let team = format!("tag:team{}", n % self.teams());
        let group = format!("group:g{}", n / 10 % self.groups());
        let servers = format!("tag:role{}+tag:env{}", n % 19, n % 3);
        let subnet = format!("subnet:{}", route_prefix(n / 10 % self.groups()));
        let port = format!("tcp/{}", 1000 + n);
        let (effect, port, from, to): (&str, &str, &str, &str) = match (n, n % 10) {
            (0, _) => ("allow", "all", "any", "same-user"),
            (1, _) => ("deny", "udp", "any", "tag:env0"),
            (_, 0) => ("deny", "tcp/22", &team, &servers),
            (_, 1) => ("allow", "tcp/22", &group, &servers),
            (_, 2) => ("allow", &port, &group, &subnet),
            (_, 3) => ("allow", "tcp/443", "any", &team),
            (_, 4 | 5) => ("allow", "tcp/443", &team, &servers),
            _ => ("allow", &port, &team, &servers),
        };
        json!({"name": format!("r{n}"), effect: [port], "from": [from], "to": [to]})
    }

    fn test(&self, n: usize) -> Value {
        let from = format!("tag:env{}", n % 3);
        match n % 4 {
            0 => {
                json!({"from": from, "to": "same-user", "port": format!("tcp/{}", 100 + n), "expect": "allow"})
            }
            1 => {
                let to = format!("tag:team{}", (n / 4 * 10 + 3) % self.teams());
                json!({"from": from, "to": to, "port": "tcp/443", "expect": "allow"})
            }
            _ => {
                let to = format!("tag:role{}+tag:env0", n % 20);
                json!({"from": from, "to": to, "port": format!("udp/{n}"), "expect": "deny"})
            }
        }
    }

    fn policy(&self) -> Value {
        let rules: Value = (0..self.nodes / 10).map(|n| self.rule(n)).collect();
        let tests: Value = (0..self.nodes / 50).map(|n| self.test(n)).collect();
        json!({"routers": "separate", "rules": rules, "tests": tests})
    }

    /// A hard case. All port ranges overlap, every test covers all pairs, and no single rule proves a test.
    fn wide_policy(&self) -> Value {
        let rule = |n: usize| {
            let team = format!("tag:team{}", n % self.teams());
            let role = format!("tag:role{}", n % 19);
            let (effect, ports, from, to) = match n {
                0..3 => ("deny", "tcp/60000-65535".to_owned(), "any", format!("tag:env{n}")),
                3 => ("allow", "all".to_owned(), "any", "same-user".to_owned()),
                _ if n.is_multiple_of(5) => {
                    ("deny", format!("tcp/{}-{}", 20 * n, 20 * n + 5_000), "any", team)
                }
                _ => ("allow", format!("tcp/{}-{}", 10 * n, 65_535 - n), team.as_str(), role),
            };
            json!({"name": format!("w{n}"), effect: ports, "from": from, "to": to})
        };
        let test = |n: usize| json!({"from": "any", "to": "any", "port": format!("tcp/{}", 60_000 + 2 * n), "expect": "deny"});

        let rules: Value = (0..self.nodes / 10).map(rule).collect();
        let tests: Value = (0..self.nodes / 50).map(test).collect();
        json!({"routers": "separate", "rules": rules, "tests": tests})
    }
}

fn route_prefix(n: usize) -> String {
    format!("172.16.{n}.0/24")
}

/// An administrator with `cvlanctl`.
struct Admin<'a> {
    controller: &'a Controller,
    dir: &'a Path,
    costs: Costs,
}

impl Admin<'_> {
    fn fill(&mut self, tenant: &VariedTenant) -> anyhow::Result<()> {
        self.write("password", self.controller.password()?)?;
        self.run(&format!("login {} --password-stdin", self.controller.login_arguments()?))?;
        self.run("context tenant acme")?;
        self.write("secret", "unused")?;
        let issuer = "--issuer https://127.0.0.1:1 --allow-private-addresses";
        self.run(&format!(
            "provider create corp {issuer} --client-id id --client-secret-file secret"
        ))?;
        for n in 0..tenant.groups() {
            self.run(&format!("group create g{n}"))?;
            self.run(&format!("group update g{n} --from corp:g{n}"))?;
            self.run(&format!("route add {} --via machine-{n}", route_prefix(n)))?;
            self.run(&format!("name add service{n} --to machine-{n}"))?;
        }
        self.write("users.csv", &tenant.users_csv())?;
        self.measure("first_user_sync", "user sync users.csv --provider corp --yes")?;

        for first in (0..tenant.nodes).step_by(NODES_PER_APPLY) {
            let nodes: Map<_, _> =
                (first..tenant.nodes).take(NODES_PER_APPLY).map(|n| tenant.node(n)).collect();
            self.write("nodes.yaml", &json!({"nodes": nodes}).to_string())?;
            self.run("apply nodes.yaml --yes --accept-machines")?;
        }
        Ok(())
    }

    /// Returns the bytes that the agents received.
    fn apply_policy(
        &mut self,
        tenant: &VariedTenant,
        fleet: &ConnectedFleet,
    ) -> anyhow::Result<usize> {
        self.write("policy.json", &tenant.policy().to_string())?;
        self.measure("policy_preview", "policy preview -f policy.json")?;

        let before = received_bytes_when_idle(fleet)?;
        self.measure("policy_apply", "policy apply -f policy.json")?;
        Ok(received_bytes_when_idle(fleet)? - before)
    }

    fn policy_revision(&mut self) -> anyhow::Result<String> {
        let policy: Value = serde_json::from_slice(&self.run("policy show -o json")?)?;
        let revision = policy.get("revision").and_then(Value::as_str);
        Ok(revision.context("the policy has no revision")?.to_owned())
    }

    fn run_everyday_commands(&mut self, tenant: &VariedTenant) -> anyhow::Result<()> {
        self.measure("export", "export --out settings/")?;
        let moment = &self.policy_revision()?;

        // At both sizes, the first machines are routers, and the last ones and their owners have none.
        let machine = |from_end: usize| format!("machine-{}", tenant.agents - from_end);
        let owner = |from_end: usize| format!("u{}", (tenant.agents - from_end) / 4);
        let change =
            json!({"nodes": {format!("net/{}", machine(8)): {"tags": ["team2", "role2", "env2"]}}});
        self.write("change.yaml", &change.to_string())?;
        let tags = "--tag team1 --tag role1 --tag env1";
        for (name, arguments) in [
            ("new_rule", "policy allow tag:team1 tag:role1 tcp/22"),
            ("new_deny", "policy deny any tag:role2 tcp/22"),
            ("new_node", &format!("node create new --wg-public-key {} {tags}", wg_key())),
            ("new_tag", "node update new --add-tag team2"),
            ("group_add", "group add g0 --node new"),
            ("new_route", "route add 172.17.0.0/24 --via machine-0"),
            ("new_record", "name add wiki --to new"),
            ("new_owner", "node update new --owner u1"),
            ("node_delete", &format!("node delete {} --yes", machine(2))),
            ("node_disable", &format!("node disable {}", machine(4))),
            ("router_disable", "node disable machine-0"),
            ("router_enable", "node enable machine-0"),
            ("group_remove", "group remove g0 --node new"),
            ("route_delete", "route delete 172.17.0.0/24 --yes"),
            ("rule_delete", "policy delete r6 --yes"),
            ("settings_apply", "apply change.yaml --yes"),
            ("user_sync", "user sync users.csv --provider corp --yes"),
            ("user_disable", &format!("user disable {}", owner(1))),
            ("user_delete", &format!("user delete {} --yes", owner(5))),
        ] {
            self.measure(name, arguments)?;
        }

        self.run_queries(moment)?;
        let events = Vec::from_iter(
            (moment.parse::<u64>()?..).take(EVERYDAY_EVENTS_MAX).map(|it| it.to_string()),
        );
        self.measure(
            "revert",
            &format!("revert --to {moment} --yes --overwrite {}", events.join(",")),
        )
    }

    fn run_queries(&mut self, moment: &str) -> anyhow::Result<()> {
        for (name, arguments) in [
            ("idle", "--version"),
            ("node_list", "node list"),
            ("past_node_list", &format!("node list --at {moment}")),
            ("user_list", "user list"),
            ("group_list", "group list"),
            ("route_list", "route list"),
            ("record_list", "name list"),
            ("status", "status"),
            ("policy_check", "policy check"),
            ("policy_who", "policy who machine-3"),
            ("policy_explain", "policy explain machine-1 machine-3"),
            ("edit_preview", "policy preview -f policy.json"),
            ("history", "history"),
            ("plan", "plan settings/"),
            ("diff", &format!("diff --from {moment}")),
            ("diff_access", &format!("diff --from {moment} --access")),
            ("login", "login --password-stdin"),
        ] {
            self.measure(name, arguments)?;
        }
        Ok(())
    }

    /// The requests of the web UI's node list and access page, and that of `why`, whose exit status depends on its result.
    async fn load_web_ui(&mut self) -> anyhow::Result<()> {
        let target = self.controller.target()?;
        let bearer = self.controller.login(&target).await?;
        for (name, path) in [
            ("ui_nodes", "nodes:columns"),
            ("ui_rules", "policy"),
            ("ui_deleted_names", "policy/deleted"),
            ("ui_reach", "policy/who?from=machine-3"),
            ("why", "chain?from=machine-1&to=machine-3"),
        ] {
            let before = self.cpu_when_idle()?;
            target.read_whole(&format!("/api/v1/tenants/acme/{path}"), &headers(&bearer)).await?;
            self.record(name, &before)?;
        }
        Ok(())
    }

    fn run_with_wide_ranges(&mut self, tenant: &VariedTenant) -> anyhow::Result<()> {
        let mut policy = tenant.wide_policy();
        let fields = policy.as_object_mut().context("the policy is no object")?;
        fields.insert("revision".to_owned(), self.policy_revision()?.into());
        self.write("wide.json", &policy.to_string())?;
        let create = format!("node create wide --wg-public-key {} --tag role4", wg_key());
        self.measure("wide_preview", "policy preview -f wide.json")?;
        self.measure("wide_apply", "policy apply -f wide.json")?;

        let before = self.cpu_when_idle()?;
        let refusal = self.run(&create).err().context("a node that fails the tests was created")?;
        ensure!(refusal.to_string().contains("policy_test_fails"), refusal);
        self.record("wide_refused_node", &before)?;

        self.measure("wide_new_node", &format!("{create} --tag env0"))?;
        self.measure("wide_new_deny", "policy deny any tag:role5 tcp/1-30000")?;
        self.measure("wide_check", "policy check")
    }

    fn write(&self, name: &str, text: &str) -> anyhow::Result<()> {
        Ok(std::fs::write(self.dir.join(name), text)?)
    }

    /// Returns the command's output.
    fn run(&self, arguments: &str) -> anyhow::Result<Vec<u8>> {
        let mut command = Command::new(program("cvlanctl")?);
        command.args(arguments.split(' ')).current_dir(self.dir);
        command.env_clear().env("CVLAN_CONTEXT_DIR", "contexts");
        let output = command.stdin(File::open(self.dir.join("password"))?).output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(
            matches!(output.status.code(), Some(0 | HAS_CHANGES)),
            "cvlanctl {arguments}: {errors}"
        );
        Ok(output.stdout)
    }

    fn measure(&mut self, name: &'static str, arguments: &str) -> anyhow::Result<()> {
        let before = self.cpu_when_idle()?;
        self.run(arguments)?;
        self.record(name, &before)
    }

    fn record(&mut self, name: &'static str, before: &CpuTime) -> anyhow::Result<()> {
        self.costs.push((name, self.cpu_when_idle()?.since(before)));
        Ok(())
    }

    fn cpu_when_idle(&self) -> anyhow::Result<CpuTime> {
        let deadline = Instant::now() + IDLE_TIMEOUT;
        while Instant::now() < deadline {
            let before = self.controller.process.cpu()?;
            std::thread::sleep(IDLE_INTERVAL);
            let after = self.controller.process.cpu()?;
            if after - before <= TICK {
                return CpuTime::read(self.controller);
            }
        }
        bail!("the controller is still busy after {IDLE_TIMEOUT:?}")
    }
}

/// The CPU time that a controller has used.
struct CpuTime {
    /// User and system time, each in whole ticks.
    process: Duration,
    /// Exact, but without the threads that have ended.
    threads_ns: BTreeMap<PathBuf, u64>,
}

impl CpuTime {
    fn read(controller: &Controller) -> anyhow::Result<Self> {
        let threads = std::fs::read_dir(format!("/proc/{}/task", controller.process.0.id()))?;
        let threads_ns = threads.flatten().filter_map(|thread| {
            let counters = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
            Some((thread.path(), counters.split(' ').next()?.parse().ok()?))
        });
        Ok(Self { process: controller.process.cpu()?, threads_ns: threads_ns.collect() })
    }

    fn since(&self, earlier: &Self) -> Duration {
        let used_ns = self.threads_ns.iter().map(|(thread, ns)| {
            ns.saturating_sub(earlier.threads_ns.get(thread).copied().unwrap_or(0))
        });
        let lower_bound = self.process.saturating_sub(earlier.process + 2 * TICK);
        Duration::from_nanos(used_ns.sum()).max(lower_bound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::Options;

    #[test]
    fn every_measured_command_succeeds_in_soak() {
        let options = Options {
            only: Vec::new(),
            rounds: 1,
            seconds: 0.1,
            callers: 1,
            events: 0,
            dir: std::env::temp_dir(),
            beside: None,
        };
        let sample = compare_sizes(&Bench::new(&options), NODES / FACTOR).unwrap();
        println!("{sample:?}");
        assert!(sample.value > 0.0);
    }
}
