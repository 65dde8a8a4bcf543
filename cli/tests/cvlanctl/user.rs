//! Tests what happens to the tokens and API keys of a departing user.

use crate::common::{CommandOutput, Controller, Shell};

const PASSWORD: &str = "correct horse battery";

/// Returns the shells of the superadmin and of bob, a tenantadmin of acme.
pub fn office_with_bob(controller: &Controller) -> (Shell, Shell) {
    let shell = Shell::admin(controller);
    for line in ["tenant create acme", "context tenant acme", "cvlan create office"] {
        shell.run(line).ok();
    }
    let create = ["user", "create", "bob", "--role", "tenantadmin", "--password-stdin"];
    shell.with_stdin(&create, PASSWORD).ok();
    let bob = Shell::new();
    log_in_bob(controller, &bob).ok();
    (shell, bob)
}

pub fn log_in_bob(controller: &Controller, bob: &Shell) -> CommandOutput {
    let login = ["login", &controller.url, "--ca-pin", &controller.pin, "-t", "acme"];
    bob.with_stdin(&[&login[..], &["--name", "bob", "--password-stdin"]].concat(), PASSWORD)
}

#[test]
fn tokens_of_a_departing_user_are_listed_and_revoked() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("user delete bob --yes").fails(1, "cvlanctl -t TENANT user delete bob");
    shell.run("context tenant acme").ok();
    shell.run("cvlan create office").ok();
    shell.run("token create --expires 1h").ok();
    let create = ["user", "create", "bob", "--role", "member", "--password-stdin"];
    shell.with_stdin(&create, PASSWORD).ok();
    let bob = Shell::new();
    let login_args = ["login", &controller.url, "--ca-pin", &controller.pin, "-t", "acme"];
    bob.with_stdin(&[&login_args[..], &["--name", "bob", "--password-stdin"]].concat(), PASSWORD)
        .ok();
    let made = bob.run("token create --expires 1h --max-uses 3 -o json").json();
    assert_eq!(made["token"]["createdBy"]["name"], "bob");
    let id = made["token"]["id"].as_str().unwrap();
    let makers = || shell.run("token list --columns maker --no-headers --sort created").ok().out;
    assert_eq!(makers(), "admin\nbob\n");

    // A user who may still create tokens keeps them.
    assert_eq!(shell.run("user role bob tenantadmin").ok().err, "");
    let end = format!("\n    cvlanctl -t acme token delete {id} --yes\n");
    for line in ["user role bob readonly", "user delete bob --yes"] {
        let output = shell.run(line).ok().err;
        let is_reported = output.contains("3 more machines in office") && output.contains(&end);
        assert!(is_reported && output.contains("--with-tokens"), "{line}: {output}");
    }
    // The log still identifies a deleted user.
    assert_eq!(makers(), "admin\nbob (deleted)\n");

    shell.with_stdin(&create, PASSWORD).ok();
    let output = shell.run("user delete bob --yes --with-tokens").ok().err;
    assert_eq!(output, "deleted user bob\n", "another bob");
    shell.run(&format!("token delete {id} --yes")).ok();

    shell.with_stdin(&create, PASSWORD).ok();
    bob.with_stdin(&[&login_args[..], &["--name", "bob", "--password-stdin"]].concat(), PASSWORD)
        .ok();
    bob.run("token create --expires 1h").ok();
    let output = shell.run("user delete bob --yes --with-tokens").ok().err;
    assert!(output.ends_with("tokens of bob that were revoked: 1\n"), "{output}");
    assert_eq!(makers(), "admin\n");
}

#[test]
fn api_keys_of_a_departing_user_are_listed_and_revoked() {
    let controller = Controller::start();
    let (shell, bob) = office_with_bob(&controller);
    let key = bob.run("api-key create deploy --role member -o name").ok().out;
    bob.with_key(&key, "token create --expires 1h --max-uses 2").ok();

    // The role `member` may create tokens, but not API keys.
    let output = shell.run("user role bob member").ok().err;
    let end = "\n    cvlanctl -t acme api-key delete deploy --yes\n";
    assert!(output.contains("API key deploy (member)") && output.contains(end), "{output}");
    assert!(output.contains("--with-tokens") && !output.contains("more machine"), "{output}");
    bob.with_key(&key, "cvlan list").ok();

    // Resources created with the key also count as bob's.
    let output = shell.run("user delete bob --yes --with-tokens").ok().err;
    let ended = "API keys of bob that were revoked: 1\ntokens of bob that were revoked: 1\n";
    assert_eq!(output, format!("deleted user bob\n{ended}"));
    bob.with_key(&key, "cvlan list").fails(1, "(api_key_invalid)");
    assert_eq!(shell.run("token list").ok().err, "no tokens\n");
}

