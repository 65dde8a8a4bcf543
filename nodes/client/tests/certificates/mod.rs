//! HTTPS certificates from Pebble: certbot and lego on real machines, and the stock Tailscale client.
//!
//! Only `make soak` runs orders, because Pebble gives up on a query after two seconds.

mod authority;
mod check;

use crate::apps::failover::start_cluster;
use crate::namespaces::{Netns, ip};
use crate::{Controller, Machine, Running, add_default_route, filter, net, program, wire};
use authority::{Authority, DIRECTORY, RESOLVER, route_public_range};
use cvlan_testkit::{Tailscale, TailscaleRelease, until_blocking};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

const CONTROLLER: &str = "192.0.2.1";
const ZONE: &str = "vpn.example.net";
const WIKI: &str = "wiki.vpn.example.net";

/// The second address of the controller at this address.
fn public_address(address: &str) -> String {
    address.replace("192.0.2.", "11.0.0.")
}

fn add_public_address(netns: &Netns, address: &str) {
    ip(&format!("-n {} addr add {}/32 dev lo", netns.0, public_address(address)));
}

/// The public records that delegate the zone to the controllers at these addresses.
fn delegation(addresses: &[&str]) -> Vec<String> {
    let records = |n: usize| {
        [
            format!("ctl{n}.example.net. 60 A {}", public_address(addresses[n])),
            format!("vpn.example.net. 60 NS ctl{n}.example.net."),
        ]
    };
    (0..addresses.len()).flat_map(records).collect()
}

fn use_resolver(netns: &Netns) {
    netns.etc("resolv.conf", &format!("nameserver {RESOLVER}\n"));
}

fn host(net: &Netns, name: &str, address: &str) -> Netns {
    let netns = Netns::new(name).unwrap();
    wire(net, &netns, &format!("{address}/24"));
    route_public_range(&netns);
    use_resolver(&netns);
    netns
}

fn controller_host(net: &Netns, address: &str) -> Netns {
    let netns = host(net, "m", address);
    add_public_address(&netns, address);
    netns
}

/// Starts a controller with a name server, and returns a registration token.
fn start_controller<'a>(net: &'a Netns, dir: &'a Path) -> (Controller<'a>, String) {
    use_resolver(net);
    add_public_address(net, CONTROLLER);
    let mut controller = Controller { net, dir, host: CONTROLLER, port: 8444, process: None };
    controller.start_with(&["--dns-listen", &public_address(CONTROLLER)]);
    controller.login();
    let token = controller.create_app_tenant("acme");
    controller.ctl("tenant zone set acme vpn.example.net --name-servers ctl0.example.net");
    (controller, token)
}

