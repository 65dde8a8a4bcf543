"""Starts and stops controllers and agents on the loopback device."""

import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")
WAIT_TIMEOUT = int(os.environ["WAIT_TIMEOUT"])
API_URL = "https://127.0.0.1:8443/api/v1"


def until(what: str, probe: Callable[[], T | None]) -> T:
    """Returns the first result that is true."""
    deadline = time.monotonic() + WAIT_TIMEOUT
    while not (result := probe()):
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.1)
    return result


class Programs:
    def __init__(self, directory: Path, work: Path) -> None:
        self.directory, self.work = directory, work
        self.ca_file = work / "ca.pem"
        self.running: dict[str, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> "Programs":
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
        return self

    def __exit__(self, failure: type | None, *_: object) -> None:
        for name, process in self.running.items():
            process.kill()
            process.wait()
            if failure:
                print(f"The end of {name}.log:", *self.read_log(name).splitlines()[-5:], sep="\n  ")

    def start(self, name: str, program: Path, *arguments: object) -> None:
        environment = {key: value for key, value in os.environ.items() if not key.startswith("CVLAN_")}
        with open(self.work / f"{name}.log", "wb") as log:
            command = [str(part) for part in (program, *arguments)]
            self.running[name] = subprocess.Popen(command, stdout=log, stderr=log, env=environment)

    def read_log(self, name: str) -> str:
        return (self.work / f"{name}.log").read_text()

    def start_founder(self) -> str:
        """Returns the first superadmin's password."""
        # A rollout needs packages, which the controller looks for beside its own directory.
        program, packages = self.work / "bin/cvlan-api", self.work / "share/cvlan/install"
        program.parent.mkdir()
        shutil.copy(self.directory / "cvlan-api", program)
        packages.mkdir(parents=True)
        (packages / "version").write_text("99.0.0\n")
        self.start("founder", program, "--data-dir", self.work / "founder", "--ca-export", self.ca_file)

        def find_password() -> re.Match[str] | None:
            assert self.running["founder"].poll() is None, "the controller has exited"
            return re.search(r"^ *superadmin +\S+ +(\S+).*\n", self.read_log("founder"), re.MULTILINE)

        password = until("the controller prints its password", find_password)[1]
        until("the controller exports its CA certificate", self.ca_file.exists)
        return password

    def start_member(self, name: str, token: str) -> None:
        ports = {"listen": 8453, "node-listen": 8454, "cluster-listen": 8455, "metrics-listen": 9453}
        listeners = [f"--{flag}=127.0.0.1:{port}" for flag, port in ports.items()]
        self.start(name, self.directory / "cvlan-api", "--data-dir", self.work / name, "--join-token", token, *listeners)

    def start_vrouter(self, name: str, token: str) -> None:
        state = self.work / name
        options = ["--state-dir", state, "--socket", f"{state}.sock", "--endpoint", "192.0.2.7:51900"]
        self.start(name, self.directory / "vrouterd", "--join-token", token, *options)

    def start_machine(self, name: str, token: str) -> None:
        state, offset = self.work / name, len(self.running)
        state.mkdir()
        socket = state / "cvland.sock"
        ports = [f"--listen-port={51820 + offset}", f"--proxy-listen=127.0.0.1:{1080 + offset}"]
        self.start(f"{name}-cvland", self.directory / "cvland", "--userspace", "--socket", socket, "--state-dir", state / "cvland", *ports)
        until("cvland listens", socket.exists)
        options = ["--cvland-socket", socket, "--state-dir", state / "ctrl", "--hosts-file", state / "hosts"]
        self.start(f"{name}-ctrl", self.directory / "cvlan-ctrl", "--token", token, "--hostname", name, *options)

    def check_logs(self) -> None:
        """A task can panic without a 500 response, for example in the middle of a stream."""
        for name in self.running:
            lines = re.findall(r".*(?:panicked|internal error).*", self.read_log(name))
            assert not lines, f"{name}: {lines}"
