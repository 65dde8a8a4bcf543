//! A real controller is restored from a backup that lacks a later change. A real machine and a real vrouter follow it.

use crate::devices::free_port;
use crate::process::{Vrouterd, wait_for_status};
use cvlan_client::ctrl::status::DaemonLocation;
use cvlan_link::enrol::{csr_pem, generate_device_key};
use cvlan_link::store::{Identity, Store};
use cvlan_link::tls::format_pin;
use cvlan_testkit::{
    AgentListener as _, Member, Process, announced, free_ports, http_client, is_transient, program,
    until, until_true,
};
use hyper::Method;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;

const GATEWAY: &str = "/tenants/acme/cvlans/office/gateway";
/// State directories of the machine and the vrouter, each with its path for renewals.
const AGENTS: [(&str, &str); 2] = [("ctrl", "/client/renew"), ("state", "/vrouter/renew")];

/// A change between the backup and the loss of the controller.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Change {
    CaReplaced,
    CaRetired,
    ClusterKey,
    ControllerAddress,
    GatewayKey,
    Tokens,
}

/// The copy of `keys/` that the restore gets.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Keys {
    OfBackup,
    Latest,
}

struct Network {
    controller: Member,
    password: String,
    session: String,
    /// `cvland`, `cvlan-ctrl` and `vrouterd`.
    daemons: Option<(Process, Process, Vrouterd)>,
    gateway_port: u16,
    dir: tempfile::TempDir,
}

impl Network {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let controller = Member::on_free_ports(&dir.path().join("data"), None, &[]).unwrap();
        let password = announced(&controller.lines, "superadmin     admin").unwrap();
        let (session, gateway_port) = (String::new(), free_port());
        let mut network = Self { controller, password, session, daemons: None, gateway_port, dir };
        network.log_in().await;
        network.post("/tenants", json!({"slug": "acme"})).await;
        network.post("/tenants/acme/cvlans", json!({"name": "office"})).await;
        network.start_daemons("edge").await;
        wait_for_status(network.dir.path(), |status| status.connected).await;
        network.set_gateway().await;
        network.until_healthy().await;
        network
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    async fn send(&self, method: Method, url: String, body: &Value) -> (u16, Value) {
        let attempt = async || {
            let request = http_client(&self.controller.ca_pem()).request(method.clone(), &url);
            let request = if body.is_null() { request } else { request.json(body) };
            let response = request.bearer_auth(&self.session).send().await;
            let response = response.map_err(|error| format!("{error:?}"))?;
            let status = response.status().as_u16();
            let body: Value = response.json().await.unwrap_or_default();
            if is_transient(status, &body) { Err(body.to_string()) } else { Ok((status, body)) }
        };
        until(&url, attempt).await
    }

    fn api_url(&self, path: &str) -> String {
        format!("https://127.0.0.1:{}/api/v1{path}", self.controller.ports[0])
    }

    async fn call(&self, method: Method, path: &str, body: Value) -> Value {
        let (status, body) = self.send(method, self.api_url(path), &body).await;
        assert!(status < 300, "{path}: {status} {body}");
        body
    }

    async fn get(&self, path: &str) -> Value {
        self.call(Method::GET, path, Value::Null).await
    }

    async fn post(&self, path: &str, body: Value) -> Value {
        self.call(Method::POST, path, body).await
    }

    async fn log_in(&mut self) {
        let login = self.post("/auth/login", json!({"name": "admin", "password": self.password}));
        self.session = login.await["accessToken"].as_str().unwrap().to_owned();
    }

