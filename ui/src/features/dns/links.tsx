/** Links from other pages to records and domains. */
import type { Tenant } from "../../api/types";
import type { DnsName } from "../../gen/cvlan/v1/dns";
import { ROUTE_DNS, routeHref } from "../../lib/route";
import type { Target } from "../find";
import { useDomains, useRecords, valuesOf } from "./model";

const entryHref = (slug: string, name: string) => routeHref(slug, ROUTE_DNS, "", { q: name });

export function RecordLinks({ tenant, records }: { tenant: Tenant; records: readonly DnsName[] }) {
  return (
    <span className="flex flex-wrap gap-x-4">
      {records.map(({ id, name }) => (
        <a
          key={id}
          href={entryHref(tenant.slug, name)}
          className="mono wrap-anywhere text-accent hover:underline touch:py-2.5"
        >
          {name}
        </a>
      ))}
    </span>
  );
}

/** The tenant's records and domains, for the Ctrl+K dialog. Entries with the same name share one link. */
export function useDnsTargets(tenant: Tenant | undefined): Target[] {
  const { id = "", slug = "" } = tenant ?? {};
  const entries = [...(useRecords(id).data?.items ?? []), ...(useDomains(id).data?.items ?? [])];
  const targets = entries.map((entry): [string, Target] => {
    const { name, cvlan } = entry;
    const more = `${valuesOf(entry).join(" ")} · ${slug} / ${cvlan}`;
    return [name, { kind: "servers" in entry ? "split DNS" : "DNS record", name, more, href: entryHref(slug, name) }];
  });
  return [...new Map(targets).values()];
}
