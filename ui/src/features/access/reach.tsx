/** Who may reach a machine or external addresses, and what a machine may reach, each with its rule. */
import { useState } from "react";
import type { Node, Tenant } from "../../api/types";
import type { PolicyExplanation, PolicyReach } from "../../gen/cvlan/v1/policy";
import { Button } from "../../kit/button";
import { Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { type Direction, useExplanation, useReach } from "./api";
import { endHref, endOf } from "./external";
import { RuleLinks } from "./rule-links";
import { Warnings } from "./warnings";
import { either, openText, wordsOf } from "./words";

/** Initial number of rows. Each row makes a request for its rule. */
const FIRST = 6;
const MORE = 30;

interface AccessProps {
  tenant: Tenant;
  node: Node;
}

export function NodeAccess({ tenant, node }: AccessProps) {
  const asApproved = node.state === "pending_approval";
  const props = { tenant, end: node.id, asApproved };
  const when = asApproved ? " once approved" : "";
  return (
    <div className="border-t">
      <div className="grid max-w-6xl gap-x-12 gap-y-3 px-4 py-3 min-[75rem]:grid-cols-2">
        <Reach {...props} direction="to" title={`Inbound access${when}`} none="No machine has access." />
        <Reach
          {...props}
          direction="from"
          title={`Outbound access${when}`}
          none="This machine has no access to other machines."
        />
      </div>
    </div>
  );
}

interface EndProps {
  tenant: Tenant;
  end: string;
  direction: Direction;
  /** For a machine that awaits approval. No rule applies to it yet, so the lines name none. */
  asApproved?: boolean;
}

interface ReachProps extends EndProps {
  title: string;
  none: string;
}

export function Reach({ tenant, end, direction, asApproved = false, title, none }: ReachProps) {
  const [most, setMost] = useState(FIRST);
  const { data, error, refetch } = useReach(tenant.id, direction, end, most, asApproved);
  const list = data?.items[0];
  const external = list?.external?.items ?? [];
  const lines = [...external.slice(0, most), ...(list?.items ?? [])];
  return (
    <section aria-label={title} className="min-w-0">
      <h2 className="label border-b pb-1.5 wrap-anywhere">{title}</h2>
      <Warnings all={list?.warnings} />
      {!list && (error ? <ProblemBox error={error} onRetry={() => void refetch()} /> : <Skeleton rows={2} />)}
      {list && lines.length === 0 && <p className="py-2 text-muted">{none}</p>}
      <ul className="divide-y divide-line/60">
        {lines.map((reach) => (
          <Line
            key={`${reach.node?.id} ${reach.node?.name} ${reach.node?.via}`}
            {...{ tenant, end, direction, asApproved, reach }}
            shown={list?.warnings ?? []}
          />
        ))}
      </ul>
      {(list?.nextCursor || external.length > most) && (
        <Button variant="quiet" className="-ml-2.5" onClick={() => setMost(most + MORE)}>
          Show more
        </Button>
      )}
    </section>
  );
}

interface LineProps extends EndProps {
  reach: PolicyReach;
  /** Warnings that the list shows already. */
  shown: readonly string[];
}

function Line({ tenant, end, direction, asApproved, shown, reach: { node: other, open, partly } }: LineProps) {
  const { name = "", external, via = [] } = other ?? {};
  const [from, to] = direction === "to" ? [endOf(other), end] : [end, endOf(other)];
  const found = useExplanation(tenant.id, from, to, "", !asApproved).data?.items[0];
  return (
    <li className="flex items-baseline gap-x-3 py-1 touch:py-0 phone:flex-wrap">
      <span className="min-w-0 flex-1 wrap-anywhere">
        <a
          href={other && endHref(tenant.slug, other)}
          className="font-medium text-accent hover:underline touch:inline-block touch:py-2.5"
        >
          {external ? wordsOf(name) : name}
        </a>{" "}
        {openText(open)}
        {partly && ", for only some of the addresses"}
        {via.length > 0 && <span className="text-muted"> via {either(via)}</span>}
      </span>
      <span className="max-w-1/2 text-xs text-muted">
        {found && <Why tenant={tenant.slug} {...{ found, shown }} />}
      </span>
    </li>
  );
}

interface WhyProps {
  tenant: string;
  found: PolicyExplanation;
  shown: readonly string[];
}

function Why({ tenant, shown, found: { rules, warnings } }: WhyProps) {
  return (
    <>
      <RuleLinks tenant={tenant} rules={rules} />
      {warnings
        .filter((warning) => !shown.includes(warning))
        .map((warning) => (
          <span key={warning} className="block text-warn">
            {warning}
          </span>
        ))}
    </>
  );
}