/// Returns both streams, as an error if the program fails.
fn run(command: &mut Command) -> Result<String, String> {
    let output = command.stdin(Stdio::null()).output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

/// Asks the host's usual name server, as its programs do.
fn wait_for_answer(netns: &Netns, question: &str, wanted: &str) {
    until_blocking(&format!("{question} has {wanted}"), || {
        let text =
            run(netns.command("dig").args(["+tries=1", "+time=1"]).args(question.split(' ')))?;
        if text.contains(wanted) { Ok(()) } else { Err(text) }
    });
}

fn certified_names(certificate: &Path) -> String {
    let mut openssl = Command::new("openssl");
    let text =
        run(openssl.args(["x509", "-noout", "-ext", "subjectAltName", "-in"]).arg(certificate))
            .unwrap();
    let mut names =
        Vec::from_iter(text.split([' ', ',', '\n']).filter_map(|it| it.strip_prefix("DNS:")));
    names.sort_unstable();
    names.join(" ")
}

/// Fetches the page, and verifies its certificate. Returns the server's address.
fn wait_for_https(from: &Netns, authority: &Authority, name: &str) -> String {
    until_blocking(&format!("https://{name} has a valid certificate"), || {
        let mut curl = from.command("curl");
        curl.args(["-4fsS", "-m", "20", "-o", "/dev/null", "-w", "%{remote_ip}"]);
        run(curl.arg("--cacert").arg(authority.file("root.pem")).arg(format!("https://{name}")))
    })
}

impl Machine<'_> {
    /// A program that finds `cvlancli`, and trusts Pebble's API. It runs in the machine's directory.
    fn acme_client(&self, authority: &Authority, name: &str) -> Command {
        let path = format!("{}:{}", program("").display(), std::env::var("PATH").unwrap());
        let mut command = self.netns.command(name);
        command
            .current_dir(self.dir.path())
            .env("PATH", path)
            .env("CVLAN_STATE_DIR", self.dir.path().join("ctrl"));
        command.envs(
            ["REQUESTS_CA_BUNDLE", "LEGO_CA_CERTIFICATES"]
                .map(|it| (it, authority.file("server.pem"))),
        );
        command
    }

    fn certbot(&self, authority: &Authority, arguments: &[&str]) -> Result<String, String> {
        let mut certbot = self.acme_client(authority, "certbot");
        certbot.args(arguments).args(["--non-interactive", "--server", DIRECTORY]);
        run(certbot.args([
            "--config-dir",
            "certbot",
            "--work-dir",
            "certbot",
            "--logs-dir",
            "certbot",
        ]))
    }

    fn order_with_certbot(&self, authority: &Authority, names: &str) -> Result<String, String> {
        let flags = "certonly --agree-tos --register-unsafely-without-email --manual --preferred-challenges dns";
        let hook = ["--manual-auth-hook", "cvlancli acme-hook", "-d", names];
        self.certbot(authority, &Vec::from_iter(flags.split(' ').chain(hook)))
    }

    /// Runs lego 4 or 5, whichever is installed.
    fn order_with_lego(
        &self,
        authority: &Authority,
        name: &str,
        awaits_all_servers: bool,
    ) -> Result<String, String> {
        let hook = self.dir.path().join("hook");
        fs::write(&hook, "#!/bin/sh\nexec cvlancli acme-hook \"$@\"\n").unwrap();
        fs::set_permissions(&hook, fs::Permissions::from_mode(0o755)).unwrap();
        let is_version_4 = run(Command::new("lego").arg("--help"))?.contains("--accept-tos");
        let wait = match (awaits_all_servers, is_version_4) {
            (true, _) => "",
            (false, true) => "--dns.disable-cp",
            (false, false) => "--dns.propagation.disable-ans",
        };
        let flags = format!(
            "--server {DIRECTORY} --accept-tos -m admin@example.net --path lego --dns exec {wait} -d {name}"
        );
        let arguments = if is_version_4 { format!("{flags} run") } else { format!("run {flags}") };
        let mut lego = self.acme_client(authority, "lego");
        lego.env("EXEC_PATH", hook).env("EXEC_POLLING_INTERVAL", "1");
        run(lego.args(arguments.split_whitespace()))
    }
}

#[test]
fn the_check_names_a_wrong_delegation_and_a_resolver_sees_a_machines_challenge_in_soak() {
    let Some(net) = net() else { return };
    let Some(mut authority) = Authority::without_pebble(&net) else { return };
    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = start_controller(&net, dir.path());
    let check = format!("tenant zone check acme --resolver {RESOLVER}");
    let [address, ns] = <[String; 2]>::try_from(delegation(&[CONTROLLER])).unwrap();
    let elsewhere = "vpn.example.net. 60 NS root.test.".to_owned();
    let no_ca = r#"example.net. 60 CAA 0 issue ";""#.to_owned();
    let critical = r#"example.net. 60 CAA 128 isue "ca.example""#.to_owned();
    let signed = format!("vpn.example.net. 60 DS 1 13 2 {}", "ab".repeat(32));
    for (records, remedy) in [
        (vec![address.clone(), ns.clone(), critical], "set its flags to 0"),
        (vec![address.clone(), ns.clone(), signed], "delete the DS records"),
        (
            vec!["ctl0.example.net. 60 A 127.0.1.1".to_owned(), ns.clone()],
            "ctl0.example.net: a superadmin can repeat",
        ),
        (vec![address.clone(), ns.clone(), no_ca], "example.net. CAA 0 issue"),
        (vec![address.clone()], "add `vpn.example.net. NS ctl0.example.net.`"),
        (vec![ns.clone()], "give ctl0.example.net an A record"),
        (vec![address, ns.clone(), elsewhere], "delete `vpn.example.net. NS root.test.`"),
        (
            vec!["ctl0.example.net. 60 A 192.0.2.54".to_owned(), ns],
            "stop the other server at 192.0.2.54",
        ),
    ] {
        authority.publish(&records);
        until_blocking(remedy, || {
            let error = controller.try_ctl(&check).expect_err("the check has passed");
            if error.contains(remedy) { Ok(()) } else { Err(error) }
        });
    }
    let one_ca = r#"example.net. 60 CAA 0 issue "ca.example; policy=x""#.to_owned();
    authority.publish(&[delegation(&[CONTROLLER]), vec![one_ca]].concat());
    let steps =
        until_blocking("the zone is healthy", || controller.try_ctl("tenant zone check acme"));
    assert!(steps.ends_with("allows only ca.example"), "{steps}");

    let web_host = host(&net, "web", "192.0.2.10");
    let web = Machine::start(&web_host, "web", &token);
    controller.wait_for_nodes(1);
    let value = format!("-{}", "v".repeat(42));
    let txt_name = format!("_acme-challenge.{WIKI}.");
    let present = || {
        run(web.acme_client(&authority, "cvlancli").args([
            "acme-hook",
            "present",
            &txt_name,
            &value,
        ]))
    };
    until_blocking("the controller refuses", || {
        let error = present().expect_err("no record exists");
        if error.contains("has web as its target") { Ok(()) } else { Err(error) }
    });
    controller.ctl(&format!("-t acme name add {WIKI} --to web"));
    assert_eq!(present(), Ok(String::new()));
    assert!(
        authority.wait_for_dns(RESOLVER, &format!("{txt_name} TXT"), "NOERROR").contains(&value)
    );
    assert!(
        authority.wait_for_dns(RESOLVER, &format!("{WIKI} A"), "NOERROR").contains("ANSWER: 0")
    );

    for name in [ZONE, "*.wiki.vpn.example.net"] {
        controller.ctl(&format!("-t acme name add {name} --to web"));
    }
    wait_for_answer(&web_host, &format!("{txt_name} A"), &controller.address("web"));
    wait_for_answer(&web_host, &format!("{txt_name} TXT"), &value);
    wait_for_answer(&web_host, "vpn.example.net NS +short", "ctl0.example.net.");

    // Without a zone, the agent answers every type itself.
    controller.ctl("tenant zone unset acme --yes");
    wait_for_answer(&web_host, "vpn.example.net NS", "flags: qr aa");
}