#[test]
fn nodes_get_an_owner_and_follow_it() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("context tenant acme").ok();
    shell.run("cvlan create office").ok();
    let cvlan = shell.run("cvlan update office --self-service on --approval users -o json").json();
    assert!(cvlan["selfService"] == true && cvlan["approval"] == "users", "{cvlan}");
    assert!(
        shell.run("cvlan update office --self-service off -o json").json()["selfService"].is_null()
    );
    shell
        .with_stdin(&["user", "create", "bob", "--role", "basic", "--password-stdin"], PASSWORD)
        .ok();
    shell.run("node create phone").ok();
    shell.run("node create tv").ok();
    shell.run("node update phone --owner bbo").fails(1, "cvlanctl user list");
    shell.run("node update phone --owner bob").ok();
    assert_eq!(shell.run("node approve phone -o json").json()["owner"], "bob");
    let warning = shell.run("user delete bob --yes").ok().err;
    assert!(warning.contains("lose their peers: phone"), "{warning}");
    let list = |filter: &str| {
        shell.run(&format!("node list {filter} --columns name --no-headers")).ok().out
    };
    assert_eq!(list("--status owner_disabled"), "phone\n");
    shell
        .with_stdin(&["user", "create", "ann", "--role", "basic", "--password-stdin"], PASSWORD)
        .ok();
    shell.run("node update phone --owner ann").ok();
    assert_eq!([list("--owner ann --status active"), list("not owner ann")], ["phone\n", "tv\n"]);
}

#[test]
fn a_users_node_is_granted_nothing_by_name_in_soak() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("context tenant acme").ok();
    for command in ["cvlan create office", "node create web", "group create servers"] {
        shell.run(command).ok();
    }
    shell
        .with_stdin(&["user", "create", "ann", "--role", "basic", "--password-stdin"], PASSWORD)
        .ok();
    let node = shell.run("node update web --owner ann -o json").json();
    let id = node["id"].as_str().unwrap();
    shell.run("route add 10.1.1.0/24 --via web").fails(1, id);
    for command in [
        "name add wiki --to NODE",
        "group add servers --node NODE",
        "group create others --node NODE",
        "node tag NODE db",
        "node update NODE --add-tag eu",
        "policy allow node:NODE any tcp/22",
    ] {
        for name in ["web", "web.office.internal"] {
            shell.run(&command.replace("NODE", name)).fails(1, id);
        }
        shell.run(&command.replace("NODE", id)).ok();
    }
    shell.run("node tag web db-").ok();
    shell.run("group remove servers --node web").ok();

    // The group `others` lists both the node and its owner.
    let stays = "web stays in the group, because its owner ann is a member";
    shell.run("group add others --user ann").ok();
    assert!(shell.run("group remove others --node web").ok().err.contains(stays));
    let refused = shell.run("group remove others --node web");
    assert!(refused.exit == 2 && refused.err.contains(stays), "{refused:?}");

    // The role `member` cannot view the group's users.
    shell
        .with_stdin(&["user", "create", "bob", "--role", "member", "--password-stdin"], PASSWORD)
        .ok();
    let bob = Shell::new();
    log_in_bob(&controller, &bob).ok();
    let may_stay = "web stays in the group if its owner is a member";
    assert!(bob.run("group remove others --node web").ok().err.contains(may_stay));
    assert!(!bob.run("group remove servers --node web").ok().err.contains(may_stay));

    assert!(!shell.run("group remove others --node web --user ann").ok().err.contains(stays));
}

#[test]
fn a_user_is_created_with_groups_and_a_display_name() {
    let controller = Controller::start();
    let (shell, _) = office_with_bob(&controller);
    shell.run("group create sales").ok();
    shell.run("user create --external-name ann@x.org").fails(1, "provider not found");
    let create = |groups: &str| {
        let line = format!(
            "user create ann --role basic --password-stdin --display-name Anna --group {groups}"
        );
        shell.with_stdin(&line.split(' ').collect::<Vec<_>>(), PASSWORD)
    };
    create("sales,typo").fails(1, "\"typo\" not found");
    create("sales").ok();
    let list = shell.run("user list --details --columns groups,display-name --no-headers").ok().out;
    assert!(list.contains("sales") && list.contains("Anna"), "{list}");
    let details = shell.run("user get ann").ok().out;
    assert!(details.lines().any(|it| it.split_whitespace().eq(["groups", "sales"])), "{details}");
    let updated = shell.run("user update ann --display-name Annie -o json").json();
    assert_eq!(updated["displayName"], "Annie");
}

#[test]
fn an_invitation_never_takes_over_an_existing_name_unasked() {
    let controller = Controller::start();
    let (shell, _) = office_with_bob(&controller);
    let invited = shell.run("user invite eva --display-name =Eva").ok();
    assert!(invited.out.starts_with("https://") && invited.out.contains("/#/invite?secret="));
    assert!(invited.err.contains("`cvlanctl cvlan update office --self-service on`"));
    let csv = shell.run("user list -o csv --columns name,status,display-name --sort name").ok();
    assert!(csv.out.ends_with("\"eva\",\"invited\",\"'=Eva\"\n"), "{}", csv.out);
    shell.run("group list -o csv").fails(2, "only `user list` and `node list`");

    shell.run("user invite bob").fails(1, "--reset");
    shell.run("user invite bobb --reset").fails(1, "bobb");
    shell.run("cvlan update office --self-service on").ok();
    assert!(!shell.run("user invite bob --reset").ok().err.contains("self-service"));
    shell.run("user invite bob --withdraw").ok();
    let repeated = shell.run("user invite bob --withdraw");
    assert!(repeated.exit == 1 && repeated.err.contains("user disable bob"), "{repeated:?}");
    assert!(!shell.run("user get bob").ok().out.contains("link-expires"));

    // The only tenant becomes that of the context.
    let bob = Shell::new();
    let login = ["login", &controller.url, "--ca-pin", &controller.pin, "--password-stdin"];
    bob.with_stdin(&[&login[..], &["--name", "bob"]].concat(), PASSWORD).ok();
    assert_eq!(bob.run("user list -o name --sort name").ok().out, "bob\neva\n");
}
