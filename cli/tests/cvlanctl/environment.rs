//! `cvlanctl` without a login: CVLAN_URL, CVLAN_CA_PIN, CVLAN_TENANT and CVLAN_API_KEY.

use crate::common::{CommandOutput, Controller, Shell};
use cvlan_testkit::{Member, until_blocking};
use serde_json::json;

/// A controller with the tenants acme and beta, and a script that has a global API key.
struct Fixture {
    controller: Controller,
    admin: Shell,
    script: Shell,
    key: String,
}

impl Fixture {
    fn start() -> Self {
        let controller = Controller::start();
        let admin = Shell::admin(&controller);
        for (tenant, cvlan) in [("acme", "office"), ("beta", "lab")] {
            admin.run(&format!("tenant create {tenant}")).ok();
            admin.run(&format!("-t {tenant} cvlan create {cvlan}")).ok();
        }
        let key = admin.run("api-key create ci --global --role superadmin -o name").ok().out;
        Self { controller, admin, script: Shell::new(), key }
    }

    /// Runs a command with the four variables, of which `changes` replaces some.
    fn run(&self, changes: &[(&str, &str)], line: &str) -> CommandOutput {
        let variables = [
            ("CVLAN_URL", self.controller.url.as_str()),
            ("CVLAN_CA_PIN", &self.controller.pin),
            ("CVLAN_TENANT", "acme"),
            ("CVLAN_API_KEY", &self.key),
        ];
        self.script.with_variables(&[&variables[..], changes].concat(), line)
    }
}

const LIST: &str = "cvlan list -o name";

#[test]
fn variables_replace_a_login_and_no_file_is_written() {
    let fixture = Fixture::start();
    let ca_file = fixture.controller.data().join("ca.pem");
    let no_directory = [("CVLAN_CONTEXT_DIR", ""), ("XDG_CONFIG_HOME", "")];
    for (changes, wanted) in [
        (vec![], "office\n"),
        (vec![("CVLAN_TENANT", " beta\n")], "lab\n"),
        (vec![("CVLAN_CONTEXT", "")], "office\n"),
        ([&no_directory[..], &[("HOME", "")]].concat(), "office\n"),
        ([&no_directory[..], &[("HOME", "/dev/null")]].concat(), "office\n"),
        (vec![("CVLAN_CA_PIN", ""), ("SSL_CERT_FILE", ca_file.to_str().unwrap())], "office\n"),
    ] {
        let output = fixture.run(&changes, LIST).ok();
        assert_eq!((output.out.as_str(), output.err.as_str()), (wanted, ""), "{changes:?}");
    }
    fixture.run(&[], "-t beta cvlan delete lab --yes").ok();
    assert_eq!(fixture.admin.run("-t beta cvlan list -o name").ok().out, "");
    assert_eq!(std::fs::read_dir(fixture.script.dir.path()).unwrap().count(), 0);
}

#[test]
fn errors_name_the_variable() {
    let fixture = Fixture::start();
    let other_pin = format!("sha256:{}", "0a".repeat(32));
    let too_many = vec![fixture.controller.url.as_str(); 65].join(",");
    let agent_url = format!("https://127.0.0.1:{}", fixture.controller.ports[1]);
    for (name, value, exit, words) in [
        ("CVLAN_URL", agent_url.as_str(), 1, "use the URL of the controller's API"),
        ("CVLAN_URL", " ", 1, "CVLAN_API_KEY is set, but CVLAN_URL is not"),
        ("CVLAN_URL", "http://127.0.0.1", 2, "CVLAN_URL: \"http://127.0.0.1\" is not a valid"),
        ("CVLAN_URL", &too_many, 2, "CVLAN_URL has 65 URLs; the limit is 64"),
        ("CVLAN_API_KEY", "", 1, "CVLAN_URL is set, but CVLAN_API_KEY is not"),
        ("CVLAN_CA_PIN", "", 1, "CVLAN_CA_PIN is not set"),
        ("CVLAN_CA_PIN", "0a", 2, "CVLAN_CA_PIN: \"0a\" is not a valid pin"),
        ("CVLAN_CA_PIN", &other_pin, 1, "compare CVLAN_CA_PIN"),
        ("CVLAN_TENANT", "", 2, "CVLAN_TENANT"),
        ("CVLAN_TENANT", "acne", 1, "did you mean acme?"),
    ] {
        fixture.run(&[(name, value)], LIST).fails(exit, words);
    }
    for line in ["logout", "context tenant beta"] {
        fixture.run(&[], line).fails(2, "changes a saved context, but CVLAN_URL is set");
    }
}