#[test]
fn certbot_and_lego_obtain_and_renew_certificates_that_a_peer_verifies_in_soak() {
    let Some(net) = net() else { return };
    let Some(mut authority) = Authority::start(&net) else { return };
    authority.publish(&delegation(&[CONTROLLER]));
    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = start_controller(&net, dir.path());
    let hosts = [host(&net, "web", "192.0.2.10"), host(&net, "db", "192.0.2.11")];
    let [web, db] =
        [(0, "web"), (1, "db")].map(|(n, name)| Machine::start(&hosts[n], name, &token));
    // The controller's host is a machine too.
    let _own = Machine::start(&net, "ctl", &token);
    controller.wait_for_nodes(3);
    hosts[1].wait_until_reachable(&controller.address("web"));
    for name in [WIKI, ZONE, "*.vpn.example.net", "*.apps.vpn.example.net"] {
        controller.ctl(&format!("-t acme name add {name} --to web"));
    }
    for netns in [&net, &hosts[0]] {
        wait_for_answer(netns, "a.apps.vpn.example.net A", &controller.address("web"));
    }
    until_blocking("the zone is healthy", || controller.try_ctl("tenant zone check acme"));

    let live = web.dir.path().join("certbot/live");
    web.order_with_certbot(&authority, WIKI).unwrap();
    web.order_with_certbot(&authority, "apps.vpn.example.net,*.apps.vpn.example.net").unwrap();
    assert_eq!(
        certified_names(&live.join("apps.vpn.example.net/cert.pem")),
        "*.apps.vpn.example.net apps.vpn.example.net"
    );
    for (name, file) in
        [(WIKI, WIKI), (ZONE, ZONE), ("*.apps.vpn.example.net", "_.apps.vpn.example.net")]
    {
        web.order_with_lego(&authority, name, true).unwrap();
        assert_eq!(
            certified_names(&web.dir.path().join(format!("lego/certificates/{file}.crt"))),
            name
        );
    }

    let first = fs::read(live.join(WIKI).join("cert.pem")).unwrap();
    web.certbot(
        &authority,
        &["renew", "--force-renewal", "--no-random-sleep-on-renew", "--cert-name", WIKI],
    )
    .unwrap();
    assert_ne!(fs::read(live.join(WIKI).join("cert.pem")).unwrap(), first);
    let mut server = hosts[0].command("openssl");
    server.args(
        "s_server -quiet -www -accept 443 -cert cert.pem -cert_chain chain.pem -key privkey.pem"
            .split(' '),
    );
    let _server = Running(server.current_dir(live.join(WIKI)).spawn().unwrap());
    assert_eq!(wait_for_https(&hosts[1], &authority, WIKI), controller.address("web"));

    let refusal = db.order_with_certbot(&authority, WIKI).unwrap_err();
    assert!(refusal.contains("has db as its target"), "{refusal}");
}

