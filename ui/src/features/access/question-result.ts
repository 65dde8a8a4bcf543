import { useQuery } from "@tanstack/react-query";
import { problemOf } from "../../api/problem";
import type { Tenant } from "../../api/types";
import type { PolicyExplanation } from "../../gen/cvlan/v1/policy";
import { useDebounced } from "../../lib/hooks";
import { useChain } from "../chain/api";
import { chainTarget } from "../chain/target";
import type { Target } from "../find";
import { explain, type Question } from "./api";
import { endHref, endName } from "./external";
import { questionIsWhy, questionRead, verdictText } from "./question";
import { ruleHref } from "./rule-links";

/** Debounce interval. */
const DEBOUNCE_MS = 300;

const NO_QUESTION: Question = { from: "", to: "", port: "" };

export interface QuestionResult {
  /** Links to the matching rule and to the connectivity check. */
  targets: readonly Target[];
  /** Progress, an error, or a hint. */
  status: string;
}

/** Links to the deciding rule, or else to the destination. */
function ruleTarget(tenant: Tenant, found: PolicyExplanation): Target {
  const { from, to, rules, warnings } = found;
  const [rule] = rules;
  return {
    kind: "access rule",
    name: verdictText(found),
    more: [`${from?.name} → ${endName(to)}, ${tenant.slug} / ${to?.cvlan}`, ...warnings].join(" · "),
    href: rule ? ruleHref(tenant.slug, rule.name) : endHref(tenant.slug, to ?? { id: "", name: "", cvlan: "" }),
  };
}

/** Evaluates a question such as "can web reach db?". Returns undefined if the text is not a question. */
export function useQuestionResult(tenant: Tenant | undefined, text: string): QuestionResult | undefined {
  const question = tenant && questionRead(text);
  const asked = useDebounced(question ? JSON.stringify(question) : "", DEBOUNCE_MS);
  const settled = asked ? (JSON.parse(asked) as Question) : NO_QUESTION;
  const { data, error } = useQuery({
    queryKey: ["policy-evaluations", tenant?.id ?? "", "question", asked],
    queryFn: ({ signal }) => explain(tenant?.id ?? "", settled, signal),
    enabled: asked !== "",
    gcTime: 0,
  });
  const connectivity = useChain(tenant?.id ?? "", settled);
  if (!question) return undefined;
  const failed = error ?? connectivity.error;
  if (asked === JSON.stringify(question) && failed) return { targets: [], status: problemOf(failed).message };
  const [found, chain] = [data?.items[0], connectivity.isPlaceholderData ? undefined : connectivity.data?.items[0]];
  // Enter opens the first result, so both must appear together.
  if (asked !== JSON.stringify(question) || !found || !chain) return { targets: [], status: "Checking…" };
  const targets = [ruleTarget(tenant, found), chainTarget(tenant.slug, chain, question.port)];
  const status = "Open the matching access rule, or the full connectivity check.";
  return { targets: questionIsWhy(text) ? targets.reverse() : targets, status };
}
