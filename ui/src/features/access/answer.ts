import { useQuery } from "@tanstack/react-query";
import { problemOf } from "../../api/problem";
import type { Tenant } from "../../api/types";
import type { PolicyExplanation } from "../../gen/cvlan/v1/policy";
import { useSettled } from "../../lib/hooks";
import { useChain } from "../chain/api";
import { chainTarget } from "../chain/target";
import type { Target } from "../find";
import { explain, type Question } from "./api";
import { endHref, endName } from "./external";
import { answerText, questionIsWhy, questionRead } from "./question";
import { ruleHref } from "./rule-links";

/** A pause in typing: only then is the controller asked. */
const PAUSE_MS = 300;

const NO_QUESTION: Question = { from: "", to: "", port: "" };

export interface Answer {
  /** What the rules say, and where packets stop. */
  targets: readonly Target[];
  /** Why there is none yet, or where they lead. */
  status: string;
}

/** Leads to the rule that decides, or to the machine that was to be reached. */
function ruleTarget(tenant: Tenant, found: PolicyExplanation): Target {
  const { from, to, rules, warnings } = found;
  const [rule] = rules;
  return {
    kind: "access rule",
    name: answerText(found),
    more: [`${from?.name} → ${endName(to)}, ${tenant.slug} / ${to?.cvlan}`, ...warnings].join(" · "),
    href: rule ? ruleHref(tenant.slug, rule.name) : endHref(tenant.slug, to ?? { id: "", name: "", cvlan: "" }),
  };
}

/** The answer to "can web reach db?" in a tenant; undefined for a text that asks nothing of this kind. */
export function useAnswer(tenant: Tenant | undefined, text: string): Answer | undefined {
  const question = tenant && questionRead(text);
  const asked = useSettled(question ? JSON.stringify(question) : "", PAUSE_MS);
  const settled = asked ? (JSON.parse(asked) as Question) : NO_QUESTION;
  const { data, error } = useQuery({
    queryKey: ["policy-answers", tenant?.id ?? "", "question", asked],
    queryFn: ({ signal }) => explain(tenant?.id ?? "", settled, signal),
    enabled: asked !== "",
    gcTime: 0,
  });
  const way = useChain(tenant?.id ?? "", settled);
  if (!question) return undefined;
  const failed = error ?? way.error;
  if (asked === JSON.stringify(question) && failed) return { targets: [], status: problemOf(failed).message };
  const [found, chain] = [data?.items[0], way.isPlaceholderData ? undefined : way.data?.items[0]];
  // Enter takes the first one, so both are shown at once.
  if (asked !== JSON.stringify(question) || !found || !chain) return { targets: [], status: "Checking…" };
  const targets = [ruleTarget(tenant, found), chainTarget(tenant.slug, chain, question.port)];
  const status = "Open the matching access rule, or the full connectivity check.";
  return { targets: questionIsWhy(text) ? targets.reverse() : targets, status };
}
