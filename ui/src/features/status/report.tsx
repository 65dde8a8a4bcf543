/** The controller's verdict above the Machines page, and the list that `cvlanctl status` prints. */
import { useQueryClient } from "@tanstack/react-query";
import { useEffect, useId, useState } from "react";
import { problemOf } from "../../api/problem";
import type { Tenant } from "../../api/types";
import * as api from "../../gen/api";
import type { StatusItem } from "../../gen/cvlan/v1/status";
import { Button } from "../../kit/button";
import { Copyable } from "../../kit/copy";
import { SectionLink } from "../../kit/section";
import { StateMark, type Tone } from "../../kit/state";
import { withLocalTimes } from "../../lib/format";
import {
  ROUTE_ACCESS,
  ROUTE_API_KEYS,
  ROUTE_CLUSTER,
  ROUTE_NETWORKS,
  ROUTE_USERS,
  ROUTE_VROUTERS,
  routeHref,
} from "../../lib/route";
import { useStore } from "../../lib/store";
import { live } from "../../live/live";
import { useCall } from "../../live/queries";
import { useConnection } from "../system/connection";

/** Silent controllers and faults cause no events. */
const POLL_INTERVAL_MS = 5_000;
/** A burst of events causes one request. */
const EVENT_DELAY_MS = 500;
/** An older report confirms nothing. */
const REPORT_AGE_MAX_MS = 30_000;

const WASHES: Partial<Record<Tone, string>> = { bad: "bg-bad-wash", warn: "bg-warn-wash" };

const toneOf = ({ severity }: StatusItem): Tone =>
  severity === "critical" ? "bad" : severity === "unknown" ? "none" : "warn";

/** The page that has the remedy, unless that is Machines. */
function pageFor({ code, tenant }: StatusItem): readonly [title: string, href: string] | undefined {
  if (/^(vrouter|vpp)_/.test(code)) return ["Vrouters", routeHref(ROUTE_VROUTERS)];
  if (code.startsWith("api_key_")) return tenant ? ["API keys", routeHref(tenant, ROUTE_API_KEYS)] : undefined;
  if (!tenant) return ["Controllers", routeHref(ROUTE_CLUSTER)];
  if (code.startsWith("policy_")) return ["Tests", routeHref(tenant, ROUTE_ACCESS, "", { show: "tests" })];
  if (/^(gateway|range|route|subnet)_/.test(code)) return ["Networks", routeHref(tenant, ROUTE_NETWORKS)];
  // The others are access warnings.
  return /^(change|config|node)_/.test(code) ? undefined : ["Users", routeHref(tenant, ROUTE_USERS)];
}

function useReport(tenant: string) {
  const client = useQueryClient();
  const newest = useStore(live, ({ events }) => events.at(-1));
  useEffect(() => {
    if (!newest) return;
    // If events cancelled a slow request, no request would ever finish.
    const refresh = () => void client.invalidateQueries({ queryKey: ["status"] }, { cancelRefetch: false });
    const timer = setTimeout(refresh, EVENT_DELAY_MS);
    return () => clearTimeout(timer);
  }, [client, newest]);
  // A cached verdict from an earlier visit confirms nothing.
  return useCall(["status", tenant], api.statusGet, { tenant }, { refetchInterval: POLL_INTERVAL_MS, gcTime: 0 });
}

/** Returns true if no report has followed the one of `receivedAt` in time. */
function useIsOutdated(receivedAt: number): boolean {
  const [outdated, setOutdated] = useState<number>();
  useEffect(() => {
    const timer = setTimeout(() => setOutdated(receivedAt), REPORT_AGE_MAX_MS);
    return () => clearTimeout(timer);
  }, [receivedAt]);
  return outdated === receivedAt;
}

export function StatusReport({ tenant, mayReadCluster }: { tenant: Tenant; mayReadCluster: boolean }) {
  const { data, error, dataUpdatedAt } = useReport(tenant.id);
  const isOutdated = useIsOutdated(dataUpdatedAt);
  const isLost = useConnection() === "lost";
  const [isOpen, setOpen] = useState(false);
  const listId = useId();

  const refusal = error ? problemOf(error).detail : isOutdated && "there is no recent report";
  const failure = isLost ? "the controller does not respond" : refusal;
  const report = failure ? undefined : data;
  const items = report?.items ?? [];
  const tones = items.map(toneOf);
  const tone =
    (["bad", "warn"] as const).find((it) => tones.includes(it)) ?? (report?.verdict === "ok" ? "ok" : "none");
  const [first] = items;
  return (
    <section aria-label="Verdict" className={`shrink-0 border-b px-4 ${WASHES[tone] ?? ""}`}>
      <div className="flex min-h-10 items-center gap-2.5 py-1">
        <StateMark tone={tone} />
        <p className="min-w-0 flex-1 truncate first-letter:uppercase phone:line-clamp-3 phone:whitespace-normal">
          <span aria-live="polite" className={first ? "font-semibold" : "text-muted"}>
            {failure ? `unknown: ${failure}` : (report?.summary ?? "checking…")}
          </span>
          {first && !isOpen && `: ${withLocalTimes(first.detail)}`}
        </p>
        {first && (
          <Button aria-expanded={isOpen} aria-controls={listId} onClick={() => setOpen(!isOpen)}>
            What to do
          </Button>
        )}
      </div>
      {first && isOpen && (
        // biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard scrolls a long list
        <ul id={listId} tabIndex={0} className="grid max-h-[30dvh] grid-cols-1 gap-2 overflow-y-auto pb-2.5">
          {items.map((item, at) => (
            // biome-ignore lint/suspicious/noArrayIndexKey: an item has no id, and its sentence changes with time
            <Item key={at} item={item} hasLink={mayReadCluster || item.tenant !== ""} />
          ))}
        </ul>
      )}
    </section>
  );
}

function Item({ item, hasLink }: { item: StatusItem; hasLink: boolean }) {
  const page = hasLink && pageFor(item);
  return (
    <li className="flex items-start gap-2.5">
      <StateMark tone={toneOf(item)} className="mt-0.75" />
      <div className="min-w-0 pr-1">
        <p className="wrap-anywhere first-letter:uppercase">{withLocalTimes(item.detail)}</p>
        <div className="flex flex-wrap items-center gap-x-3">
          {item.command && <Copyable text={item.command} what="the command" />}
          {page && <SectionLink href={page[1]}>Open {page[0]}</SectionLink>}
        </div>
      </div>
    </li>
  );
}
