//! Tests the commands for webhooks against a receiver on loopback.

use crate::common::{Controller, Shell};
use cvlan_testkit::{WEBHOOK_PATH, WebhookReceiver};

#[test]
fn a_webhook_is_created_tested_edited_and_deleted() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let receiver = runtime.block_on(WebhookReceiver::start(dir.path()));
    let url = receiver.resource("", &[])["url"].as_str().unwrap().to_owned();
    let dir = dir.path().display();
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    for line in ["tenant create acme", "context tenant acme"] {
        shell.run(line).ok();
    }

    let create = format!("webhook create chat --type group.* --ca-file {dir}/ca.pem");
    shell.run(&create).fails(2, "--url-file");
    shell.run(&format!("{create} --url-file {url}")).fails(2, "not the URL itself");
    let create = format!("{create} --url-file - --allow-private-addresses");
    let created = shell.with_stdin(&Vec::from_iter(create.split(' ')), &format!("{url}\r\n")).ok();
    assert!(created.out.starts_with("whsec_"), "{created:?}");

    shell.run("webhook test chat").fails(1, "returned 401");
    assert_eq!(shell.run("webhook list --columns state --no-headers").ok().out, "failing\n");
    shell.run(&format!("webhook update chat --secret-file {dir}/secret")).ok();
    assert!(shell.run("webhook test chat").ok().out.starts_with("delivered: HTTP 204"));
    let shown = shell.run("webhook get chat").ok().out;
    assert!(shown.contains("group.*") && !shown.contains(WEBHOOK_PATH), "{shown}");

    let rotated = shell.run("webhook update chat --rotate-secret").ok().out;
    assert!(rotated.starts_with("whsec_") && rotated != created.out);
    shell.run("webhook delete chat --yes").ok();
    let history = shell.run("history webhook chat").ok().out;
    assert!(history.contains("new signing secret") && history.contains("deleted"), "{history}");
}
