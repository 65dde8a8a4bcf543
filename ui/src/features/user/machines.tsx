/** The machines on a user's page. */
import type { User } from "../../api/types";
import { SectionLink } from "../../kit/section";
import { StateMark, TONE_TEXT } from "../../kit/state";
import { count } from "../../lib/format";
import { routeHref } from "../../lib/route";
import type { Machine } from "../machines/model";
import { shownHref } from "../machines/views";
import { KeyExpiry } from "../node/owner";

const MACHINES_SHOWN = 10;

interface OwnedProps {
  user: User;
  /** The tenant's slug. */
  tenant: string;
  machines: readonly Machine[];
}

export function OwnedMachines({ user, tenant, machines }: OwnedProps) {
  const sorted = machines.toSorted((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  return (
    <ul aria-label={`Machines of ${user.name}`}>
      {sorted.slice(0, MACHINES_SHOWN).map(({ id, name, network, condition, node }) => (
        <li key={id} className="flex min-h-7 flex-wrap items-center gap-x-2.5 touch:min-h-11">
          <StateMark tone={condition.tone} />
          <a href={routeHref(tenant, network, name)} className="font-medium wrap-anywhere text-accent hover:underline">
            {name}
          </a>
          <span className={`mr-auto text-xs ${TONE_TEXT[condition.tone]}`}>{condition.text}</span>
          {node && <KeyExpiry node={node} />}
        </li>
      ))}
      {machines.length > MACHINES_SHOWN && (
        <li className="flex py-1">
          <SectionLink href={shownHref(tenant, { filter: `owner ${user.name}` })}>
            Show all {count(machines.length)}
          </SectionLink>
        </li>
      )}
    </ul>
  );
}
