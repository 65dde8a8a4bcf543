//! `cvlanctl logins`, and the history's pointer to it.

use crate::common::{Controller, Shell};

#[test]
fn logins_are_filtered_and_printed_in_every_format() {
    let controller = Controller::start();
    let admin = Shell::admin(&controller);
    admin.run("tenant create acme").ok();
    admin.with_stdin(&["login", "--password-stdin"], "wrong").fails(1, "(login_failed)");
    admin.run("context tenant acme").ok();

    for (flags, results) in [
        ("--user admin", ""),
        ("-A --user admin --since 1h", "success\nrefused\n"),
        ("-A --failed --address 127.0.0.0/8", "refused\n"),
        ("-A --limit 1", "refused\n"),
        ("-A --until 1h", ""),
        ("-A --method sso", ""),
    ] {
        assert_eq!(
            admin.run(&format!("logins --no-headers --columns result {flags}")).ok().out,
            results,
            "{flags}"
        );
    }

    let list = admin.run("logins -A --failed -o json").json();
    for format in ["wide", "yaml", "name"] {
        let shown = admin.run(&format!("logins -A -o {format}")).ok().out;
        assert!(shown.contains(list["items"][0]["id"].as_str().unwrap()), "{shown}");
    }
    admin.run("logins --address nowhere").fails(1, "an IP address or a prefix");
    assert!(
        admin.args(&["history", "--search", "logged in"]).ok().err.contains("`cvlanctl logins`")
    );
}
