/** The tabs of the Access rules page. Only those that the policy uses are visible; "More" lists the others. */
import type { Tenant, User } from "../../api/types";
import type { PolicyCheck } from "../../gen/cvlan/v1/policy";
import { Icon } from "../../kit/icon";
import { moreOpen } from "../../kit/more";
import { MoreTab, SectionTab, SectionTabs } from "../../kit/section";
import { StateMark } from "../../kit/state";
import { count } from "../../lib/format";
import { ROUTE_ACCESS, routeHref } from "../../lib/route";
import { shortlist } from "../../lib/shortlist";
import { mayReadLog } from "../user/model";

const TABS = {
  rules: { title: "Rules", about: "Who may connect to what" },
  map: { title: "Map", about: "A diagram of who may reach what" },
  ssh: { title: "SSH", about: "Who may log in to a server, and as which account" },
  groups: { title: "Groups", about: "Named sets of users and machines" },
  services: { title: "Services", about: "Named sets of ports" },
  subnets: { title: "Subnets", about: "Addresses behind routers, and who may reach them" },
  tags: { title: "Tags", about: "Who may give a machine a tag" },
  tests: { title: "Tests", about: "Access that no change may break" },
  history: { title: "History", about: "Earlier changes of the rules, and their undo" },
} as const;
export type Tab = keyof typeof TABS;

/** Maximum number of tabs beside "More". */
const SHOWN_MAX = 4;

export const tabsOf = (user: User, tenant: Tenant) =>
  (Object.keys(TABS) as Tab[])
    .filter((name) => name !== "history" || mayReadLog(user))
    .map((name) => ({
      name,
      ...TABS[name],
      href: routeHref(tenant.slug, ROUTE_ACCESS, "", { show: name === "rules" ? "" : name }),
    }));

interface TabsProps extends Pick<PolicyCheck, "tests" | "findings"> {
  user: User;
  tenant: Tenant;
  current: Tab;
  /** The number of items in each list. */
  totals: Partial<Record<Tab, number | undefined>>;
}

export function AccessTabs({ user, tenant, current, totals, tests, findings }: TabsProps) {
  const failing = tests.filter(({ holds }) => !holds).length;
  const hasWarnings = (name: Tab) =>
    findings.some((it) => (name === "rules" && it.rule) || (name === "ssh" && it.sshRule));
  const tabs = tabsOf(user, tenant).map((tab) => ({
    ...tab,
    status: (
      <>
        <span className="num text-xs text-muted phone:sr-only">
          {totals[tab.name] ? count(totals[tab.name] ?? 0) : ""}
        </span>
        {tab.name !== current && hasWarnings(tab.name) && (
          <StateMark tone="warn" label="has warnings" className="size-3" />
        )}
        {tab.name === "tests" && tests.length > 0 && <Verdict failing={failing} />}
      </>
    ),
  }));
  const reasonOf = ({ name }: { name: Tab }) => {
    if (name === "rules" || name === "map") return "essential";
    if (name === current) return "current";
    if (hasWarnings(name) || (name === "tests" && failing > 0)) return "attention";
    return (name === "history" || Boolean(totals[name])) && "used";
  };
  const { shown, rest } = shortlist(tabs, reasonOf, SHOWN_MAX);
  return (
    <SectionTabs label="Policy sections">
      {shown.map(({ name, title, href, status }) => (
        <SectionTab key={name} href={href} current={name === current}>
          {title} {status}
        </SectionTab>
      ))}
      <MoreTab onClick={() => moreOpen("More sections", rest)} />
    </SectionTabs>
  );
}

function Verdict({ failing }: { failing: number }) {
  if (failing > 0) {
    return (
      <span className="flex items-center gap-1 text-xs text-bad">
        <StateMark tone="bad" className="size-3" />
        {count(failing)} fail
      </span>
    );
  }
  return (
    <span className="flex items-center gap-1 text-xs text-ok">
      <Icon name="check" className="size-3.5" />
      <span className="phone:sr-only">all pass</span>
    </span>
  );
}
