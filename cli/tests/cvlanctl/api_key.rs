//! API keys, which scripts use instead of logging in.

use crate::common::{Controller, Shell, cells};

#[test]
fn a_script_works_with_a_key_until_it_is_deleted() {
    let controller = Controller::start();
    let admin = Shell::admin(&controller);
    admin.run("tenant create acme").ok();
    let created = admin.run("api-key create ci --role member --expires 90d").ok();
    assert!(created.err.contains("API key ci (member) is valid until 2"), "{}", created.err);
    let lines: Vec<_> = created.out.lines().collect();
    let key = lines[0].strip_prefix("export CVLAN_API_KEY=").unwrap();

    // A script needs only the printed lines.
    let script = Shell::new();
    let output = script.with_key(key, lines[1].strip_prefix("cvlanctl ").unwrap()).ok().err;
    assert!(output.contains(" as API key ci (member); "), "{output}");
    script.with_key(key, "cvlan create office").ok();
    let status = script.with_key(key, "status").ok().out;
    assert!(status.contains("API key     ci (member)\n"), "{status}");
    assert!(!script.contexts().to_string().contains("cvk_"), "the key is not stored");
    script.run("cvlan list").fails(1, "(not_logged_in)");

    // The key may do what its role allows, and nothing that requires a user.
    for (line, exit, words) in [
        ("-t acme user list", 1, "(forbidden)"),
        ("api-key create more --role member", 1, "(forbidden)"),
        ("passwd --password-stdin", 2, "an API key has no password"),
    ] {
        script.with_key(key, line).fails(exit, words);
    }
    script.with_key(&key[..30], "status").fails(2, "CVLAN_API_KEY: ");

    // The audit log names the key.
    let actor = admin.run("history cvlan office --columns actor --no-headers").ok().out;
    assert_eq!(actor, "API key ci\n");
    let listed = cells(&admin.run("api-key list").ok().out);
    assert_eq!(listed[0], ["NAME", "ROLE", "STATUS", "EXPIRES", "USED", "MAKER"]);
    assert_eq!(listed[1][..3], ["ci", "member", "active"]);
    assert_eq!(listed[1][5], "admin");
    assert!(listed[1][4].starts_with("20"), "used: {listed:?}");

    // A user's session is unaffected by a key.
    admin.with_key(key, "login").ok();
    admin.run("tenant list").ok();
    admin.run("api-key delete ci --yes").ok();
    script.with_key(key, "cvlan list").fails(1, "(api_key_invalid)");
    let history = admin.run("history api-key ci --columns what --no-headers").ok().out;
    assert!(history.starts_with("API key ci created with the role member, until "), "{history}");
    assert!(history.ends_with("API key ci deleted\n"), "{history}");
}

#[test]
fn cluster_key_sees_every_tenant() {
    let controller = Controller::start();
    let admin = Shell::admin(&controller);
    for slug in ["acme", "beta"] {
        admin.run(&format!("tenant create {slug}")).ok();
    }
    let key = admin.run("api-key create audit --global --role auditor -o name").ok().out;
    let script = Shell::new();
    script.with_key(&key, &format!("login {} --ca-pin {}", controller.url, controller.pin)).ok();
    assert_eq!(script.with_key(&key, "tenant list -o name").ok().out, "acme\nbeta\n");
    script.with_key(&key, "tenant create more").fails(1, "(forbidden)");
    assert_eq!(admin.run("api-key list --global -o name").ok().out, "audit\n");
    assert_eq!(admin.run("-t acme api-key list").ok().err, "no API keys\n");
    admin.run("api-key list").fails(2, "more than one tenant exists");
    admin.run("api-key delete audit --global --yes").ok();
    script.with_key(&key, "tenant list").fails(1, "(api_key_invalid)");
}
