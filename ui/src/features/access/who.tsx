/** Who can reach a subnet, an address or the internet. The question is in the URL, so routes can link to it. */
import { useEffect, useId, useRef } from "react";
import type { Tenant } from "../../api/types";
import { type Route, routeGo } from "../../lib/route";
import { useTyped } from "../../lib/typed";
import { whoHref } from "./external";
import { Reach } from "./reach";
import { wordsOf } from "./words";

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
  const to = new URLSearchParams(route.query).get("to") ?? "";
  const [typed, setTyped] = useTyped(route, to, (text) => routeGo(whoHref(tenant.slug, text.trim()), true));
  const section = useRef<HTMLElement>(null);
  useEffect(() => {
    if (to) section.current?.scrollIntoView({ block: "nearest" });
  }, [to]);
  return (
    <section ref={section} aria-label="Who can reach a subnet" className="grid grid-cols-1 gap-3">
      <div className="flex flex-wrap items-center gap-2 font-semibold">
        <label htmlFor={id}>Who can reach</label>
        <input
          id={id}
          list={`${id}-known`}
          placeholder="a subnet, an address or internet"
          className="input w-80 font-normal phone:flex-1"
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
      </div>
      {to && (
        <Reach
          key={to}
          tenant={tenant}
          end={to}
          direction="to"
          title={`Access to ${wordsOf(to)}`}
          none="No machine has access."
        />
      )}
    </section>
  );
}
