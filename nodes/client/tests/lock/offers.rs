//! `cvlancli set --offered-routes-only`, on a laptop whose kernel forwards anyway, as with Docker.

use super::{WEBSITE, assert_dropped, enrol, hosts, lan, wait_for_status};
use crate::Controller;
use crate::dns_kit::sysctl;
use crate::join::{PASSWORD, Session, net_with_curl};
use crate::namespaces::wait_for;
use crate::user_control::set;
use serde_json::json;

const LAN: &str = "192.168.7.0/24";
const PRINTER: &str = "192.168.7.9";

#[test]
fn a_members_routes_need_the_machines_offer_in_soak() {
    let Some(net) = net_with_curl() else { return };
    let hosts = hosts::<2>(&net);
    let _home = lan(&hosts[0], 7);
    sysctl(&hosts[0], "net.ipv4.ip_forward=1");
    let dir = tempfile::tempdir().unwrap();
    let (mut controller, token) = Controller::new(&net, dir.path(), 8444);
    let [mut laptop, other] = enrol(&controller, &token, &hosts, ["laptop", "other"]);
    let user = json!({"name": "bob", "role": "member", "password": PASSWORD});
    Session::admin(&controller).send("POST", "tenants/acme/users", &user);
    let member = Session::login(&net, "acme", "bob", PASSWORD);
    let add_route = |prefix| {
        member.send("POST", "tenants/acme/routes", &json!({"prefix": prefix, "via": "laptop"}))
    };

    // A machine that enrolled with a token has no limit.
    add_route(LAN);
    other.netns.wait_until_reachable(PRINTER);
    set(&laptop, "--offered-routes-only");
    wait_for_status(&laptop, &format!("`sudo cvlancli set --offer-routes {LAN}`"));
    add_route("0.0.0.0/0");
    wait_for("laptop is the exit node", || other.cli(&["exit", "laptop"]).is_empty());
    for address in [PRINTER, "192.168.7.1", WEBSITE] {
        assert_dropped(other.netns, address, &laptop, "not_offered");
    }
    other.netns.wait_until_reachable("10.20.0.2");
    laptop.netns.wait_until_reachable(PRINTER);

    for (offer, open, closed) in [("0.0.0.0/0", WEBSITE, PRINTER), (LAN, PRINTER, WEBSITE)] {
        laptop.cli(&["set", "--offer-routes", offer]);
        wait_for_status(&laptop, &format!("{offer} for other"));
        other.netns.wait_until_reachable(open);
        assert_dropped(other.netns, closed, &laptop, "not_offered");
    }

    wait_for("a direct path", || laptop.status("other").is_some_and(|(it, _)| it.path == "direct"));
    controller.process = None;
    laptop.daemons.clear();
    laptop.start_cvland(&[]);
    other.netns.wait_until_reachable(PRINTER);
    assert_dropped(other.netns, WEBSITE, &laptop, "not_offered");

    laptop.start_ctrl("laptop", &token, &[]);
    wait_for("the limit ends", || laptop.cli(&["set", "--offered-routes-only=false"]).is_empty());
    other.netns.wait_until_reachable(WEBSITE);
}
