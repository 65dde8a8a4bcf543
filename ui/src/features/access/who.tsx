/** Who can reach a subnet, an address or the internet. The question is in the URL, so routes can link to it. */
import { useEffect, useId, useRef } from "react";
import type { Tenant } from "../../api/types";
import { type Route, routeGo } from "../../lib/route";
import { useTyped } from "../../lib/typed";
import { useCvlans } from "../cvlan/api";
import { whoHref } from "./external";
import { Reach } from "./reach";

/** Maximum number of suggestions. */
const OFFERED = 50;

interface WhoProps {
  tenant: Tenant;
  route: Route;
  /** Selectors of external addresses, as suggestions. */
  known: readonly string[];
}

export function WhoReaches({ tenant, route, known }: WhoProps) {
  const id = useId();
  const query = new URLSearchParams(route.query);
  const [to, cvlan] = [query.get("to") ?? "", query.get("cvlan") ?? ""];
  const cvlans = useCvlans(tenant.id).data?.items ?? [];
  const go = (end: string, network: string) => routeGo(whoHref(tenant.slug, end.trim(), network), true);
  const [typed, setTyped] = useTyped(route, to, (text) => go(text, cvlan));
  const section = useRef<HTMLElement>(null);
  useEffect(() => {
    if (to) section.current?.scrollIntoView({ block: "nearest" });
  }, [to]);
  return (
    <section ref={section} aria-label="Who can reach a subnet" className="grid gap-3 border-b px-4 py-3">
      <div className="flex flex-wrap items-center gap-2 font-semibold">
        <label htmlFor={id}>Who can reach</label>
        <input
          id={id}
          list={`${id}-known`}
          placeholder="a subnet, an address or internet"
          className="input w-64 font-normal phone:flex-1"
          autoComplete="off"
          autoCapitalize="off"
          spellCheck={false}
          value={typed}
          onChange={(event) => setTyped(event.target.value)}
        />
        <datalist id={`${id}-known`}>
          {known
            .filter((word) => word.includes(typed))
            .slice(0, OFFERED)
            .map((word) => (
              <option key={word} value={word} />
            ))}
        </datalist>
        {cvlans.length > 1 && (
          <select
            aria-label="Network"
            className="input w-auto max-w-full font-normal"
            value={cvlan}
            onChange={(event) => go(typed, event.target.value)}
          >
            <option value="">in the network that routes it</option>
            {cvlans.map(({ name }) => (
              <option key={name} value={name}>
                in {name}
              </option>
            ))}
          </select>
        )}
      </div>
      {to && (
        <div className="max-w-3xl">
          <Reach
            key={`${to} ${cvlan}`}
            {...{ tenant, cvlan }}
            end={to}
            direction="to"
            title={`May reach ${to}`}
            none="No machine may reach it."
          />
        </div>
      )}
    </section>
  );
}
