/** The inputs of a connectivity check: Can [web] reach this machine on [tcp/5432]? */
import { useId } from "react";
import type { Cvlan, Node, Tenant } from "../../api/types";
import type { PolicyNode } from "../../gen/cvlan/v1/policy";
import { Button } from "../../kit/button";
import { PickOne } from "../../kit/pick-one";
import { routeGo, useRoute } from "../../lib/route";
import { useTyped } from "../../lib/typed";
import { usePolicy } from "../access/api";
import { externalSelectors } from "../access/external";
import { useCvlans } from "../cvlan/model";
import { useNodes } from "../node/api";
import { useRoutes } from "../route";
import { externalFind, othersFind } from "./api";
import { type ChainParams, chainHref, chainParams, nameIn } from "./params";

interface QuestionProps {
  tenant: Tenant;
  cvlan: Cvlan;
  node: Node;
  other: PolicyNode | undefined;
}

export function ChainQuestion({ tenant, cvlan, node, other }: QuestionProps) {
  const route = useRoute();
  const asked = chainParams(route);
  const cvlans = useCvlans(tenant.id).data?.items ?? [];
  const held = useNodes(tenant.id).data?.items ?? [];
  const here = { name: node.name, cvlan: cvlan.name };
  const write = (next: ChainParams) => routeGo(chainHref(tenant.slug, here, next), true);
  const [port, setPort] = useTyped(route, asked.port, (text) => write({ ...asked, port: text.trim() }));
  const go = (next: Partial<ChainParams>) => write({ ...asked, port: port.trim(), ...next });
  const isSender = asked.end === "from";
  const policy = usePolicy(tenant.id).data?.items[0];
  const routes = useRoutes(tenant.id).data?.items.filter(({ cvlanId }) => cvlanId === cvlan.id) ?? [];
  const find = async (text: string, signal: AbortSignal) => {
    const machines = await othersFind(node, cvlans, text, signal);
    return [...machines, ...externalFind(externalSelectors(policy, routes), text, machines.length === 0)];
  };
  const field = (
    <PickOne
      label="Other machine"
      placeholder="a machine or subnet"
      value={other ? nameIn(cvlan.name, other) : asked.other}
      find={find}
      onPick={(thing) => {
        // The name may occur in several networks, and can be resolved locally only if the machine is loaded.
        const isHeld = held.some(({ id }) => id === thing.id);
        const other = isHeld ? nameIn(cvlan.name, thing) : thing.id;
        // External addresses are nearly always the destination. "Swap direction" asks about an inbound route.
        go(thing.cvlan === "" && !asked.other ? { other, end: "to" } : { other });
      }}
      className="w-52 phone:flex-1 phone:basis-3/4"
    />
  );
  return (
    <div className="flex flex-wrap items-center gap-x-2 gap-y-1.5 font-semibold">
      <span>{isSender ? "Can" : "Can this machine"}</span>
      {isSender && field}
      <span>{isSender ? "reach this machine on" : "reach"}</span>
      {!isSender && field}
      <span className="flex items-center gap-2">
        {!isSender && "on"}
        <PortField tenantId={asked.other && tenant.id} value={port} onChange={setPort} />?
      </span>
      {asked.other && (
        <Button variant="quiet" icon="turn" onClick={() => go({ end: isSender ? "to" : "from" })}>
          <span className="phone:sr-only">Swap direction</span>
        </Button>
      )}
    </div>
  );
}

interface PortProps {
  /** The tenant whose services are suggested, or "". */
  tenantId: string;
  value: string;
  onChange: (value: string) => void;
}

function PortField({ tenantId, value, onChange }: PortProps) {
  const id = useId();
  const services = usePolicy(tenantId).data?.items[0]?.services ?? [];
  return (
    <>
      <input
        aria-label="Port"
        placeholder="any port"
        list={services.length > 0 ? id : undefined}
        className="input w-28 font-normal"
        autoComplete="off"
        autoCapitalize="off"
        spellCheck={false}
        value={value}
        onChange={(event) => onChange(event.target.value)}
      />
      {services.length > 0 && (
        <datalist id={id}>
          {services.map((service) => (
            <option key={service.name} value={service.name} />
          ))}
        </datalist>
      )}
    </>
  );
}
