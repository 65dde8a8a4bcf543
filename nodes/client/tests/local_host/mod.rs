//! The files that the agent leaves on its host, and the information that it exposes to local users.

use super::*;

#[test]
fn the_token_file_stays_until_its_token_is_used() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let (controller, mut streams) = Controller::new(&[RegisterReply::Refuse]);
        let (port, listener) = controller.open(0).await;
        let mut requests = fake_data_daemon(dir.path().join("cvland.sock"));
        let urls = vec![format!("https://127.0.0.1:{port}")];
        let (first, second) = (controller.token_of(2, urls.clone()), controller.token_of(7, urls));
        let file = dir.path().join("token");
        let start = |token: &str| {
            std::fs::write(&file, token).unwrap();
            let mut command = Agent::command(dir.path(), None, &[]);
            command.arg("--remove-token-file").arg("--token-file").arg(&file);
            Agent(command.spawn().unwrap())
        };
        assert_eq!(start(&first).exit_code().await, Some(3));
        assert!(file.exists(), "the registration was refused");
        // The registration; then a file that an earlier version has left.
        for _ in 0..2 {
            let agent = start(&first);
            let mut stream = next_stream(&mut streams).await;
            stream.hello().await;
            assert!(!file.exists());
            drop((agent, stream));
        }
        // A deleted node needs its new token for one more registration.
        let _agent = start(&second);
        let mut stream = next_stream(&mut streams).await;
        assert!(file.exists());
        stream.hello().await;
        stream.send(Frame::Bye(v1::Bye { code: "node_deleted".into(), detail: "".into() })).await;
        while next_request(&mut requests).await != Request::Down(()) {}
        next_stream(&mut streams).await.hello().await;
        assert!(!file.exists());
        listener.abort();
    });
}

#[test]
fn another_user_reads_the_status_without_secrets_and_changes_nothing() {
    use std::os::unix::fs::PermissionsExt;
    if !rustix::process::geteuid().is_root() {
        return cvlan_testkit::skip("only root can run cvlancli as another user");
    }
    run(async {
        let dir = tempfile::tempdir().unwrap();
        std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        // The build directory may be inaccessible to other users.
        let program = dir.path().join("cvlancli");
        let install = ["-m", "755", env!("CARGO_BIN_EXE_cvlancli")];
        assert!(Command::new("install").args(install).arg(&program).status().unwrap().success());
        let as_nobody = async |args: &[&str]| {
            let mut command = tokio::process::Command::new(&program);
            command.uid(65_534).gid(65_534).args(args);
            command.arg("--state-dir").arg(dir.path().join("state"));
            command.arg("--ctrl-socket").arg(dir.path().join("ctrl.sock"));
            let output = command.output().await.unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            (output.status.success(), text)
        };
        let (controller, mut streams) = Controller::new(&[]);
        let (port, listener) = controller.open(0).await;
        let _requests = fake_data_daemon(dir.path().join("cvland.sock"));
        let token = controller.token(port);
        let proxy = [("CVLAN_PROXY", "http://ann:hush-4711@proxy.test:3128")];
        let agent = Agent::start_with(dir.path(), Some(&token), &proxy);
        let mut stream = next_stream(&mut streams).await;
        stream.hello().await;
        until_hosts_file_has(dir.path(), &["n1.prod.internal"], &[]).await;

        for args in [&["status", "-o", "json"][..], &["peers"], &["debug"]] {
            let (is_done, text) = as_nobody(args).await;
            assert!(is_done && text.contains("10.0.0.101"), "{args:?}: {text}");
            assert!(!text.contains("hush-4711") && !text.contains(&token), "{args:?}: {text}");
        }
        for args in [&["leave", "--yes"][..], &["exit", "off"], &["config"], &["netcheck"]] {
            let (is_done, text) = as_nobody(args).await;
            assert!(!is_done && text.contains("run the command with sudo"), "{args:?}: {text}");
        }
        let shown = status(dir.path()).await;
        assert!(shown.running && shown.name == "m1", "{shown:?}");
        drop(agent);
        let (is_done, text) = as_nobody(&["status"]).await;
        assert!(!is_done && text.contains("cvlan-ctrl is not responding"), "{text}");
        listener.abort();
    });
}
