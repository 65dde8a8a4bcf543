//! Stock Tailscale clients in a CVLAN, with a real controller and real agents.

mod beside_tailnet;
mod headscale;
mod login;
mod paths;

pub mod failover;
mod first_ping;
mod full_client;
mod proxies;
mod routers;
mod ssh;

use crate::Controller;
use crate::join::{PASSWORD, Session};
use cvlan_testkit::{Netns, Tailscale, TailscaleRelease};
use serde_json::json;
use std::path::Path;

impl<'a> Controller<'a> {
    /// Starts a controller whose CVLAN `acme/office` accepts apps, and returns a registration token.
    fn with_apps(net: &'a Netns, dir: &'a Path) -> (Self, String) {
        let mut controller = Self { net, dir, host: "192.0.2.1", port: 8444, process: None };
        controller.start();
        controller.login();

        let token = controller.create_app_tenant("acme");
        (controller, token)
    }

    /// Creates a tenant with the CVLAN `office`, and returns a registration token for it.
    pub fn create_app_tenant(&self, tenant: &str) -> String {
        self.ctl(&format!("tenant create {tenant}"));
        self.ctl(&format!("-t {tenant} cvlan create office --apps --ipv4 100.64.0.0/24"));
        self.ctl(&format!(
            "-t {tenant} token create --cvlan office --expires 24h --max-uses 9 -o name"
        ))
    }

    fn login_server(&self) -> String {
        format!("https://{}:{}", self.host, self.port)
    }

    /// Starts a client that trusts this controller, and is logged out.
    fn start_app<'n>(&self, release: &TailscaleRelease, netns: &'n Netns) -> Tailscale<'n> {
        Tailscale::start(release, netns, &self.dir.join("data/ca.pem"))
    }

    /// Creates a user who owns these nodes.
    pub fn add_owner(&self, user: &str, nodes: &[&str]) {
        let body = json!({"name": user, "role": "basic", "password": PASSWORD});
        Session::admin(self).send("POST", "tenants/acme/users", &body);
        for node in nodes {
            self.ctl(&format!("-t acme node update {node} --owner {user}"));
        }
    }

    pub fn join_app<'n>(
        &self,
        release: &TailscaleRelease,
        netns: &'n Netns,
        name: &str,
        token: &str,
    ) -> Tailscale<'n> {
        let app = self.start_app(release, netns);
        app.up(&self.login_server(), token, name).unwrap();
        app
    }
}
