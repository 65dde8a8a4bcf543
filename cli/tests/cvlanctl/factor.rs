//! Logins with a TOTP code, and of CI jobs through a trust.

use crate::common::{Controller, Shell};
use cvlan_testkit::credentials::{OfflineIssuer, totp_codes};
use serde_json::json;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

#[test]
fn a_user_enables_totp_logs_in_with_a_code_and_disables_it() {
    let controller = Controller::start();
    let (admin, password) = (Shell::admin(&controller), controller.password.as_str());
    admin.run("totp require superadmin").ok();
    admin.run("tenant list").fails(1, "(totp_enrolment_required)");

    let typed = format!("{password}\nnot a code\n");
    let wrong = admin.with_stdin(&["totp", "enable", "--password-stdin"], &typed);
    assert!(wrong.exit == 1 && wrong.err.contains("(totp_code_invalid)"), "{wrong:?}");
    let mut enable = admin.command(&["totp", "enable", "--password-stdin"]);
    let mut child = enable.stdin(Stdio::piped()).spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    writeln!(input, "{password}").unwrap();
    let mut messages = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    let secret = messages.find(|line| line.starts_with("Secret")).unwrap();
    let [code, next] = totp_codes(secret.rsplit(' ').next().unwrap());
    writeln!(input, "{code}").unwrap();
    let recovery = String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap();
    let recovery: Vec<_> = recovery.lines().collect();
    assert_eq!(recovery.len(), 8, "{:?}", messages.collect::<Vec<_>>());
    assert_eq!(admin.run("totp require").ok().out, "TOTP is required for superadmin\n");

    admin
        .with_stdin(&["login", "--password-stdin", "--code", &code], password)
        .fails(1, "(totp_code_invalid)");
    let mut login = admin.command(&["login"]);
    login.env("CVLAN_PASSWORD", password).env("CVLAN_TOTP_CODE", next);
    assert!(login.output().unwrap().status.success());
    let new = "a password of some length";
    let passwd = ["passwd", "--password-stdin", "--code", recovery[0]];
    admin.with_stdin(&passwd, &format!("{password}\n{new}\n")).ok();
    assert_eq!(admin.run("totp status -o json").json()["recoveryCodesLeft"], 7);
    admin.run("totp require --none").ok();
    admin.run("totp reset admin --yes").fails(1, "(totp_own_factor)");
    admin.with_stdin(&["totp", "disable", "--password-stdin", "--code", recovery[1]], new).ok();
    assert_eq!(admin.run("totp status -o json").json()["enabled"], false);
    admin.with_stdin(&["login", "--password-stdin"], new).ok();
}

#[test]
fn a_job_logs_in_or_gets_a_registration_token_through_a_trust() {
    let (controller, issuer) = (Controller::start(), OfflineIssuer::new(1));
    let (admin, job) = (Shell::admin(&controller), Shell::new());
    admin.run("tenant create acme").ok();
    admin.run("cvlan create office").ok();
    let file = |name: &str, text: String| {
        let path = job.dir.path().join(name);
        std::fs::write(&path, text + "\n").unwrap();
        path.display().to_string()
    };
    let (url, keys) = (OfflineIssuer::URL, file("jwks", issuer.jwks()));
    let terms = format!("--issuer {url} --jwks-file {keys} --claim sub=a=b");
    admin.run(&format!("trust create deploy --role member {terms}")).ok();
    admin.run(&format!("trust create runners --join office --tag ci {terms}")).ok();
    admin.run(&format!("trust create two --role member {terms} --claim sub=c")).fails(2, "twice");
    let empty = terms.replace(&keys, "/dev/null");
    admin.run(&format!("trust create two --role member {empty}")).fails(2, "is empty");
    assert_eq!(admin.run("trust list -o name").ok().out, "deploy\nrunners\n");
    assert!(admin.run("api-key list").ok().out.contains("never (trust)"));
    let audience = admin.run("trust show dep -o json").json()["audience"].clone();
    let token = |sub: &str| file("jwt", issuer.mint(json!({"aud": audience, "sub": sub})));
    let target = format!("{} --ca-pin {} -t acme", controller.url, controller.pin);

    let exchange =
        format!("trust exchange runners --url {target} --oidc-token-file {}", token("c"));
    job.run(&exchange).fails(1, "(exchange_refused)");
    let empty = ["trust", "exchange", "runners", "-t", "acme", "--oidc-token-file", "-"];
    admin.with_stdin(&empty, "null\n").fails(2, "is empty");
    let refusals = admin.run("node refusals --columns trust,code --no-headers").ok().out;
    assert_eq!(refusals.split_whitespace().collect::<Vec<_>>(), ["runners", "claim_mismatch"]);
    let login = format!("login {target} --oidc-token-file {} --trust", token("a=b"));
    assert!(job.run(&exchange).ok().out.starts_with("cvj_"));

    job.run(&format!("{login} runners")).fails(2, "trust exchange");
    job.run(&format!("{login} deploy")).ok();
    job.run("cvlan create lab").ok();
    admin.run("trust delete deploy --yes").ok();
    job.run("cvlan list").fails(1, "(session_invalid)");
}
