/** Who may reach a machine or external addresses, and what a machine may reach, each with its rule. */
import { type ReactNode, useState } from "react";
import { detailShown } from "../../api/problem";
import type { Node, Tenant } from "../../api/types";
import type { PolicyReach, PolicyWarning } from "../../gen/cvlan/v1/policy";
import { Button } from "../../kit/button";
import { Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { Section, SectionLink } from "../../kit/section";
import { RowWarning } from "../../kit/state";
import { type Direction, useExplanation, useReach } from "./api";
import { endHref, endOf } from "./external";
import { mapHref } from "./map/model";
import { RuleLinks, SshLinks } from "./rule-links";
import { Warnings } from "./warnings";
import { either, openText, wordsOf } from "./words";

/** Initial number of rows. Each row makes a request for its rule. */
const FIRST = 6;
const MORE = 30;

interface AccessProps {
  tenant: Tenant;
  node: Node;
  showsUsers: boolean;
}

export function NodeAccess({ tenant, node, showsUsers }: AccessProps) {
  const asApproved = node.state === "pending_approval";
  const props = { tenant, end: node.id, asApproved };
  const byPerson = mapHref(tenant.slug, { to: `node:${node.id}`, by: "user" });
  const when = asApproved ? " once approved" : "";
  return (
    <div className="grid gap-7 min-[75rem]:grid-cols-2">
      <Reach
        {...props}
        direction="to"
        title={`Inbound access${when}`}
        none="No machine has access."
        actions={showsUsers && !asApproved && <SectionLink href={byPerson}>By user</SectionLink>}
      />
      <Reach
        {...props}
        direction="from"
        title={`Outbound access${when}`}
        none="This machine has no access to other machines."
      />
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
  actions?: ReactNode;
}

export function Reach({ tenant, end, direction, asApproved = false, title, none, actions }: ReachProps) {
  const [most, setMost] = useState(FIRST);
  const { data, error, refetch } = useReach(tenant.id, direction, end, most, asApproved);
  const list = data?.items[0];
  const external = list?.external?.items ?? [];
  const lines = [...external.slice(0, most), ...(list?.items ?? [])];
  const findings = list?.findings ?? [];
  // A warning about another machine stands at its line, if it has one.
  const general = findings.filter(({ nodeId }) => nodeId === undefined || nodeId === end);
  return (
    <Section {...{ title, actions }}>
      <Warnings folds all={general.map(({ detail }) => detail)} className="my-2 rounded-md" />
      {!list && (error ? <ProblemBox error={error} onRetry={() => void refetch()} /> : <Skeleton rows={2} />)}
      {list && lines.length === 0 && <p className="py-2 text-muted">{none}</p>}
      <ul className="divide-y divide-line/60">
        {lines.map((reach) => (
          <Line
            key={`${reach.node?.id} ${reach.node?.name} ${reach.node?.via}`}
            {...{ tenant, end, direction, asApproved, reach }}
            findings={findings}
          />
        ))}
      </ul>
      {(list?.nextCursor || external.length > most) && (
        <Button variant="quiet" className="-ml-2.5" onClick={() => setMost(most + MORE)}>
          Show more
        </Button>
      )}
    </Section>
  );
}

interface LineProps extends EndProps {
  reach: PolicyReach;
  /** The warnings of the whole list. */
  findings: readonly PolicyWarning[];
}

function Line({ tenant, end, direction, asApproved, findings, reach: { node: other, open, partly, ssh } }: LineProps) {
  const { name = "", external, via = [] } = other ?? {};
  const [from, to] = direction === "to" ? [endOf(other), end] : [end, endOf(other)];
  const found = useExplanation(tenant.id, from, to, "", !asApproved).data?.items[0];
  const warnings = [
    ...findings.filter(({ nodeId }) => nodeId !== end && nodeId === other?.id).map(({ detail }) => detail),
    ...(found?.warnings ?? []).filter((warning) => !findings.some(({ detail }) => detail === warning)),
  ];
  return (
    <li className="flex flex-wrap items-baseline gap-x-3 py-1.5 touch:py-0">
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
      <span className="basis-full text-xs text-muted touch:-mt-2 touch:pb-2">
        {found && <RuleLinks tenant={tenant.slug} rules={found.rules} />}
        {ssh && <SshLinks tenant={tenant.slug} access={ssh} />}
      </span>
      {warnings.map((warning) => (
        <RowWarning key={warning}>{detailShown(warning)}</RowWarning>
      ))}
    </li>
  );
}
