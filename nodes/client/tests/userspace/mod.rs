//! An unprivileged machine in userspace mode, next to an ordinary one.
//!
//! ```text
//!   ci 192.0.2.50: cvland --userspace ─┬── net, cvlan-api
//!                  db 192.0.2.60 ──────┘
//! ```

mod dns;

use crate::namespaces::{Netns, tool, wait_for};
use crate::{Controller, Machine, Running, net, program, web_page, wire};
use cvlan_testkit::{TEST_TIMEOUT, skip, until_blocking};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv6Addr, TcpListener, TcpStream};
use std::os::unix::fs::chown;
use std::os::unix::net::UnixStream;
use std::process::{Child, Stdio};
use std::sync::mpsc::channel;
use std::thread;

/// The unprivileged user `nobody`.
const USER: u32 = 65_534;
const PAGE: usize = 100_000;
const WEB: u16 = 80;
const ECHO: u16 = 7;
/// The server on this port responds once it has read all input.
const COUNT: u16 = 9;
/// A port without a server.
const CLOSED: u16 = 10;

/// Serves both families at `port` of the namespace until the test ends.
fn serve(netns: &Netns, port: u16, handler: fn(TcpStream) -> io::Result<()>) {
    let (ready, started) = channel();
    web_page::run(netns, move || {
        let listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).unwrap();
        ready.send(()).unwrap();
        for client in listener.incoming() {
            thread::spawn(move || handler(client.unwrap()));
        }
    });
    started.recv().unwrap();
}

fn page(mut client: TcpStream) -> io::Result<()> {
    let request_len = client.read(&mut [0; 1_024])?;
    if request_len > 0 {
        write!(client, "HTTP/1.0 200 OK\r\nContent-Length: {PAGE}\r\n\r\n{}", "x".repeat(PAGE))?;
    }
    Ok(())
}

fn echo(mut client: TcpStream) -> io::Result<()> {
    io::copy(&mut client.try_clone()?, &mut client).map(drop)
}

fn count(mut client: TcpStream) -> io::Result<()> {
    let received = io::copy(&mut client, &mut io::sink())?;
    write!(client, "{received}")
}

/// Starts the daemons of a machine as an unprivileged user.
pub fn start<'a>(netns: &'a Netns, name: &str, token: &str) -> Machine<'a> {
    let dir = tempfile::tempdir().unwrap();
    chown(dir.path(), Some(USER), Some(USER)).unwrap();
    fs::create_dir(dir.path().join("bin")).unwrap();
    for name in ["cvland", "cvlan-ctrl"] {
        // The user may be unable to read the directory in which they were built.
        let (from, to) = (program(name), dir.path().join("bin").join(name));
        fs::hard_link(&from, &to).or_else(|_| fs::copy(&from, &to).map(drop)).unwrap();
    }
    let mut machine = Machine { netns, dir, daemons: Vec::new() };
    start_cvland(&mut machine);
    let dir = machine.dir.path().to_owned();
    let ctrl = ["--token", token, "--hostname", name];
    machine.daemons.push(start_daemon(&machine, "cvlan-ctrl", "ctrl.log", |command| {
        command.args(ctrl).arg("--state-dir").arg(dir.join("ctrl"));
        command.arg("--cvland-socket").arg(dir.join("cvland.sock"));
    }));
    machine
}

fn start_daemon(
    machine: &Machine<'_>,
    name: &str,
    log: &str,
    arguments: impl FnOnce(&mut std::process::Command),
) -> Running {
    let dir = machine.dir.path();
    let mut command = machine.netns.command("setpriv");
    let user = USER.to_string();
    command.args(["--reuid", &user, "--regid", &user, "--clear-groups", "--no-new-privs"]);
    command.args(["--bounding-set=-all", "--inh-caps=-all"]).arg(dir.join("bin").join(name));
    arguments(&mut command);
    let log = File::options().create(true).append(true).open(dir.join(log)).unwrap();
    Running(command.stdin(Stdio::null()).stderr(log).spawn().unwrap())
}

