//! Tests the commands for identity providers, links and disabled users.

use crate::common::{Controller, Shell};
use crate::user::{log_in_bob, office_with_bob};

const PASSWORD: &str = "correct horse battery";

#[test]
fn a_provider_is_created_edited_and_used() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    for line in ["tenant create acme", "context tenant acme", "group create it"] {
        shell.run(line).ok();
    }
    let create = "provider create corp --issuer https://id.example.com --client-id cvlan";
    shell.run(create).fails(2, "--client-secret-file");
    let create = format!("{create} --client-secret-file - --allow-group /staff --role member=/it");
    let created = shell.with_stdin(&create.split(' ').collect::<Vec<_>>(), "secret\r\n").ok();
    assert!(created.err.contains(&format!("{}/api/v1/auth/callback", controller.url)));
    shell.run("provider update corp").fails(2, "specify a setting");
    let refused = shell.run("provider update corp --lifetime 36h");
    assert!(refused.exit == 2 && refused.err.contains("number of days"), "{refused:?}");
    shell.run("provider update corp --allow-group= --lifetime 7d --fresh 15m").ok();
    let shown =
        shell.run("provider show co --no-headers --columns allowed-groups,roles,lifetime,fresh");
    assert_eq!(
        Vec::from_iter(shown.ok().out.split_whitespace()),
        ["-", "member=/it", "7d", "900s"]
    );
    assert_eq!(shell.run("provider list -o name").ok().out, "corp\n");

    shell.run("group update it --from corp:/it").ok();
    assert_eq!(shell.run("group list --columns from --no-headers").ok().out, "corp:/it\n");
    shell
        .with_stdin(&["user", "create", "ada", "--role", "basic", "--password-stdin"], PASSWORD)
        .ok();
    shell.run("user link ada --provider corp --external-name ada@example.com").ok();
    let listed = shell.run("user list --columns status,provider --no-headers").ok().out;
    assert_eq!(listed, "provisioned  corp\n");
    shell.run("provider delete corp --yes").fails(1, "(provider_in_use)");
    assert!(shell.run("user delete ada --yes").ok().err.contains("user disable ada"));
    shell.run("group update it --from=").ok();
    shell.run("provider delete corp --yes").ok();
    assert!(shell.run("history provider corp").ok().out.contains("provider corp deleted"));
}

#[test]
fn disabling_a_user_lists_and_revokes_the_users_api_keys() {
    let controller = Controller::start();
    let (shell, bob) = office_with_bob(&controller);
    let key = bob.run("api-key create deploy --role member -o name").ok().out;
    bob.run("token create --expires 1h").ok();
    bob.run("node create phone").ok();
    bob.run("node create tv").ok();
    shell.run("node update phone --owner bob").ok();

    let disabled = shell.run("user disable bob --columns status --no-headers").ok();
    assert_eq!(disabled.out, "disabled\n");
    assert!(disabled.err.contains("api-key delete deploy --yes"), "{}", disabled.err);
    // His own node is cut off, so only the other one is left to revoke.
    let has = |text| disabled.err.contains(text);
    assert!(has("peers: phone") && has("disable tv") && !has("disable phone"), "{}", disabled.err);
    assert!(shell.run("node list --status owner_disabled").ok().out.contains("bob"));
    assert!(shell.run("node enable phone").ok().err.contains("warning: phone"));
    assert_eq!(shell.run("token list").ok().err, "no tokens\n");
    log_in_bob(&controller, &bob).fails(1, "(user_disabled)");
    shell.run("user disable bob --with-tokens").ok();
    bob.with_key(&key, "cvlan list").fails(1, "(api_key_invalid)");
    shell.run("user disable bob --cascade").ok();
    shell.run("user enable bob").ok();
    assert_eq!(shell.run("node list --status disabled -o name").ok().out, "phone\ntv\n");
    log_in_bob(&controller, &bob).ok();
    let refused = shell.run("user disable admin --global");
    assert!(refused.exit == 1 && refused.err.contains("(last_superadmin)"), "{refused:?}");
}

#[test]
fn a_sync_reads_a_spreadsheet_and_stops_at_its_guards() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    for line in ["tenant create acme", "context tenant acme", "group create it"] {
        shell.run(line).ok();
    }
    let create = "provider create corp --issuer https://id.example.com --client-id c \
                  --client-secret-file -";
    shell.with_stdin(&create.split(' ').collect::<Vec<_>>(), "secret").ok();
    assert!(shell.run("provider show corp").ok().out.contains("/providers/corp/scim/v2"));
    shell.run("group update it --from corp:IT").ok();
    let file = shell.dir.path().join("users.csv");
    let sync = |text: &str, flags: &str| {
        let utf16 =
            format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        std::fs::write(&file, utf16).unwrap();
        shell.run(format!("user sync {} --provider corp {flags}", file.display()).trim())
    };
    let states = || shell.run("user list --columns status --no-headers").ok().out;
    let both = "E-Mail\tGroups\r\nada@example.com\tIT\r\nbob@example.com\tSales\r\n";
    let planned = sync(both, "--dry-run").ok();
    assert!(planned.out.contains("join") && planned.err.contains("Sales"), "{}", planned.err);
    let unconfirmed = sync(both, "");
    assert!(unconfirmed.exit == 2 && unconfirmed.err.contains("--yes"), "{unconfirmed:?}");
    assert_eq!(states(), "");
    assert_eq!(sync(both, "--yes").ok().out, planned.out);

    sync("email\n", "--yes --max-disabled 9").fails(2, "no users");
    let refused = sync("email\nada@example.com", "--yes");
    assert!(refused.exit == 1 && refused.err.contains("--max-disabled 1"), "{}", refused.err);
    assert!(!refused.err.contains("matches no user"), "{}", refused.err);
    let renamed = sync("userName\nada\nbob", "--dry-run --max-disabled 2").ok();
    assert!(renamed.err.contains("\"ada\" matches no user"), "{}", renamed.err);
    assert_eq!(states(), "provisioned\nprovisioned\n");
    sync("email\nada@example.com", "--yes --max-disabled 1").ok();
    assert_eq!(states(), "provisioned\ndisabled\n");

    sync(both, "--yes").ok();
    assert_eq!(states(), "provisioned\nprovisioned\n", "a missing user returns");
    sync("email\nada@example.com", "--yes --max-disabled 1").ok();
    sync("email,active\nada@example.com,yes\nbob@example.com,no", "--yes").ok();
    sync("email\nada@example.com", "--yes").ok();
    assert!(sync(both, "--yes").ok().err.contains("suspended users stay disabled (bob)"));
    assert_eq!(states(), "provisioned\ndisabled\n");
    sync("email,active\nada@example.com,yes\nbob@example.com,yes", "--yes").ok();
    assert_eq!(states(), "provisioned\nprovisioned\n");
}
