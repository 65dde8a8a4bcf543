import { spawnSync } from "node:child_process";
import { createHash } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { enrolCommands, installCommand } from "./commands";

/** Runs the install command in the form that 0.6.0 writes. The mock `curl` returns this script. */
function install(script: string, isLaptop: boolean) {
  const hash = createHash("sha256").update(script).digest("hex");
  const line =
    `true; for u in 'https://a:8444'; do s=$(curl "$u") && { printf %s "$s" | sha256sum | grep -q ^${hash} && break; ` +
    'echo "$u runs another version; get a new one" >&2; }; s=; done; [ -n "$s" ] && echo cvj_abc | sh -c "$s" cvlan "$u" "$s"';
  const text = `curl() { printf %s "$SCRIPT"; }\n${installCommand(line, isLaptop)}`;
  return spawnSync("sh", ["-c", text], { env: { ...process.env, SCRIPT: script }, encoding: "utf8" });
}

test("a laptop's install command runs only a script that knows the option", () => {
  const older = 'read -r token; echo "$token joins"';
  const newer = 'read -r token; [ "$3" = --forward-trusted-only ] && echo "$token joins with the limit"';
  expect(install(newer, true)).toMatchObject({ status: 0, stdout: "cvj_abc joins with the limit\n", stderr: "" });
  expect(install(older, true)).toMatchObject({ status: 1, stdout: "", stderr: expect.stringContaining("too old") });
  expect(install(older, false)).toMatchObject({ status: 0, stdout: "cvj_abc joins\n" });
});

/** Returns what the mock agent does, in order. Its `cvlancli set` exits with this status. */
function enrol(setStatus: number): string[] {
  const directory = mkdtempSync(join(tmpdir(), "cvlan-enrol-"));
  onTestFinished(() => rmSync(directory, { recursive: true }));
  const mocks = `
    cvlancli() { case $* in set*--forward-trusted-only) echo "set finds [$(token)]"; return ${setStatus} ;; esac; }
    systemctl() { case $* in *start*cvlan-ctrl) echo "cvlan-ctrl finds [$(token)]" ;; esac; }
    token() { cat /etc/cvlan/token; }`;
  const text = [mocks, ...enrolCommands("cvj_abc", true), "token"].join("\n").replaceAll("/etc/cvlan", directory);
  return spawnSync("sh", ["-c", text], { encoding: "utf8" }).stdout.trim().split("\n");
}

test("a laptop's installed agent gets the token only after it has confirmed the option", () => {
  expect(enrol(0)).toEqual(["set finds []", "cvlan-ctrl finds [cvj_abc]", "cvj_abc"]);
  expect(enrol(2)).toEqual(["set finds []"]);
});