/// Starts the machine's data daemon.
fn start_cvland(machine: &mut Machine<'_>) {
    let dir = machine.dir.path().to_owned();
    let cvland = start_daemon(machine, "cvland", "cvland.log", |command| {
        command.arg("--userspace").arg("--socket").arg(dir.join("cvland.sock"));
        command.arg("--state-dir").arg(dir.join("cvland"));
        command.args(["--publish", &format!("{WEB}:3000,{COUNT}:127.0.0.1:{COUNT},{CLOSED}")]);
    });
    machine.daemons.insert(0, cvland);
    wait_for("cvland listens", || UnixStream::connect(dir.join("cvland.sock")).is_ok());
}

/// Runs curl with these proxy options. Returns the length of the page, or the error.
fn curl(netns: &Netns, proxy_args: &[&str], url: &str) -> String {
    let mut curl = netns.command("curl");
    curl.args(["--max-time", &TEST_TIMEOUT.as_secs().to_string()]);
    curl.args(["-sS", "-o", "/dev/null", "-w", "%{size_download}\n"]);
    let output = curl.args(proxy_args).arg(url).output().unwrap();
    // Parallel transfers also print their progress there.
    let errors = if output.status.success() { Vec::new() } else { output.stderr };
    String::from_utf8([output.stdout, errors].concat()).unwrap()
}

const SOCKS: [&str; 2] = ["--proxy", "socks5h://127.0.0.1:1080"];
const CONNECT: [&str; 3] = ["--proxytunnel", "--proxy", "http://127.0.0.1:1080"];
const FORWARD: [&str; 2] = ["--proxy", "http://127.0.0.1:1080"];

fn wait_for_page(netns: &Netns, proxy_args: &[&str], url: &str) {
    assert_eq!(curl(netns, proxy_args, url), format!("{PAGE}\n"), "{proxy_args:?} {url}");
}

/// Waits until the machine has the other one as a peer.
fn wait_for_peer(machine: &Machine<'_>) {
    until_page(machine, "http://db.lab.internal/");
}

fn until_page(machine: &Machine<'_>, url: &str) {
    until_blocking(&format!("{url} loads"), || {
        let page = curl(machine.netns, &SOCKS, url);
        if page == format!("{PAGE}\n") { Ok(()) } else { Err(page) }
    });
}

/// Starts `cvlancli nc`, with piped input and output.
fn nc(machine: &Machine<'_>, host: &str, port: u16) -> Child {
    let mut command = machine.netns.command(env!("CARGO_BIN_EXE_cvlancli"));
    command.args(["nc", host, &port.to_string(), "--state-dir"]);
    command.arg(machine.dir.path().join("ctrl"));
    let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    pipes.spawn().unwrap()
}

