//! From `tailscale up` to traffic under the access rules: two apps and a machine, each behind its own NAT.

use crate::dns_kit::{dig, has_clients};
use crate::namespaces::wait_for;
use crate::rules::{connect, is_echo_closed, serve_echo};
use crate::{Controller, Machine, net, router, web_page};
use cvlan_testkit::{Tailscale, TailscaleRelease, until_blocking};

/// Waits until the app's own resolver gives this answer.
#[track_caller]
pub(super) fn wait_for_answer(app: &Tailscale, name: &str, expected: &str) {
    until_blocking(&format!("{name} is {expected:?}"), || {
        let found = dig(app.netns, &format!("+tries=1 +time=1 @100.100.100.100 {name}"));
        if found == expected { Ok(()) } else { Err(found) }
    });
}

fn check(release: Option<TailscaleRelease>) {
    let Some((release, net)) = release.zip(net().filter(|_| has_clients())) else { return };
    let homes = [1, 2, 3].map(|n| router(&net, n, "").unwrap());
    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::with_apps(&net, dir.path());
    let db = Machine::start(&homes[0].1, "db", &token);

    let mut laptop = controller.start_app(&release, &homes[1].1);
    let refusal = laptop.refusal(&controller.login_server(), "mistyped", "laptop");
    assert!(refusal.contains("token"), "{refusal}");
    laptop.up(&controller.login_server(), &token, "laptop").unwrap();
    let phone = controller.join_app(&release, &homes[2].1, "phone", &token);

    controller.wait_for_nodes(3);
    let [db_ip, laptop_ip, phone_ip] = ["db", "laptop", "phone"].map(|it| controller.address(it));
    laptop.netns.wait_until_reachable(&db_ip);
    laptop.netns.wait_until_reachable(&phone_ip);
    db.netns.wait_until_reachable(&laptop_ip);
    wait_for_answer(&laptop, "db.office.internal", &db_ip);

    serve_echo(phone.netns);
    web_page::serve(phone.netns);
    connect(laptop.netns, &phone_ip).unwrap();
    controller.ctl("-t acme policy deny node:laptop node:phone tcp/7 --name no-echo");
    wait_for("the rule closes the port", || is_echo_closed(laptop.netns, &phone_ip));
    assert!(web_page::downloads(laptop.netns, &phone_ip), "another port is closed");
    connect(db.netns, &phone_ip).unwrap();

    controller.ctl("-t acme node disable laptop");
    wait_for("both ends lose their peer", || {
        laptop.peer("db").is_none() && phone.peer("laptop").is_none()
    });
    assert!(!laptop.netns.pings(&db_ip) && !laptop.netns.pings(&phone_ip));
    wait_for_answer(&phone, "laptop.office.internal", "");

    controller.ctl("-t acme node enable laptop");
    laptop.netns.wait_until_reachable(&db_ip);
    controller.ctl("-t acme node delete laptop --yes");
    laptop.wait_for_state("NeedsLogin");
    laptop.up(&controller.login_server(), &token, "laptop").unwrap();
    laptop.netns.wait_until_reachable(&db_ip);
}

#[test]
fn an_app_joins_and_reaches_its_peers_under_the_rules() {
    check(TailscaleRelease::newest());
}

#[test]
fn the_oldest_app_joins_and_reaches_its_peers_in_soak() {
    check(TailscaleRelease::oldest());
}