    /// Starts the daemons again, with new tokens.
    async fn start_daemons(&mut self, vrouter: &str) {
        let wanted = json!({"cvlan": "office", "expiresInSeconds": "3600", "maxUses": 1});
        let token = self.post("/tenants/acme/tokens", wanted).await["secret"].take();
        let join_token = self.post("/vrouters", json!({"name": vrouter})).await["joinToken"].take();
        self.daemons = None;
        let mut cvland = Command::new(program("cvland").unwrap());
        cvland.args(["--userspace", "--proxy-listen", "127.0.0.1:0"]);
        cvland.args(["--listen-port", &free_port().to_string()]);
        cvland.arg("--socket").arg(self.path("cvland.sock"));
        cvland.arg("--state-dir").arg(self.path("cvland"));
        let mut ctrl = Command::new(program("cvlan-ctrl").unwrap());
        ctrl.args(["--hostname", "laptop", "--token", token.as_str().unwrap()]);
        ctrl.arg("--cvland-socket").arg(self.path("cvland.sock"));
        ctrl.arg("--hosts-file").arg(self.path("hosts"));
        ctrl.arg("--state-dir").arg(self.path("ctrl"));
        let mut vrouterd = Vrouterd::command(self.dir.path(), self.gateway_port);
        vrouterd.args(["--join-token", join_token.as_str().unwrap()]);
        let [cvland, ctrl] = [cvland, ctrl].map(|mut one| Process::start(&mut one).unwrap());
        self.daemons = Some((cvland, ctrl, Vrouterd::start(&mut vrouterd)));
    }

    async fn set_gateway(&self) {
        self.call(Method::PUT, GATEWAY, json!({"vrouters": ["edge"]})).await;
        let is_running = |status: &cvlan_vrouter::status::Status| {
            status.gateways.iter().any(|one| one.connected)
        };
        wait_for_status(self.dir.path(), is_running).await;
    }

    async fn replace_gateway_key(&self) {
        self.call(Method::DELETE, GATEWAY, Value::Null).await;
        wait_for_status(self.dir.path(), |status| status.gateways.is_empty()).await;
        self.set_gateway().await;
    }

    fn store(&self, agent: &str) -> Store {
        Store::open_read_only(&self.path(agent)).unwrap().unwrap()
    }

    fn identities(&self) -> [Identity; 2] {
        AGENTS.map(|(agent, _)| self.store(agent).identity().unwrap().unwrap())
    }

    /// The CAs that the machine trusts, and those of the vrouter.
    fn trusted(&self) -> [Vec<String>; 2] {
        AGENTS.map(|(agent, _)| {
            self.store(agent).authorities().unwrap().iter().map(format_pin).collect()
        })
    }

    /// Waits until the relay has the machine, and both agents follow the controller's epoch and its CA.
    async fn until_healthy(&self) {
        let metrics = format!("http://127.0.0.1:{}/metrics", self.controller.ports[2]);
        let machine = DaemonLocation { state_dir: self.path("ctrl"), socket: None };
        let check = async || {
            let response = http_client(&self.controller.ca_pem()).get(&metrics).send().await;
            let text = response.unwrap().text().await.unwrap();
            let status = machine.status().await.map_err(|error| error.to_string())?;
            let lines = ["cvlan_relay_clients 1", "cvlan_nodes_online 2"];
            let fault = self.get(GATEWAY).await["fault"].take();
            match lines.iter().find(|wanted| !text.lines().any(|line| line == **wanted)) {
                None if status.connected && !status.relay.is_empty() && fault.is_null() => Ok(()),
                missing => Err(format!("{missing:?}, gateway {fault}: {status}")),
            }
        };
        until("the machine has a relay, and the gateway works", check).await;
        let check = async || {
            let ca = self.get("/cluster/ca").await;
            let is_settled = |agent: &(&str, &str)| {
                let store = self.store(agent.0);
                let signs = store.active_authority().unwrap().map(|pin| format_pin(&pin));
                signs.as_deref() == ca["fingerprint"].as_str()
                    && store.unreported_authority().unwrap().is_none()
            };
            let is_done = ca["waitingCount"] == 0 && AGENTS.iter().all(is_settled);
            if is_done { Ok(()) } else { Err(format!("{ca}: {:?}", self.trusted())) }
        };
        until("both agents have renewed with the CA that signs", check).await;
    }

    /// Agents learn the controllers' addresses and CAs when they connect, and otherwise only from a heartbeat.
    async fn reconnect(&mut self) {
        self.controller.kill();
        self.controller.start_again();
        self.until_healthy().await;
    }

