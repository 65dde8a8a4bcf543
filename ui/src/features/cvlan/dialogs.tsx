import { useQueryClient } from "@tanstack/react-query";
import { useState } from "react";
import { call, pathOf } from "../../api/call";
import { keysCreate } from "../../api/session";
import type { Cvlan, Tenant } from "../../api/types";
import * as api from "../../gen/api";
import { FormDialog } from "../../kit/dialog";
import { Checkbox, Choice, Field } from "../../kit/field";
import { plural } from "../../lib/format";
import { routeGo, routeHref } from "../../lib/route";
import { Consequences } from "../consequences/list";
import { AnyRangeChoice } from "./any-range";
import { cvlanParams, useCvlans } from "./model";

type Ipv6 = "none" | "auto" | "own";

export function CvlanCreateDialog({ tenant, onClose }: { tenant: Tenant; onClose: () => void }) {
  const [name, setName] = useState("");
  const [ipv4Cidr, setIpv4Cidr] = useState("");
  const [ipv6, setIpv6] = useState<Ipv6>("auto");
  const [ipv6Cidr, setIpv6Cidr] = useState("");
  const [apps, setApps] = useState(false);
  const [anyRange, setAnyRange] = useState(false);
  const offersAnyRange = apps && (ipv4Cidr.trim() !== "" || ipv6 === "own");
  const [keys] = useState(keysCreate);
  const client = useQueryClient();
  return (
    <FormDialog
      title={`New network in ${tenant.slug}`}
      action="Create network"
      ready={name !== "" && (ipv6 !== "own" || ipv6Cidr !== "")}
      onClose={onClose}
      onSubmit={async () => {
        const range = { none: "", auto: "auto", own: ipv6Cidr.trim() }[ipv6];
        const body = {
          name,
          ipv4Cidr: ipv4Cidr.trim(),
          ipv6Cidr: range,
          ...(apps && { apps }),
          ...(offersAnyRange && anyRange && { anyRange }),
        };
        const cvlan = await call(api.cvlanCreate, { tenant: tenant.id }, { body, keys });
        // Roles without the event stream would not see the new CVLAN yet.
        await client.invalidateQueries({ queryKey: ["cvlans", tenant.id] });
        onClose();
        routeGo(routeHref(tenant.slug, cvlan.name || name));
      }}
    >
      <Field
        label="Name"
        value={name}
        onChange={(value) => setName(value.toLowerCase())}
        placeholder="prod"
        hint="a–z, 0–9 and -; unique in the tenant."
        maxLength={63}
        required
      />
      <Field
        label="IPv4 range"
        className="mono"
        value={ipv4Cidr}
        onChange={setIpv4Cidr}
        placeholder="next free /24"
        hint="Leave empty for the next free /24. The networks of a tenant must not overlap."
      />
      <Choice
        label="IPv6"
        value={ipv6}
        onChange={setIpv6}
        options={[
          ["auto", "Unique local /64"],
          ["own", "Custom range"],
          ["none", "None"],
        ]}
      />
      {ipv6 === "own" && (
        <Field
          label="IPv6 range"
          className="mono"
          value={ipv6Cidr}
          onChange={setIpv6Cidr}
          placeholder="fd12:3456:789a::/64"
        />
      )}
      <Checkbox
        label="Tailscale apps (preview)"
        hint="Windows, macOS and phones join with the stock apps. Addresses then come from 100.64.0.0/10."
        checked={apps}
        onChange={setApps}
      />
      {offersAnyRange && <AnyRangeChoice checked={anyRange} onChange={setAnyRange} />}
    </FormDialog>
  );
}

export function CvlanDeleteDialog({ cvlan, tenant, onClose }: { cvlan: Cvlan; tenant: Tenant; onClose: () => void }) {
  const [typed, setTyped] = useState("");
  const now = useCvlans(tenant.id).data?.items.find(({ id }) => id === cvlan.id) ?? cvlan;
  return (
    <FormDialog
      title={`Delete network ${cvlan.name}?`}
      refusal={
        now.nodeCount > 0 && (
          <p>
            {cvlan.name} has {plural(now.nodeCount, "machine")}. Delete {now.nodeCount === 1 ? "it" : "them"} first.
          </p>
        )
      }
      action="Delete network"
      danger
      ready={typed === cvlan.name}
      onClose={onClose}
      askReason
      onSubmit={async (reason) => {
        await call(api.cvlanDelete, cvlanParams(cvlan), { reason });
        onClose();
        routeGo(routeHref(tenant.slug));
      }}
    >
      <p>
        It has no machines.{" "}
        <span className="mono">{[cvlan.ipv4Cidr, cvlan.ipv6Cidr].filter(Boolean).join(" and ")}</span> will be released.
      </p>
      <Consequences of={pathOf(api.cvlanConsequenceList, cvlanParams(cvlan))} />
      <Field label={`Type ${cvlan.name} to confirm`} value={typed} onChange={setTyped} />
    </FormDialog>
  );
}
