/** Parses search queries such as "can web reach db on tcp/5432?" and "why can web not reach db?". */
import type { PolicyExplanation } from "../../gen/cvlan/v1/policy";
import type { Question, ReachQuestion } from "./api";
import { either, openText } from "./words";

const QUESTION =
  /^(?:why\s+)?(?:can|can't|cannot|may|does|doesn't)\s+(\S+)\s+(?:not\s+)?reach\s+([^\s?]+)(?:\s+on\s+([^\s?]+))?\s*\??\s*$/i;

export function questionRead(text: string): Question | undefined {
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