    async fn apply(&mut self, change: Change) {
        match change {
            Change::CaReplaced => {
                self.post("/cluster/ca", Value::Null).await;
                self.reconnect().await;
            }
            Change::CaRetired => {
                self.post("/cluster/ca/retire", json!({})).await;
                self.reconnect().await;
                let is_dropped = || self.trusted().iter().all(|pins| pins.len() == 1);
                until_true("the agents drop the retired CA", is_dropped).await;
            }
            Change::ClusterKey => {
                let read = || std::fs::read_to_string(self.path("data/keys/cluster")).unwrap();
                let before = read();
                self.post("/cluster/key", Value::Null).await;
                assert_ne!(read(), before);
                self.log_in().await;
            }
            Change::ControllerAddress => {
                // The agents reach the old address once more, and learn the new one there.
                let [port] = free_ports();
                let moved = format!("https://127.0.0.1:{port}");
                self.controller.restart(&["--advertise-node", &moved]).await;
                let knows = |agent: &(&str, &str)| self.store(agent.0).urls().unwrap()[0] == moved;
                until_true("the agents learn the address", || AGENTS.iter().all(knows)).await;
                self.controller.ports[1] = port;
                self.controller.flags.clear();
                self.reconnect().await;
            }
            Change::GatewayKey => self.replace_gateway_key().await,
            Change::Tokens => {
                self.start_daemons("spare").await;
                self.until_healthy().await;
            }
        }
    }

    async fn back_up(&self) {
        let request = http_client(&self.controller.ca_pem()).get(self.api_url("/cluster/backup"));
        let response = request.bearer_auth(&self.session).send().await.unwrap();
        assert_eq!(response.status(), 200);
        std::fs::write(self.path("backup"), response.bytes().await.unwrap()).unwrap();
        copy_files(&self.path("data/keys"), &self.path("keys-of-backup"));
    }

    async fn restore(&mut self, keys: Keys, ports: [u16; 4]) {
        self.controller.kill();
        std::fs::rename(self.path("data"), self.path("lost")).unwrap();
        let keys = self.path(if keys == Keys::Latest { "lost/keys" } else { "keys-of-backup" });
        let mut restore = Command::new(program("cvlan-api").unwrap());
        restore.arg("restore").arg("--from").arg(self.path("backup")).arg("--keys").arg(keys);
        let output = restore.arg("--data-dir").arg(self.path("data")).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        self.controller.ports = ports;
        self.controller.start_again();
        self.log_in().await;
    }

    /// Requests a renewal of `certificate` with this key.
    async fn renew(&self, path: &str, certificate: &str, key: &[u8]) -> (u16, Value) {
        let body = json!({"certificate": certificate, "csr": csr_pem(key).unwrap()});
        let url = format!("https://{}{path}", self.controller.node_address());
        self.send(Method::POST, url, &body).await
    }
}

fn copy_files(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for name in ["cluster", "ca.key", "ca.pem", "member.key", "identity", "note.key"] {
        std::fs::copy(from.join(name), to.join(name)).unwrap();
    }
}

