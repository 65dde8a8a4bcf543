/** Shows the policy that the controller derives from recorded traffic as a draft, and applies it on request. */
import { useState } from "react";
import { call } from "../../api/call";
import type { Node } from "../../api/types";
import * as api from "../../gen/api";
import type { RuleUsage } from "../../gen/cvlan/v1/flow";
import type { PolicyRule } from "../../gen/cvlan/v1/policy";
import { Button } from "../../kit/button";
import { FormDialog } from "../../kit/dialog";
import { dialogOpen } from "../../kit/open";
import { Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { useNodes } from "../node/api";
import { usePolicy, usePolicyRefresh, useSuggestion, useSuggestionPreview } from "./api";
import { rulesMissing } from "./edit";
import { Checkbox, changedOr, Preview } from "./preview";
import { RollbackChoice, useRollback } from "./rollback";
import { Warnings } from "./warnings";
import { itemText } from "./words";

export const SuggestButton = ({ tenantId, className }: { tenantId: string; className?: string }) => (
  <Button
    className={className}
    onClick={() => dialogOpen((close) => <SuggestDialog tenantId={tenantId} onClose={close} />)}
  >
    Suggest rules…
  </Button>
);

function SuggestDialog({ tenantId, onClose }: { tenantId: string; onClose: () => void }) {
  const { revision = "", rules = [] } = usePolicy(tenantId).data?.items[0] ?? {};
  const { data, error, refetch } = useSuggestion(tenantId, revision);
  const nodes = useNodes(tenantId).data?.items ?? [];
  const refresh = usePolicyRefresh(tenantId);
  const suggested = data?.request.rules ?? rules;
  const added = rulesMissing(suggested, rules);
  const removed = rulesMissing(rules, suggested);
  const [omitted, setOmitted] = useState<readonly string[]>([]);
  const toggle = (name: string) =>
    setOmitted(omitted.includes(name) ? omitted.filter((each) => each !== name) : [...omitted, name]);
  const unwanted = added.filter(({ name }) => omitted.includes(name));
  const request = data && { ...data.request, rules: rulesMissing(suggested, unwanted) };
  const preview = useSuggestionPreview(tenantId, revision, request);
  const rollback = useRollback(tenantId, preview.data);
  const differs = added.length > unwanted.length || removed.length > 0;

  const apply = async (reason: string) => {
    const body = { ...request, confirmWithinSeconds: String(rollback.seconds) };
    await call(api.policySet, { tenant: tenantId }, { body, reason, ifMatch: revision })
      .finally(refresh)
      .catch((failed) => Promise.reject(changedOr(failed)));
    onClose();
  };
  return (
    <FormDialog
      wide
      askReason
      title="Suggested rules"
      action="Apply"
      ready={differs && preview.isSuccess && rollback.isDecided}
      onClose={onClose}
      onSubmit={apply}
    >
      <p>
        This draft narrows the allow rules to the traffic of the last 30 days. Clear a rule's checkbox to leave it out.
        Nothing changes until you apply it.
      </p>
      {!data && (error ? <ProblemBox error={error} onRetry={() => void refetch()} /> : <Skeleton rows={3} />)}
      <Warnings all={data?.warnings} className="rounded-lg" />
      {data && !differs && <p role="status">The draft equals the current rules.</p>}
      <Rules
        title="Added rules"
        rules={rulesNamed(added, nodes)}
        evidence={data?.evidence}
        selection={{ omitted, toggle }}
      />
      <Rules title="Removed rules" rules={removed} />
      {preview.error && <ProblemBox error={preview.error} onRetry={() => void preview.refetch()} />}
      {data && !preview.error && (
        <div className="overflow-hidden rounded-lg border">
          <Preview found={preview.data} verb="apply" />
        </div>
      )}
      <RollbackChoice {...rollback} />
    </FormDialog>
  );
}

/** The draft has the ids of users' machines, because their owners choose their names. This is only for display. */
function rulesNamed(rules: readonly PolicyRule[], nodes: readonly Node[]): PolicyRule[] {
  const names = new Map(nodes.map(({ id, name, owner }) => [id, owner ? `${name} (${owner})` : name]));
  const named = (selector: string) => selector.replace(/node:([\w-]+)/g, (_, id) => `node:${names.get(id) ?? id}`);
  return rules.map((rule) => ({ ...rule, from: rule.from.map(named), to: rule.to.map(named) }));
}

function Rules({
  title,
  rules,
  evidence,
  selection,
}: {
  title: string;
  rules: readonly PolicyRule[];
  evidence?: readonly RuleUsage[];
  selection?: { omitted: readonly string[]; toggle: (name: string) => void };
}) {
  if (rules.length === 0) return null;

  const details = new Map(evidence?.map(({ rule, detail }) => [rule, detail]));
  const describe = (rule: PolicyRule) => (
    <span className="min-w-0">
      <strong className="font-semibold">{rule.name}</strong>: {itemText(rule)}
      <span className="block text-xs text-muted">{details.get(rule.name)}</span>
    </span>
  );
  return (
    <section aria-label={title}>
      <h3 className="label border-b pb-1.5">{title}</h3>
      <ul className="divide-y divide-line/60">
        {rules.map((rule) => (
          <li key={rule.name} className="py-1.5 wrap-anywhere">
            {selection ? (
              <Checkbox value={!selection.omitted.includes(rule.name)} onChange={() => selection.toggle(rule.name)}>
                {describe(rule)}
              </Checkbox>
            ) : (
              describe(rule)
            )}
          </li>
        ))}
      </ul>
    </section>
  );
}
