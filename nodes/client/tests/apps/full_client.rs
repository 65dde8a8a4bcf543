//! The features that only the full client has: `serve`, SSH and Taildrop. To it, an absent field of a map is a statement, so
//! each field that Headscale sends and CVLAN omits has a check here.

use crate::join::{curl, net_with_curl};
use crate::namespaces::{Netns, wait_for};
use crate::{Controller, Running, wire};
use cvlan_testkit::{Tailscale, TailscaleRelease, until_blocking};
use serde_json::Value;

/// ann owns `laptop` and `phone`.
pub(super) struct Office<'a> {
    controller: Controller<'a>,
    laptop: Tailscale<'a>,
    phone: Tailscale<'a>,
    wiki: Tailscale<'a>,
}

type Check = fn(&Office<'_>);

/// The fields that Headscale's responses have and ours may lack, with the check that the client does not miss them.
pub(super) const OMISSIONS: [(&[&str], Check); 6] = [
    (&["Node.Hostinfo", "Node.Endpoints"], peers_connect_directly_and_reach_the_peer_api),
    (&["Node.LastSeen", "Register.User.Created"], peers_are_online_and_have_their_user),
    (&["DNSConfig.Routes"], addresses_resolve_to_names),
    (&["PacketFilters"], a_deny_closes_a_port),
    (&["Node.CapMap.https://tailscale.com/cap/file-sharing"], taildrop_follows_its_switch),
    (&["Node.KeyExpiry"], an_expired_peer_is_removed),
];

fn with_office(test: impl FnOnce(&Office<'_>)) {
    let Some((net, release)) = net_with_curl().zip(TailscaleRelease::full()) else { return };
    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::with_apps(&net, dir.path());

    let names = ["wiki", "laptop", "phone"];
    let hosts = names.map(|name| Netns::new(name).unwrap());
    (11..).zip(&hosts).for_each(|(n, host)| wire(&net, host, &format!("192.0.2.{n}/24")));
    let [wiki, laptop, phone] =
        [0, 1, 2].map(|n| controller.join_app(&release, &hosts[n], names[n], &token));
    controller.add_owner("ann", &["laptop", "phone"]);

    // The wiki responds with the request's header that names the user.
    wiki.run(&format!("serve --bg --http 80 {SERVICE_PORT}"));
    let _service =
        Running(wiki.netns.command("python3").args(["-c", SERVICE, SERVICE_PORT]).spawn().unwrap());
    test(&Office { controller, laptop, phone, wiki });
}

const SERVICE_PORT: &str = "3000";
const SERVICE: &str = "
import http.server, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(self.headers.get('Tailscale-User-Login', 'no user').encode())
    def log_message(self, *_): pass
http.server.socket.getfqdn = str
http.server.HTTPServer(('127.0.0.1', int(sys.argv[1])), Handler).serve_forever()";

impl Office<'_> {
    fn ctl(&self, args: &str) -> String {
        self.controller.ctl(&format!("-t acme {args}"))
    }

    /// A command that grants access takes an owned node only by its id.
    fn id(&self, node: &str) -> String {
        let node: Value =
            serde_json::from_str(&self.ctl(&format!("node get {node} -o json"))).unwrap();
        node["id"].as_str().unwrap().to_owned()
    }

    /// The user that the wiki sees for the laptop.
    fn visit(&self) -> Result<String, String> {
        let url = format!("http://{}/", self.wiki.address());
        curl(self.laptop.netns, &["-m", "2", "-H", "Host: wiki.office.internal", &url])
    }

    #[track_caller]
    fn wait_for_user(&self, user: &str) {
        until_blocking(&format!("the wiki sees {user}"), || {
            self.visit().and_then(|seen| if seen == user { Ok(()) } else { Err(seen) })
        });
    }

    fn send_file(&self, to: &str) -> Result<String, String> {
        self.laptop.try_run(&format!("file cp {} {to}:", self.laptop.file("ca.pem").display()))
    }
}

#[test]
fn the_full_client_misses_no_omitted_field_in_soak() {
    with_office(|office| OMISSIONS.iter().for_each(|(_, check)| check(office)));
}

fn peers_connect_directly_and_reach_the_peer_api(office: &Office<'_>) {
    let wiki = office.wiki.address();
    for ping in ["--until-direct", "--peerapi"] {
        until_blocking(ping, || {
            office.laptop.try_run(&format!("ping -c 1 --timeout 2s {ping} {wiki}"))
        });
    }
}

fn peers_are_online_and_have_their_user(office: &Office<'_>) {
    until_blocking("the status names the user", || {
        let status = office.wiki.status();
        let laptop = office.wiki.peer("laptop").unwrap_or_default();
        let user = &status["User"][laptop["UserID"].to_string()]["LoginName"];
        if user == "ann" && laptop["Online"] == true { Ok(()) } else { Err(status.to_string()) }
    });
}

fn addresses_resolve_to_names(office: &Office<'_>) {
    let mut dig = office.laptop.netns.command("dig");
    dig.args(["+short", "+time=1", "+tries=1", "@100.100.100.100", "-x", &office.wiki.address()]);
    wait_for("the address has a name", || {
        dig.output().unwrap().stdout == b"wiki.office.internal.\n"
    });
}

fn a_deny_closes_a_port(office: &Office<'_>) {
    office.wait_for_user("ann");
    office.ctl("policy deny user:ann wiki tcp/80 --name closed");
    wait_for("the port is closed", || office.visit().is_err());
    office.ctl("policy delete closed --yes");
    office.wait_for_user("ann");
}

fn taildrop_follows_its_switch(office: &Office<'_>) {
    office.send_file("phone").unwrap_err();
    office.ctl("cvlan update office --taildrop on");
    until_blocking("the file is sent", || office.send_file("phone"));
    office.phone.run(&format!("file get {}", office.phone.file("etc").display()));
    assert_eq!(
        std::fs::read(office.phone.file("etc/ca.pem")).unwrap(),
        std::fs::read(office.laptop.file("ca.pem")).unwrap()
    );
    office.send_file("wiki").unwrap_err();

    let phone = office.id("phone");
    office.ctl(&format!("node tag {phone} kiosk"));
    wait_for("a tagged app gets no file", || office.send_file("phone").is_err());
    office.ctl(&format!("node tag {phone} kiosk-"));
    until_blocking("the file is sent", || office.send_file("phone"));
    office.ctl("cvlan update office --taildrop off");
    wait_for("Taildrop is off", || office.send_file("phone").is_err());
}

fn an_expired_peer_is_removed(office: &Office<'_>) {
    office.ctl("node update phone --key-expiry now");
    office.phone.wait_for_state("NeedsLogin");
    wait_for("the peer is gone", || office.laptop.peer("phone").is_none());

    office.ctl(&format!("node update {} --key-expiry off", office.id("phone")));
    office.phone.wait_for_state("Running");
    office.laptop.netns.wait_until_reachable(&office.phone.address());
}

#[test]
fn only_an_untagged_app_with_an_owner_is_a_user_at_serve_in_soak() {
    with_office(|office| {
        for (change, user) in [
            ("tag laptop ci", "no user"),
            ("tag laptop ci-", "ann"),
            ("update laptop --owner=", "no user"),
        ] {
            office.ctl(&format!("node {change}").replace("laptop", &office.id("laptop")));
            office.wait_for_user(user);
        }
    });
}

#[test]
fn an_app_with_ssh_keeps_its_settings_and_is_named_in_soak() {
    with_office(|office| {
        let codes = || {
            let node: Value = serde_json::from_str(&office.ctl("node get wiki -o json")).unwrap();
            node["faults"].to_string()
        };
        office.wiki.run("set --ssh");
        office.wiki.run("set --accept-routes");
        wait_for("the node has a fault", || codes().contains("ssh_intercepted"));
        wait_for("the app warns", || {
            office.wiki.status()["Health"].to_string().contains("--ssh=false")
        });

        let why = crate::join::Session::admin(&office.controller).send(
            "GET",
            "tenants/acme/chain?from=laptop&to=wiki&port=tcp/22",
            &Value::Null,
        );
        assert!(why["passes"] != true && why.to_string().contains("--ssh=false"), "{why}");
        office.wiki.run("set --ssh=false");
        wait_for("the fault has ended", || !codes().contains("ssh_intercepted"));
    });
}
