/**
 * The commands that enrol a machine with a token. Version 0.6 would ignore a laptop's option, so only a script or an agent
 * that knows the option gets the token.
 */
import { shellWord } from "../../lib/format";

const OPTION = "--forward-trusted-only";

/** For a machine that has the package. The token is in no process's arguments, and only root can read its file. */
export function enrolCommands(secret: string, isLaptop: boolean): string[] {
  const saveToken = `echo ${shellWord(secret)} >/etc/cvlan/token`;
  const saveOption = "printf '\\nCVLAN_FORWARD_TRUSTED_ONLY=true\\n' >>/etc/cvlan/machine.env";
  return [
    "install -D -m 600 /dev/null /etc/cvlan/token",
    isLaptop ? `cvland ${OPTION} --version && ${saveOption} && ${saveToken}` : saveToken,
    "systemctl enable cvland cvlan-ctrl && systemctl restart cvland cvlan-ctrl",
    // An earlier `cvlancli set` would override the variable.
    ...(isLaptop ? [`cvlancli set ${OPTION}`] : []),
    "cvlancli status",
  ];
}

/** The last statement of `line` runs the script in `$s`, unless that is empty. `$u` is the controller that has served it. */
export function installCommand(line: string, isLaptop: boolean): string {
  if (!isLaptop) return line;
  const last = line.lastIndexOf("; ");
  const check = `case $s in '' | *${OPTION}*) ;; *) s=; echo "$u is too old for ${OPTION}; upgrade it to 0.7" >&2 ;; esac`;
  return `${line.slice(0, last)}; ${check}${line.slice(last)} ${OPTION}`;
}
