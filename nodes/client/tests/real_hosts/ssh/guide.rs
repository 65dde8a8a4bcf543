//! Runs `docs/ssh.md` as it is printed.

use super::kit::{IPV4, Office, with_office};
use cvlan_testkit::{DebianHost, until_blocking};

const GUIDE: &str = include_str!("../../../../../docs/ssh.md");

#[test]
fn the_guide_works_as_printed_in_soak() {
    with_office(DebianHost::DEBIAN_13, |office| {
        office.host.run("useradd -m postgres");
        for line in [
            "node update gw --name web",
            "node update web --add-tag ci",
            "node update host --name db",
            "node update db --add-tag db",
            "group create ops",
            "group create dba",
            "group add dba --user ann",
        ] {
            office.controller.ctl(line);
        }

        for example in GUIDE.split("```").skip(1).step_by(2) {
            match example.strip_prefix("yaml") {
                Some(lines) => add_to_policy(office, lines),
                None => run_example(office, example),
            }
        }
        until_blocking("the deleted rule gives no login", || {
            office.log_in(&office.site.gw, "deploy", IPV4).map_or(Ok(()), Err)
        });
        office.assert_refusal(&office.site.gw, "deploy", IPV4);
    });
}

/// Puts each list's items under its key in the saved policy.
fn add_to_policy(office: &Office, lines: &str) {
    let mut policy = office.controller.ctl("policy show -o yaml").replace("\ntests: []", "") + "\n";
    let mut key = String::new();
    for line in lines.trim().lines() {
        if line.starts_with('-') {
            policy = policy.replacen(&key, &format!("{key}{line}\n"), 1);
            continue;
        }
        key = format!("\n{line}\n");
        if !policy.contains(&key) {
            policy += &key;
        }
    }
    let file = office.site.dir.path().join("policy.yaml");
    std::fs::write(&file, policy).unwrap();
    office.controller.ctl(&format!("policy apply -f {} --yes", file.display()));
}

fn run_example(office: &Office, example: &str) {
    let mut lines = example.trim().lines().peekable();
    while let Some(line) = lines.next() {
        let printed = Vec::from_iter(std::iter::from_fn(|| lines.next_if(|it| !it.contains("$ "))));
        let (prompt, command) = line.split(" #").next().unwrap().split_once("$ ").unwrap();
        let ssh = |from| {
            office.run(from, &command.replace("ssh ", &format!("ssh -F config -oHostName={IPV4} ")))
        };
        // A rule needs a moment to reach the server.
        until_blocking(line, || {
            let output = match prompt {
                "" => office.controller.ctl(command.strip_prefix("cvlanctl ").unwrap()),
                "db" => office.host.run(command.strip_prefix("sudo ").unwrap()),
                "web" => ssh(&office.site.gw)?,
                _ => ssh(office.laptop).unwrap_err(),
            };
            let has = |line: &&str| {
                output.contains(
                    line.trim_start_matches("https://ctl.example.net:8443").trim_end_matches('…'),
                )
            };
            if printed.iter().all(has) { Ok(()) } else { Err(output) }
        });
    }
}
