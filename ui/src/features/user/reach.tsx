/** What a user can reach. Tags and networks differ between machines, so the controller evaluates one at a time. */
import { useState } from "react";
import type { Tenant, User } from "../../api/types";
import { Select } from "../../kit/field";
import { Section, SectionLink } from "../../kit/section";
import { QueryState } from "../../kit/table";
import { usePolicy } from "../access/api";
import { Reach } from "../access/reach";
import { ruleHref } from "../access/rule-links";
import { ruleText } from "../access/words";
import type { Machine } from "../machines/model";

interface ReachProps {
  tenant: Tenant;
  user: User;
}

export function UserReach({ tenant, user, machines }: ReachProps & { machines: readonly Machine[] }) {
  const [chosenId, setChosenId] = useState("");
  const nodes = machines.flatMap(({ node }) => node ?? []);
  const node = nodes.find(({ id }) => id === chosenId) ?? nodes.find(({ status }) => status === "active") ?? nodes[0];
  if (!node) return <NamingRules {...{ tenant, user }} />;

  const asApproved = node.state === "pending_approval";
  const options = machines.map(({ id, name, network }) => ({ id, name: `${name} in ${network}` }));
  return (
    <div className="grid min-w-0 grid-cols-1 content-start gap-3">
      <Reach
        key={node.id}
        {...{ tenant, asApproved }}
        end={node.id}
        direction="from"
        title={`Access from ${node.name}${asApproved ? " once approved" : ""}`}
        none="This machine has no access to other machines."
      />
      {nodes.length > 1 && (
        <Select label="Show the access of" value={node.id} options={options} onChange={setChosenId} />
      )}
    </div>
  );
}

/** A search of the rules' sources, and no evaluation. */
function NamingRules({ tenant, user: { name, groups = [] } }: ReachProps) {
  const query = usePolicy(tenant.id);
  const terms = [`user:${name}`, ...groups.map((group) => `group:${group}`)];
  const namesUser = (selector: string) => selector.match(/\w+:[\w.@-]+/g)?.some((term) => terms.includes(term));
  const rules = query.data?.items[0]?.rules.filter(({ from, disabled }) => !disabled && from.some(namesUser));
  return (
    <Section title="Access">
      <QueryState query={query} />
      {rules && (
        <p className="py-2 text-muted">
          {rules.length > 0 ? "These rules name" : "No rule names"} the user or the user's groups as a source. The
          complete access appears with the first machine.
        </p>
      )}
      <ul>
        {rules?.map((rule) => (
          <li key={rule.name} className="border-t border-line/60 py-1.5 wrap-anywhere">
            <SectionLink href={ruleHref(tenant.slug, rule.name)}>{rule.name}</SectionLink>
            <p>{ruleText(rule)}</p>
          </li>
        ))}
      </ul>
    </Section>
  );
}