/// Sends these bytes, and returns the reply and any errors.
pub fn nc_response(machine: &Machine<'_>, host: &str, port: u16, bytes: &[u8]) -> String {
    let mut nc = nc(machine, host, port);
    let (mut input, bytes) = (nc.stdin.take().unwrap(), bytes.to_vec());
    // It may exit before it has read all input.
    thread::spawn(move || _ = input.write_all(&bytes));
    let output = nc.wait_with_output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn address_ipv6(controller: &Controller<'_>, node: &str) -> String {
    let node = controller.ctl(&format!("-t acme node get {node} -o json"));
    let node: serde_json::Value = serde_json::from_str(&node).unwrap();
    node["ipv6"].as_str().unwrap().to_owned()
}

/// A network with the unprivileged machine `ci`, and `db`.
fn check(test: impl FnOnce(&Controller<'_>, &mut Machine<'_>, &Machine<'_>)) {
    if !tool("curl", &["--version"]) || !tool("setpriv", &["--version"]) {
        return skip("it needs curl and setpriv (apt-get install curl util-linux)");
    }
    let Some(net) = net() else { return };
    let [ci, db] = ["ci", "db"].map(|name| Netns::new(name).unwrap());
    wire(&net, &ci, "192.0.2.50/24");
    wire(&net, &db, "192.0.2.60/24");
    ci.etc("resolv.conf", "nameserver 192.0.2.1\nsearch .\n");
    db.etc("resolv.conf", "nameserver 127.0.0.1\n");
    serve(&net, WEB, page);
    for (port, handler) in [(WEB, page as fn(_) -> _), (ECHO, echo), (COUNT, count)] {
        serve(&db, port, handler);
    }
    serve(&ci, 3_000, page);
    serve(&ci, COUNT, count);

    let dir = tempfile::tempdir().unwrap();
    let (controller, _) = Controller::new(&net, dir.path(), 8444);
    controller.ctl("-t acme cvlan create lab --ipv4 10.30.0.0/24 --ipv6 fd30::/64");
    let token = "-t acme token create --cvlan lab --expires 24h --max-uses 9 -o name";
    let token = controller.ctl(token);
    let mut ci = start(&ci, "ci", &token);
    let db = Machine::start(&db, "db", &token);
    controller.wait_for_nodes(2);
    test(&controller, &mut ci, &db);
}

#[test]
fn unprivileged_machine_reaches_its_cvlan_and_is_reachable() {
    check(|controller, ci, db| {
        let status = fs::read_to_string(format!("/proc/{}/status", ci.daemons[0].0.id())).unwrap();
        assert!(status.contains("CapEff:\t0000000000000000"), "{status}");
        let [db4, ci4] = ["db", "ci"].map(|node| controller.address(node));
        let [db6, ci6] = ["db", "ci"].map(|node| address_ipv6(controller, node));

        // Into the CVLAN: by name and by address of both families, through every kind of proxy.
        wait_for_peer(ci);
        for proxy_args in [&SOCKS[..], &CONNECT, &FORWARD] {
            wait_for_page(ci.netns, proxy_args, "http://DB.lab.acme.internal/");
            wait_for_page(ci.netns, proxy_args, &format!("http://{db4}/"));
            wait_for_page(ci.netns, proxy_args, &format!("http://[{db6}]/"));
            // Outside of the CVLAN, and on the machine itself.
            wait_for_page(ci.netns, proxy_args, "http://192.0.2.1/");
            wait_for_page(ci.netns, proxy_args, &format!("http://{ci4}/"));
        }
        let refused = curl(ci.netns, &SOCKS, &format!("http://{db4}:{CLOSED}/"));
        assert!(refused.contains("(5)"), "{refused}");

        // From the CVLAN into the unprivileged machine.
        db.netns.wait_until_reachable(&ci4);
        db.netns.wait_until_reachable(&ci6);
        wait_for_page(db.netns, &[], &format!("http://{ci4}/"));
        wait_for_page(db.netns, &[], &format!("http://[{ci6}]/"));
        for port in [CLOSED, ECHO] {
            // One port has no service, and the other is not published.
            let refused = curl(db.netns, &[], &format!("http://{ci4}:{port}/"));
            assert!(refused.contains("Couldn't connect"), "{refused}");
        }

        // One side half-closes the connection, and the other one then responds.
        let many = "x".repeat(3_000_000);
        for (machine, host) in [(&*ci, "db"), (&*ci, "db.lab.internal"), (db, "ci"), (db, &ci4)] {
            assert_eq!(nc_response(machine, host, COUNT, many.as_bytes()), "3000000", "{host}");
        }
        assert_eq!(nc_response(ci, "db", ECHO, many.as_bytes()), many);
        let refused = nc_response(ci, "db", CLOSED, b"");
        assert!(refused.contains("connection refused"), "{refused}");

        // A rule closes a port on both machines.
        for node in ["ci", "db"] {
            let rule = format!("-t acme policy deny any node:{node} tcp/{COUNT} --name no-{node}");
            controller.ctl(&rule);
        }
        for (machine, host) in [(&*ci, "db"), (db, "ci")] {
            until_blocking("the rule counts", || {
                let count_response = nc_response(machine, host, COUNT, b"x");
                if count_response.to_lowercase().contains("refused") {
                    Ok(())
                } else {
                    Err(count_response)
                }
            });
        }
        wait_for_page(ci.netns, &SOCKS, "http://db.lab.internal/");
        wait_for_page(db.netns, &[], &format!("http://{ci4}/"));
    });
}

#[test]
fn many_connections_share_the_tunnel_and_a_restart_ends_them_in_soak() {
    check(|controller, ci, _db| {
        wait_for_peer(ci);
        let all = ["-Z", "--parallel-max", "200", "--parallel-immediate"];
        let pages = curl(ci.netns, &[&SOCKS[..], &all].concat(), "http://db.lab.internal/[1-200]");
        assert_eq!(pages, format!("{PAGE}\n").repeat(200));

        for signal in ["-TERM", "-KILL"] {
            let mut open = nc(ci, "db", ECHO);
            let mut byte = [0];
            open.stdin.as_mut().unwrap().write_all(b"x").unwrap();
            open.stdout.as_mut().unwrap().read_exact(&mut byte).unwrap();
            assert!(tool("kill", &[signal, &ci.daemons[0].0.id().to_string()]));
            let _ = ci.daemons.remove(0).0.wait();
            // It notices the close, although it sends nothing.
            open.wait().unwrap();
            start_cvland(ci);
            // A program need not wait until the machine is back.
            wait_for_page(ci.netns, &SOCKS, "http://db.lab.internal/");
            wait_for_page(ci.netns, &SOCKS, &format!("http://{}/", controller.address("db")));
        }
    });
}

#[test]
fn a_full_table_is_a_fault_and_connections_end_with_their_peer_in_soak() {
    check(|controller, ci, db| {
        // This process has both ends of the connections.
        let limit = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
        wait_for_peer(ci);
        let address: IpAddr = controller.address("ci").parse().unwrap();
        let (opened, pool) = channel();
        web_page::run(db.netns, move || {
            let mut pool = Vec::new();
            until_blocking("the table takes all connections", || {
                while pool.len() < 1_024 {
                    pool.push(TcpStream::connect((address, COUNT)).map_err(|e| e.to_string())?);
                }
                Ok(())
            });
            opened.send(pool).unwrap();
        });
        let _pool = pool.recv().unwrap();
        let expect_fault = |is_expected: bool| {
            until_blocking("the fault follows the table", || {
                let node = controller.ctl("-t acme node get ci -o json");
                if node.contains("connections_exhausted") == is_expected {
                    Ok(())
                } else {
                    Err(node)
                }
            });
        };
        expect_fault(true);
        controller.ctl("-t acme node delete db --yes");
        expect_fault(false);
        until_blocking("the service has no connection", || {
            let filter = format!("sport = :{COUNT}");
            let open =
                ci.netns.command("ss").args(["-Htn", "state", "established", &filter]).output();
            let open = String::from_utf8(open.unwrap().stdout).unwrap();
            if open.is_empty() { Ok(()) } else { Err(format!("{} are open", open.lines().count())) }
        });
    });
}

#[test]
fn userspace_machine_follows_changes_of_its_own_and_its_peers_addresses_in_soak() {
    check(|controller, ci, db| {
        wait_for_peer(ci);
        for (node, address) in [("ci", "10.30.0.77"), ("ci", "fd30::77"), ("db", "10.30.0.88")] {
            controller.ctl(&format!("-t acme node update {node} --address {address}"));
        }
        for address in ["10.30.0.77", "fd30::77"] {
            db.netns.wait_until_reachable(address);
        }
        wait_for("ci has the peer's address", || ci.cli(&["peers"]).contains("10.30.0.88"));
        wait_for_peer(ci);
        for url in ["http://10.30.0.77/", "http://[fd30::77]/"] {
            wait_for_page(db.netns, &[], url);
        }
    });
}
