import type { PolicyMatch, PolicySshAccess } from "../../gen/cvlan/v1/policy";
import { ROUTE_ACCESS, routeHref } from "../../lib/route";
import { isSshDown, sshSourceText } from "../node/ssh";
import { accountsText } from "./words";

/** The URL that highlights a rule on the Access rules page. */
export const ruleHref = (tenant: string, name: string) => routeHref(tenant, ROUTE_ACCESS, "", { rule: name });

/** Links to the matching rules. */
export function RuleLinks({ tenant, rules }: { tenant: string; rules: readonly PolicyMatch[] }) {
  return (
    <>
      {rules.map(({ name, effect }, at) => (
        <span key={name}>
          {at > 0 && ", "}
          {effect === "deny" ? "partly denied by " : "allowed by "}
          <a href={ruleHref(tenant, name)} className="hover:underline touch:inline-block touch:py-2.5">
            {name}
          </a>
        </span>
      ))}
    </>
  );
}

export const sshRuleHref = (tenant: string, name: string) =>
  routeHref(tenant, ROUTE_ACCESS, "", { show: "ssh", rule: name });

/** One line for each matching SSH rule. */
export const SshLinks = ({ tenant, access }: { tenant: string; access: PolicySshAccess }) =>
  access.rules.map((rule) => (
    <span key={rule.name} className="block wrap-anywhere">
      SSH {accountsText(rule)}, by{" "}
      <a href={sshRuleHref(tenant, rule.name)} className="hover:underline touch:inline-block touch:py-2.5">
        {rule.name}
      </a>
      {!access.portOpen && <span className="text-warn">, but tcp/22 is closed</span>}
      {isSshDown(access.state) && <span className="text-warn">; SSH is {access.state?.server} at the server</span>}
      {access.state?.server === "unknown" && "; the server's SSH state is unknown"}
      {access.state?.source === "refused" && (
        <span className="text-warn">; the source {sshSourceText(access.state)}</span>
      )}
    </span>
  ));

export function WhoLink({ href, name }: { href: string; name: string }) {
  return (
    <a
      href={href}
      aria-label={`Who can reach ${name}`}
      className="shrink-0 text-xs font-medium text-accent hover:underline touch:py-2.5"
    >
      Who can reach
    </a>
  );
}
