import type { Cvlan, Tenant, User } from "../../api/types";
import { Button } from "../../kit/button";
import { Commands } from "../../kit/copy";
import { Empty } from "../../kit/panel";
import { SectionLink } from "../../kit/section";
import { flowLogsOpen } from "../cvlan/flow-logs";
import { cvlansBySize } from "../cvlan/model";
import { maySwitchFlowLogs } from "../user/model";
import { trafficHref } from "./model";

/** Maximum number of networks with a button. Every network has the switch on its own page. */
const OFFERED = 4;

/** Stands in for the Traffic page while no network has flow logs. */
export function TrafficIntro({ user, tenant, cvlans }: { user: User; tenant: Tenant; cvlans: readonly Cvlan[] }) {
  const offered = cvlansBySize(cvlans).slice(0, OFFERED);
  return (
    <Empty title="Flow logs are off">
      <p>With flow logs, machines report their connections once a minute. You can then:</p>
      <ul className="grid list-disc gap-1 pl-5">
        <li>see who connected to a server, and who was denied;</li>
        <li>see what a stricter rule would block, before you save it;</li>
        <li>find unused rules, and get least-privilege rules suggested.</li>
      </ul>
      <p className="text-muted">
        A record has the two ends, the port and counters, but no content. Users see that their machines are recorded.
      </p>
      {maySwitchFlowLogs(user) ? (
        <>
          <div className="flex min-w-0 flex-wrap gap-2">
            {offered.map((cvlan) => (
              <Button key={cvlan.id} variant="solid" className="max-w-full" onClick={() => flowLogsOpen(cvlan, "on")}>
                <span className="truncate">Turn on in {cvlan.name}…</span>
              </Button>
            ))}
          </div>
          <Commands
            label="Copy the command that turns on flow logs"
            lines={[`cvlanctl -t ${tenant.slug} cvlan update ${offered[0]?.name ?? "NETWORK"} --flow-logs on`]}
          />
        </>
      ) : (
        <p>An administrator turns them on for each network.</p>
      )}
      <SectionLink href={trafficHref(tenant.slug, { since: "30d" })}>Look for earlier records</SectionLink>
    </Empty>
  );
}