/// Restores a backup that has the `earlier` changes, and lacks `changes`.
async fn check(earlier: &[Change], changes: &[Change], keys: Keys) {
    let mut network = Network::start().await;
    for change in earlier {
        network.apply(*change).await;
    }
    let (ports, ids) = (network.controller.ports, network.identities().map(|one| one.node_id));
    let first_ca = network.trusted();
    network.back_up().await;
    for change in changes {
        network.apply(*change).await;
    }
    let (later_ca, later_identities) = (network.trusted(), network.identities());
    network.restore(keys, ports).await;

    let is_ca_lost = keys == Keys::OfBackup && changes.contains(&Change::CaReplaced);
    let needs_tokens = is_ca_lost && changes.contains(&Change::CaRetired);
    if needs_tokens {
        let machine = DaemonLocation { state_dir: network.path("ctrl"), socket: None };
        let is_refusal = |error: &str| error.contains("certificate from the pinned CA");
        let check = async || match machine.status().await.unwrap() {
            status if is_refusal(&status.error) => Ok(()),
            status => Err(status.to_string()),
        };
        until("the machine refuses the retired CA", check).await;
        wait_for_status(network.dir.path(), |status| is_refusal(&status.error)).await;
        assert_eq!(network.trusted(), later_ca);
        // Only new tokens from an administrator restore that CA.
        network.start_daemons("spare").await;
    }
    if changes.contains(&Change::GatewayKey) {
        let check = async || {
            let fault = network.get(GATEWAY).await["fault"].to_string();
            if fault.contains("gateway unset --cvlan office") { Ok(()) } else { Err(fault) }
        };
        until("the gateway reports its lost key", check).await;
        network.replace_gateway_key().await;
    }
    network.until_healthy().await;
    assert_eq!(network.identities().map(|one| one.node_id), ids);

    if keys == Keys::Latest && changes.last() == Some(&Change::CaRetired) {
        let ca = network.get("/cluster/ca").await;
        assert_eq!(ca["formerFingerprint"], "", "the retired CA is back");
    }

    // A CA that the restore lost is dropped immediately, or at the next retirement if a token has
    // restored the first CA.
    if needs_tokens {
        network.apply(Change::CaReplaced).await;
        network.apply(Change::CaRetired).await;
    } else {
        assert_eq!(network.trusted(), if is_ca_lost { first_ca } else { later_ca });
    }
    for (identity, (_, path)) in later_identities.iter().zip(AGENTS) {
        let (status, body) = network.renew(path, &identity.certificate, &identity.device_key).await;
        assert_eq!(status, 200, "{path}: {body}");
        let (status, body) =
            network.renew(path, &identity.certificate, &generate_device_key().unwrap()).await;
        assert_eq!(status, 401, "{path} with another key: {body}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lost_controller_is_refused_until_it_begins_a_new_epoch_in_soak() {
    let mut network = Network::start().await;
    let epoch = network.store("ctrl").position().unwrap().checkpoint.unwrap().epoch;
    network.back_up().await;
    network.restore(Keys::OfBackup, network.controller.ports).await;
    network.until_healthy().await;
    let restored = network.store("ctrl").position().unwrap().checkpoint.unwrap().epoch;

    network.controller.kill();
    network.controller.dir = network.path("lost");
    network.controller.start_again();
    let remedy = format!("cvlan-api reclaim {epoch}");
    let machine = DaemonLocation { state_dir: network.path("ctrl"), socket: None };
    let check = async || match machine.status().await.unwrap() {
        status if !status.connected && status.to_string().contains(&remedy) => Ok(()),
        status => Err(status.to_string()),
    };
    until("the machine refuses the lost controller", check).await;
    wait_for_status(network.dir.path(), |status| {
        status.error.contains(&remedy) && status.gateways.iter().all(|one| !one.connected)
    })
    .await;
    assert_eq!(network.store("ctrl").position().unwrap().checkpoint.unwrap().epoch, restored);

    network.controller.restart(&[&format!("--force-new-cluster={epoch}")]).await;
    network.log_in().await;
    network.until_healthy().await;
    wait_for_status(network.dir.path(), |status| status.connected).await;
}

/// Each row is a test of its own, so that the rows run in parallel.
macro_rules! restores {
    ($($name:ident: [$($earlier:ident),*] backup [$($change:ident),+], $keys:ident;)+) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() {
            check(&[$(Change::$earlier),*], &[$(Change::$change),+], Keys::$keys).await;
        }
    )+};
}

restores! {
    before_a_new_ca_in_soak: [] backup [CaReplaced], OfBackup;
    before_a_new_ca_with_the_latest_keys_in_soak: [] backup [CaReplaced], Latest;
    before_a_retirement_in_soak: [] backup [CaReplaced, CaRetired], OfBackup;
    before_a_retirement_and_a_new_cluster_key_with_the_latest_keys_in_soak: [] backup [ClusterKey, CaReplaced, CaRetired], Latest;
    between_a_new_ca_and_the_retirement_in_soak: [CaReplaced] backup [CaRetired], OfBackup;
    between_a_new_ca_and_the_retirement_with_the_latest_keys_in_soak: [CaReplaced] backup [CaRetired], Latest;
    before_a_second_rotation_with_the_latest_keys_in_soak: [CaReplaced] backup [CaRetired, CaReplaced], Latest;
    before_a_new_cluster_key_in_soak: [] backup [ClusterKey], OfBackup;
    before_a_new_address_in_soak: [] backup [ControllerAddress], OfBackup;
    before_a_new_gateway_key_in_soak: [] backup [GatewayKey], OfBackup;
    before_new_tokens_in_soak: [] backup [Tokens], OfBackup;
}
