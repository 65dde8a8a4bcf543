/** The commands that enrol a machine with a token. A laptop gets the token only where its option takes effect. */
import { shellWord } from "../../lib/format";

const OPTION = "--forward-trusted-only";

/** For a machine that has the package. The token is in no process's arguments, and only root can read its file. */
export function enrolCommands(secret: string, isLaptop: boolean): string[] {
  const enrol = [
    "install -D -m 600 /dev/null /etc/cvlan/token",
    `echo ${shellWord(secret)} >/etc/cvlan/token`,
    "systemctl enable cvland cvlan-ctrl && systemctl restart cvland cvlan-ctrl",
  ];
  // An agent of 0.6 refuses the option. `cvlancli` finds the socket by itself only after cvlan-ctrl's first start.
  const limit = `systemctl start cvland && cvlancli set --ctrl-socket /run/cvlan/ctrl.sock ${OPTION}`;
  return [...(isLaptop ? [limit, ...enrol].join(" &&\n").split("\n") : enrol), "cvlancli status"];
}

/**
 * The script of a 0.6 controller would ignore the option, so it must not run. The last statement of `line` runs the
 * script in `$s`, unless that is empty. `$u` is the controller that has served it.
 */
export function installCommand(line: string, isLaptop: boolean): string {
  if (!isLaptop) return line;
  const last = line.lastIndexOf("; ");
  const check = `case $s in '' | *${OPTION}*) ;; *) s=; echo "$u is too old for ${OPTION}; upgrade it to 0.7" >&2 ;; esac`;
  return `${line.slice(0, last)}; ${check}${line.slice(last)} ${OPTION}`;
}