#[test]
fn a_saved_session_is_used_only_for_its_own_controller() {
    let Fixture { controller, admin, .. } = &Fixture::start();
    admin.with_variables(&[("CVLAN_TENANT", "beta")], "context tenant beta").ok();
    let hidden = admin.with_variables(&[("CVLAN_TENANT", "acme")], "context tenant beta").ok();
    assert!(hidden.err.contains("warning: while CVLAN_TENANT is set"), "{}", hidden.err);
    let name = admin.contexts()["current"].as_str().unwrap().to_owned();
    let (url, pin) = (("CVLAN_URL", controller.url.as_str()), ("CVLAN_CA_PIN", &*controller.pin));
    // This URL leads to the same controller, which would accept the session.
    let alias = controller.url.replace("127.0.0.1", "localhost");
    let (other_url, both) = (("CVLAN_URL", alias.as_str()), format!("{},{alias}", url.1));
    let other_pin = format!("sha256:{}", "0a".repeat(32));
    for (variables, wanted) in [
        (vec![url], Some("lab\n")),
        (vec![url, pin], Some("lab\n")),
        (vec![("CVLAN_TENANT", "acme")], Some("office\n")),
        (vec![("CVLAN_CA_PIN", "unused")], Some("lab\n")),
        (vec![other_url, ("CVLAN_CONTEXT", &name)], Some("lab\n")),
        (vec![other_url, pin], None),
        (vec![("CVLAN_URL", &both), pin], None),
        (vec![url, ("CVLAN_CA_PIN", &other_pin)], None),
    ] {
        let output = admin.with_variables(&variables, LIST);
        match wanted {
            Some(wanted) => assert_eq!(output.ok().out, wanted, "{variables:?}"),
            None => drop(output.fails(1, "CVLAN_URL is set, but CVLAN_API_KEY is not")),
        }
    }
    assert_eq!(admin.current("tenant"), json!("beta"));
}

#[test]
fn commands_fail_over_and_warn_if_the_cluster_has_no_leader() {
    let mut fixture = Fixture::start();
    let token = fixture.admin.run("cluster add m2 -o name").ok().out;
    let dir = tempfile::tempdir().unwrap();
    let second = Member::on_free_ports(&dir.path().join("m2"), Some(token.trim()), &[]).unwrap();
    until_blocking("m2 is a voter", || {
        let promoted = fixture.admin.run("cluster promote m2");
        let status = fixture.admin.run("cluster status -o json").json();
        (promoted.exit == 0 || status["items"][1]["voter"] == true)
            .then_some(())
            .ok_or(promoted.err)
    });
    let second_url = format!("https://127.0.0.1:{}", second.ports[0]);
    fixture.run(&[], "cvlan create plant").ok();
    assert_eq!(fixture.run(&[("CVLAN_URL", &second_url)], LIST).ok().out, "office\nplant\n");

    fixture.controller.kill();
    let both = format!("{}, {second_url}", fixture.controller.url);
    let output = fixture.run(&[("CVLAN_URL", &both)], LIST).ok();
    assert_eq!(output.out, "office\nplant\n");
    for words in [&format!("is not responding; trying {second_url}"), "the cluster has no leader"] {
        assert!(output.err.contains(words), "{}", output.err);
    }
}
