//! A machine starts while its state directories are read-only or full.

use crate::namespaces::{Netns, tool, wait_for};
use crate::{Controller, Machine, net, wire};
use cvlan_link::local::{Reply, Request};
use cvlan_link::store::Store;
use cvlan_testkit::{skip, until_blocking};
use std::path::PathBuf;

/// A small file system, which is unmounted when this is dropped.
struct Disk(PathBuf);

impl Disk {
    fn mount(path: PathBuf) -> Option<Self> {
        std::fs::create_dir(&path).unwrap();
        let args = ["-t", "tmpfs", "-o", "size=2m,mode=700", "tmpfs", path.to_str().unwrap()];
        tool("mount", &args).then(|| Self(path))
    }

    fn remount(&self, mode: &str) {
        // A child of a killed daemon may still have a file open.
        let args = ["-o", &format!("remount,{mode}"), self.0.to_str().unwrap()];
        wait_for("the disk is remounted", || tool("mount", &args));
    }

    /// Only the file system becomes read-only. A daemon's mount namespace would keep the flag of the mount point.
    fn protect(&self) {
        self.remount("ro");
        self.remount("bind,rw");
    }

    fn fill(&self) {
        std::fs::write(self.0.join("filler"), vec![1; 2 << 20]).unwrap_err();
    }

    fn repair(&self) {
        self.remount("rw");
        let _ = std::fs::remove_file(self.0.join("filler"));
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        tool("umount", &["--lazy", self.0.to_str().unwrap()]);
    }
}

/// `is_clean`: the daemon closed its database before the disk failed, so there is no WAL.
fn check(is_clean: bool, break_disk: fn(&Disk), cause: &str) {
    let Some(net) = net() else { return };
    let [server, laptop] = ["server", "laptop"].map(|name| Netns::new(name).unwrap());
    wire(&net, &server, "192.0.2.50/24");
    wire(&net, &laptop, "192.0.2.60/24");
    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::new(&net, dir.path(), 8444);
    let mut machine =
        Machine { netns: &server, dir: tempfile::tempdir().unwrap(), daemons: Vec::new() };
    let disks = ["ctrl", "cvland"].map(|name| Disk::mount(machine.dir.path().join(name)));
    let [Some(ctrl_disk), Some(cvland_disk)] = disks else {
        return skip("no tmpfs can be mounted here");
    };
    machine.restart("server", &token);
    let _laptop = Machine::start(&laptop, "laptop", &token);
    controller.wait_for_nodes(2);
    let address = controller.address("laptop");
    server.wait_until_reachable(&address);

    machine.daemons.clear();
    if is_clean {
        drop(until_blocking("the lock is free", || {
            Store::open(&ctrl_disk.0).map_err(|error| error.to_string())
        }));
    }
    [&ctrl_disk, &cvland_disk].into_iter().for_each(break_disk);
    let wait_for_status = |machine: &Machine<'_>, part: &str, is_shown: bool| {
        until_blocking(part, || {
            let status = machine.cli(&["status"]);
            let is_connected = status.contains("connected to");
            if is_connected && status.contains(part) == is_shown { Ok(()) } else { Err(status) }
        });
    };
    machine.restart("server", &token);
    wait_for_status(
        &machine,
        &format!("cvlan-ctrl cannot save its state ({}: {cause}", ctrl_disk.0.display()),
        true,
    );
    server.wait_until_reachable(&address);
    controller.ctl("-t acme node disable laptop --yes");
    wait_for(
        "cvland has removed the peer",
        || matches!(machine.request(Request::Status(<_>::default())), Reply::Status(it) if it.peers.is_empty()),
    );

    [&ctrl_disk, &cvland_disk].into_iter().for_each(Disk::repair);
    wait_for_status(&machine, "cannot save", false);
    machine.daemons.clear();
    assert_eq!(Store::open_read_only(&ctrl_disk.0).unwrap().unwrap().peers().unwrap(), []);
}

#[test]
fn a_revocation_arrives_on_a_read_only_disk_in_soak() {
    check(true, Disk::protect, "Read-only file system");
}

#[test]
fn a_revocation_arrives_on_a_read_only_disk_after_a_crash_in_soak() {
    let break_disk = |disk: &Disk| {
        let _ = std::fs::remove_file(disk.0.join("state.db-shm"));
        disk.protect();
    };
    check(false, break_disk, "Read-only file system");
}

#[test]
fn a_revocation_arrives_on_a_full_disk_in_soak() {
    check(true, Disk::fill, "the disk is full");
}
