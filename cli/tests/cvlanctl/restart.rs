//! Controllers start and restart behind a load balancer, as in Kubernetes. `cvlanctl` knows one URL,
//! no command fails, and a normal start logs no warning.

use crate::common::{Controller, Shell};
use cvlan_testkit::{Member, free_ports, start, until_blocking, until_true};
use rustix::process::Signal;
use serde_json::json;
use std::fs::File;
use std::process::{Child, Output};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

struct Balancer {
    listener: TcpListener,
    backend_port: u16,
}

impl Balancer {
    /// Becomes the only URL of `shell`.
    async fn start(controller: &Controller, shell: &Shell) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        shell.tamper("url", json!(format!("https://{}", listener.local_addr().unwrap())));
        shell.tamper("urls", json!([]));
        Self { listener, backend_port: controller.ports[0] }
    }

    /// Accepts the next client and opens a connection to the controller.
    async fn accept(&self) -> (TcpStream, TcpStream) {
        let (client, _) = self.listener.accept().await.unwrap();
        (client, TcpStream::connect(("127.0.0.1", self.backend_port)).await.unwrap())
    }

    /// Forwards the next request, and drops its response. Aborting the task closes the connection.
    async fn forward_request_only(&self) -> JoinHandle<()> {
        let (mut client, mut backend) = self.accept().await;
        // The client's second flight ends the TLS handshake. No response is forwarded after it.
        tokio::spawn(async move {
            let (mut up, mut down) = ([0; 16_384], [0; 16_384]);
            let (mut has_replied, mut is_lossy) = (false, false);
            loop {
                tokio::select! {
                    Ok(length @ 1..) = client.read(&mut up) => {
                        is_lossy = has_replied;
                        backend.write_all(&up[..length]).await.unwrap();
                    }
                    Ok(length @ 1..) = backend.read(&mut down), if !is_lossy => {
                        has_replied = true;
                        client.write_all(&down[..length]).await.unwrap();
                    }
                    else => return,
                }
            }
        })
    }

    /// Forwards all further connections until `command` exits, which it must do successfully.
    async fn forward_until_done(&self, command: Child) {
        let output = self.output(command).await;
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    async fn output(&self, mut command: Child) -> Output {
        let forward = async {
            loop {
                let (mut client, mut backend) = self.accept().await;
                tokio::spawn(async move { copy_bidirectional(&mut client, &mut backend).await });
            }
        };
        tokio::select! {
            () = forward => {}
            () = until_true("cvlanctl ends", || command.try_wait().unwrap().is_some()) => {}
        }
        command.wait_with_output().unwrap()
    }
}

#[tokio::test]
async fn immediately_closed_connection_is_retried() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    let balancer = Balancer::start(&controller, &shell).await;
    // A write, a read, and the refresh of an expired access token.
    for (line, is_expired) in
        [("tenant create acme", false), ("tenant list", false), ("tenant create beta", true)]
    {
        if is_expired {
            shell.tamper("access_expires_s", json!(0));
        }
        let command = shell.command(&line.split(' ').collect::<Vec<_>>()).spawn().unwrap();
        drop(balancer.accept().await);
        balancer.forward_until_done(command).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn write_without_a_response_is_retried_and_applied_once() {
    let controller = Controller::start();
    let (shell, observer) = (Shell::admin(&controller), Shell::admin(&controller));
    let balancer = Balancer::start(&controller, &shell).await;
    let command = shell.command(&["tenant", "create", "acme"]).spawn().unwrap();
    let lossy = balancer.forward_request_only().await;
    until_blocking("the write has arrived", || {
        match observer.run("tenant list -o name").ok().out {
            tenants if tenants == "acme\n" => Ok(()),
            tenants => Err(tenants),
        }
    });
    lossy.abort();
    balancer.forward_until_done(command).await;
    let events = observer.run("events --columns what --no-headers").ok().out;
    assert_eq!(events.matches("tenant acme created").count(), 1, "{events}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_response_to_a_key_rotation_is_not_reported_as_a_refusal() {
    let controller = Controller::start();
    let (shell, observer) = (Shell::admin(&controller), Shell::admin(&controller));
    let balancer = Balancer::start(&controller, &shell).await;
    let command = shell.command(&["cluster", "key", "replace", "--yes"]).spawn().unwrap();
    let lossy = balancer.forward_request_only().await;
    until_blocking("the rotation has ended all sessions", || {
        let output = observer.command(&["tenant", "list"]).output().unwrap();
        if output.status.success() { Err("the session works".to_owned()) } else { Ok(()) }
    });
    lossy.abort();
    let error = String::from_utf8(balancer.output(command).await.stderr).unwrap();
    assert!(error.contains("unreachable"), "{error}");
}

#[test]
fn waiting_for_other_controllers_at_startup_logs_no_warning() {
    let mut first = Controller::start();
    let shell = Shell::admin(&first);
    let token = shell.run("cluster add m2 -o name").ok().out;
    let (data, log) = (shell.dir.path().join("m2"), shell.dir.path().join("m2.log"));
    let (ports, [closed]) = (free_ports(), free_ports());
    let join = format!("127.0.0.1:{closed},127.0.0.1:{}", first.ports[3]);
    let start_second = || {
        let mut command = Member::command(&data, ports, Some(token.trim()));
        command.args(["--join", &join]).env("RUST_LOG", "cvlan_api=info");
        start(command.stderr(File::create(&log).unwrap())).unwrap()
    };
    let check_is_info = |words: &str| {
        let line = until_blocking(words, || {
            let text = std::fs::read_to_string(&log).unwrap();
            text.lines().find(|line| line.contains(words)).map(str::to_owned).ok_or(text)
        });
        assert!(line.contains(" INFO "), "{line}");
    };

    let (mut second, _) = start_second();
    check_is_info(&format!("127.0.0.1:{closed}: "));
    first.kill();
    second.signal(Signal::TERM).unwrap();
    second.0.wait().unwrap();
    let _second = start_second();
    check_is_info("announce this controller's addresses");
}