#[test]
fn the_stock_client_obtains_certificates_and_serves_https_in_soak() {
    let Some((net, release)) = net().zip(TailscaleRelease::full()) else { return };
    let Some(mut authority) = Authority::start(&net) else { return };
    authority.publish(&delegation(&[CONTROLLER]));
    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = start_controller(&net, dir.path());
    let hosts = [host(&net, "nas", "192.0.2.10"), host(&net, "db", "192.0.2.11")];
    let _db = Machine::start(&hosts[1], "db", &token);

    let trusted = [dir.path().join("data/ca.pem"), authority.file("server.pem")]
        .map(|it| fs::read(it).unwrap());
    fs::write(dir.path().join("trusted.pem"), trusted.concat()).unwrap();
    add_default_route(&hosts[0]);
    let mut nas = Tailscale::start(&release, &hosts[0], &dir.path().join("trusted.pem"));
    fs::write(nas.file("etc/resolv.conf"), format!("nameserver {RESOLVER}\n")).unwrap();
    nas.restart_with(&[("TS_DEBUG_ACME_DIRECTORY_URL", DIRECTORY)]);
    nas.up(&format!("https://{}:8444", CONTROLLER), &token, "nas").unwrap();
    let advice = nas.try_run("serve --bg text:hello").unwrap_err();
    assert!(advice.contains("cvlanctl name add nas.vpn.example.net --to nas"), "{advice}");
    nas.run("serve --bg --http 80 text:plain");

    for name in [WIKI, "nas.vpn.example.net"] {
        controller.ctl(&format!("-t acme name add {name} --to nas"));
    }
    until_blocking("the app has its public name", || {
        let name = nas.status()["Self"]["DNSName"].clone();
        if name == "nas.vpn.example.net." { Ok(()) } else { Err(name.to_string()) }
    });
    let [certificate, key] = ["wiki.crt", "wiki.key"].map(|name| nas.file(name));
    nas.run(&format!(
        "cert --cert-file {} --key-file {} {WIKI}",
        certificate.display(),
        key.display()
    ));
    assert_eq!(certified_names(&certificate), WIKI);

    assert!(nas.run("serve --bg text:hello").contains("https://nas.vpn.example.net"));
    assert_eq!(wait_for_https(&hosts[1], &authority, "nas.vpn.example.net"), nas.address());
    assert_eq!(
        run(hosts[1].command("curl").args(["-fsS", "http://nas.office.internal"])).unwrap(),
        "plain"
    );
    let own =
        run(hosts[0].command("dig").args(["+short", "@100.100.100.100", "nas.office.internal"]));
    assert_eq!(own.unwrap().trim(), nas.address());
}

#[test]
fn twenty_orders_succeed_while_one_of_three_voters_is_partitioned_in_soak() {
    let Some(net) = net() else { return };
    let Some(mut authority) = Authority::start(&net) else { return };
    let addresses = ["192.0.2.101", "192.0.2.102", "192.0.2.103"];
    let hosts = addresses.map(|address| controller_host(&net, address));
    authority.publish(&delegation(&addresses));
    let dirs = addresses.map(|_| tempfile::tempdir().unwrap());
    let mut members = [0, 1, 2].map(|n| Controller {
        net: &hosts[n],
        dir: dirs[n].path(),
        host: addresses[n],
        port: 8444,
        process: None,
    });
    start_cluster(&mut members, &["--dns-listen", "0.0.0.0"]);
    let token = members[0].create_app_tenant("acme");
    members[0].ctl("tenant zone set acme vpn.example.net --name-servers ctl0.example.net,ctl1.example.net,ctl2.example.net");
    let web_host = host(&net, "web", "192.0.2.10");
    let web = Machine::start(&web_host, "web", &token);
    members[0].wait_for_nodes(1);
    for n in 0..20 {
        members[0].ctl(&format!("-t acme name add n{n}.vpn.example.net --to web"));
    }
    until_blocking("the zone is healthy", || members[0].try_ctl("tenant zone check acme"));

    // The founder is the leader, and the machine's controller. Resolvers still reach it.
    let partition = format!("ip saddr {{ {}, {} }} drop", addresses[1], addresses[2]);
    filter(
        &hosts[0],
        &format!(
            "table inet cut {{ chain input {{ type filter hook input priority 0; {partition}; }}; }}\n"
        ),
    );
    for n in 0..20 {
        // lego itself would wait until every name server has the challenge.
        web.order_with_lego(&authority, &format!("n{n}.vpn.example.net"), false).unwrap();
    }
    authority.wait_for_dns(addresses[0], "vpn.example.net SOA", "SERVFAIL");

    assert!(hosts[0].command("nft").arg("delete table inet cut").status().unwrap().success());
    let healed =
        authority.wait_for_dns(addresses[0], "_acme-challenge.n19.vpn.example.net TXT", "NOERROR");
    assert!(healed.contains("ANSWER: 1"), "{healed}");
}
