//! What the agent leaves on its host, and what it shows to the host's users.

use super::*;

#[test]
fn the_token_file_stays_until_its_token_is_used() {
    run(async {
        let folder = tempfile::tempdir().unwrap();
        let (controller, mut streams) = Controller::new(&[Answer::Refuse]);
        let (port, door) = controller.open(0).await;
        let mut requests = plane(folder.path().join("cvland.sock"));
        let urls = vec![format!("https://127.0.0.1:{port}")];
        let (first, second) = (controller.token_of(2, urls.clone()), controller.token_of(7, urls));
        let file = folder.path().join("token");
        let start = |token: &str| {
            std::fs::write(&file, token).unwrap();
            let mut command = Agent::command(folder.path(), None, &[]);
            command.arg("--remove-token-file").arg("--token-file").arg(&file);
            Agent(command.spawn().unwrap())
        };
        assert_eq!(start(&first).ends().await, Some(3));
        assert!(file.exists(), "the registration was refused");
        // The registration; then a file that an earlier version has left.
        for _ in 0..2 {
            let agent = start(&first);
            let mut stream = opened(&mut streams).await;
            stream.hello().await;
            assert!(!file.exists());
            drop((agent, stream));
        }
        // A deleted node needs its new token for one more registration.
        let _agent = start(&second);
        let mut stream = opened(&mut streams).await;
        assert!(file.exists());
        stream.hello().await;
        stream.send(Frame::Bye(v1::Bye { code: "node_deleted".into(), detail: "".into() })).await;
        while asked(&mut requests).await != Request::Down(()) {}
        opened(&mut streams).await.hello().await;
        assert!(!file.exists());
        door.abort();
    });
}
