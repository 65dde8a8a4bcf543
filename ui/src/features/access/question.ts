/** Parses search queries such as "can web reach db on tcp/5432?" and "why can web not reach db?". */
import type { PolicyExplanation } from "../../gen/cvlan/v1/policy";
import { isSshDown } from "../node/ssh";
import type { Question, ReachQuestion } from "./api";
import { accountsText, either, openText } from "./words";

const QUESTION =
  /^(?:why\s+)?(?:can|can't|cannot|may|does|doesn't)\s+(\S+)\s+(?:not\s+)?reach\s+([^\s?]+)(?:\s+on\s+([^\s?]+))?\s*\??\s*$/i;

/** "can web ssh to db as deploy?" Account names are case-sensitive. */
const SSH_QUESTION = /^(?:can|may)\s+(\S+)\s+(?:ssh|log\s+in)\s+(?:to\s+|into\s+)?(\S+)\s+as\s+([^\s?]+)\s*\??$/i;

export function questionRead(text: string): Question | undefined {
  const [, source = "", server = "", ssh] = SSH_QUESTION.exec(text.trim()) ?? [];
  if (ssh) return { from: source.toLowerCase(), to: server.toLowerCase(), port: "tcp/22", ssh };

  const found = QUESTION.exec(text.trim());
  const [, from = "", to = "", port = ""] = found ?? [];
  return found ? { from: from.toLowerCase(), to: to.toLowerCase(), port: port.toLowerCase() } : undefined;
}

const REACH_QUESTION = /^(?:who|what)\s+(?:can|may)\s+(?:reach\s+([^\s?]+)|(\S+)\s+reach)(?:\s+on\s+([^\s?]+))?\s*\??$/;

/** Parses "who can reach db?" and "what can web reach on tcp/22?". */
export function reachQuestionRead(text: string): ReachQuestion | undefined {
  const [, to, from, port = ""] = REACH_QUESTION.exec(text.trim().toLowerCase()) ?? [];
  const end = to ?? from;
  return end ? { direction: to ? "to" : "from", end, port } : undefined;
}

/** Rules are only one reason why a machine does not reach another. */
export const questionIsWhy = (text: string): boolean => /^\s*why\s/i.test(text);

/** Yes or no first, then the rules that decide. */
export function verdictText({ asked, verdict, open, rules }: PolicyExplanation): string {
  const deciding = rules.map(({ name, effect }) => `${name} ${effect === "deny" ? "denies" : "allows"} it`);
  const why = deciding.length > 0 ? `Rule ${either(deciding, "and")}.` : "No rule allows it.";
  if (verdict === "allow") return `Yes, ${openText(asked)}. ${why}`;
  if (verdict === "partly") return `Partly: ${openText(open)}. ${why}`;
  return `No${asked === "all" ? "" : `, not ${openText(asked)}`}. ${why}`;
}

/** The same for an SSH login. */
export function sshVerdictText({ verdict, ssh }: PolicyExplanation): string {
  if (!ssh?.rules.length) return "No. No SSH rule allows it.";
  const why = ssh.rules.map((rule) => `SSH rule ${rule.name} allows it ${accountsText(rule)}.`).join(" ");
  if (!ssh.portOpen) return `No, tcp/22 is closed. ${why}`;
  if (isSshDown(ssh.state)) return `No, SSH is ${ssh.state?.server} at the server. ${why}`;
  return `${verdict === "allow" ? "Yes" : verdict === "check" ? "Yes, after a check" : "No"}. ${why}`;
}
