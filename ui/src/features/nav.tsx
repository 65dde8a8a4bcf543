/** The sidebar, and the tab bar on phones. A mark indicates that a page needs attention. */
import type { ReactNode } from "react";
import type { Tenant, User } from "../api/types";
import { Icon, type IconName } from "../kit/icon";
import { StateMark, type Tone, toneNeedsAttention } from "../kit/state";
import { count } from "../lib/format";
import { useNow } from "../lib/hooks";
import {
  ROUTE_ACCESS,
  ROUTE_API_KEYS,
  ROUTE_CLUSTER,
  ROUTE_DNS,
  ROUTE_EVENTS,
  ROUTE_NETWORKS,
  ROUTE_ROLLOUTS,
  ROUTE_USERS,
  ROUTE_VROUTERS,
  ROUTE_WEBHOOKS,
  type Route,
  routeHref,
} from "../lib/route";
import { usePolicy } from "./access/api";
import { failingText } from "./access/words";
import { useMachines } from "./machines/api";
import { alertsCount, alertsOf, worstOf } from "./member/alerts";
import { usePaths } from "./network/api";
import { worstPath } from "./network/paths";
import { useRollouts } from "./rollout/api";
import { useCluster } from "./system/api";
import { mayManageNetworks, mayReadCluster, mayReadLog, mayReadUsers } from "./user/model";
import { useVrouters } from "./vrouter/api";

export type PageName =
  | "machines"
  | "networks"
  | "dns"
  | "webhooks"
  | "access"
  | "rollouts"
  | "users"
  | "api-keys"
  | "events"
  | "controllers"
  | "vrouters";

/** The menu entry that a route belongs to. */
export function pageOf({ tenant, cvlan, node }: Route): PageName {
  const named: Readonly<Record<string, PageName>> = {
    ...{ [ROUTE_CLUSTER]: "controllers", [ROUTE_VROUTERS]: "vrouters", [ROUTE_USERS]: "users" },
    ...{ [ROUTE_EVENTS]: "events", [ROUTE_NETWORKS]: "networks", [ROUTE_ACCESS]: "access" },
    [ROUTE_DNS]: "dns",
    [ROUTE_WEBHOOKS]: "webhooks",
    [ROUTE_API_KEYS]: "api-keys",
    [ROUTE_ROLLOUTS]: "rollouts",
  };
  return named[cvlan] ?? named[tenant] ?? (cvlan && !node ? "networks" : "machines");
}

interface Mark {
  tone: Tone;
  /** The tooltip and the accessible name. */
  label: string;
  /** The number of things that need attention. */
  total?: number;
}

interface Item {
  name: PageName;
  title: string;
  /** For the tab bar of a phone. */
  shortTitle?: string;
  icon: IconName;
  href: string;
  /** The number of things on the page. A mark hides it, because it would read as the number of faults. */
  figure?: string;
  mark?: Mark | undefined;
}

const attentionMark = (tone: Tone | undefined, label: string): Mark | undefined =>
  tone && toneNeedsAttention(tone) ? { tone, label } : undefined;

function usePages(user: User, tenant: Tenant | undefined): Item[] {
  const { machines = [] } = useMachines(tenant);
  const { confirmBy, failingTests } = usePolicy(tenant?.id ?? "").data?.items[0] ?? {};
  const unconfirmed =
    confirmBy && mayManageNetworks(user) ? attentionMark("warn", "a change is awaiting confirmation") : undefined;
  const worst = worstPath(usePaths(tenant?.id ?? ""));
  const rollout = useRollouts(tenant?.id ?? "").data?.items[0];
  const needs = machines.filter(({ facts }) => facts.trouble);
  const isBad = needs.some(({ condition }) => condition.tone === "bad");
  const slug = tenant?.slug ?? "";
  const figure = (value: number) => (value > 0 ? { figure: count(value) } : {});
  const ofTenant: Item[] = [
    {
      ...{ name: "machines", title: "Machines", icon: "machines", href: routeHref(slug) },
      ...figure(tenant?.nodeCount ?? 0),
      mark:
        needs.length > 0
          ? {
              tone: isBad ? "bad" : needs.every(({ condition }) => condition.tone === "wait") ? "wait" : "warn",
              label: `${count(needs.length)} ${needs.length === 1 ? "needs" : "need"} attention`,
              total: needs.length,
            }
          : undefined,
    },
    {
      ...{ name: "networks", title: "Networks", icon: "networks", href: routeHref(slug, ROUTE_NETWORKS) },
      ...figure(tenant?.cvlanCount ?? 0),
      mark: worst && attentionMark(worst.tone, `${worst.name || worst.target}: ${worst.text}`),
    },
    { name: "dns", title: "DNS", icon: "signpost", href: routeHref(slug, ROUTE_DNS) },
    {
      ...{
        name: "access",
        title: "Access rules",
        shortTitle: "Access",
        icon: "shield",
        href: routeHref(slug, ROUTE_ACCESS),
      },
      mark: failingTests ? { tone: "bad", label: failingText(failingTests), total: failingTests } : unconfirmed,
    },
    {
      ...{ name: "rollouts", title: "Rollouts", icon: "up", href: routeHref(slug, ROUTE_ROLLOUTS) },
      mark: rollout?.state === "running" ? { tone: "wait", label: "a rollout is running" } : undefined,
    },
  ];
  const pageHref = (page: string) => (slug ? routeHref(slug, page) : routeHref(page));
  const users: Item = { name: "users", title: "Users", icon: "users", href: pageHref(ROUTE_USERS) };
  const apiKeys: Item = {
    name: "api-keys",
    title: "API keys",
    shortTitle: "Keys",
    icon: "key",
    href: pageHref(ROUTE_API_KEYS),
  };
  const webhooks: Item = {
    name: "webhooks",
    title: "Webhooks",
    shortTitle: "Hooks",
    icon: "bell",
    href: pageHref(ROUTE_WEBHOOKS),
  };
  const events: Item = { name: "events", title: "Events", icon: "changes", href: pageHref(ROUTE_EVENTS) };
  return [
    ...(tenant ? ofTenant : []),
    ...(mayReadUsers(user, tenant?.id ?? "") ? [users, apiKeys] : []),
    ...(mayReadLog(user) ? [events] : []),
    ...(tenant && mayReadLog(user) ? [webhooks] : []),
  ];
}

function useClusterPages(user: User): Item[] {
  const now = useNow();
  const mayRead = mayReadCluster(user);
  const { data: cluster } = useCluster(mayRead);
  const vrouters = useVrouters(mayRead).data?.items ?? [];
  if (!mayRead) return [];
  const alerts = cluster ? alertsOf(cluster, now) : [];
  const tone = worstOf(alerts);
  const silent = vrouters.filter(({ online }) => online === false).map(({ name }) => name);
  return [
    {
      ...{ name: "controllers", title: "Controllers", icon: "controllers", href: routeHref(ROUTE_CLUSTER) },
      ...(cluster && { figure: count(cluster.members.length) }),
      mark: tone && tone !== "note" ? { tone, label: alertsCount(alerts) } : undefined,
    },
    {
      ...{ name: "vrouters", title: "Vrouters", icon: "vrouters", href: routeHref(ROUTE_VROUTERS) },
      ...(vrouters.length > 0 && { figure: count(vrouters.length) }),
      mark:
        silent.length > 0 ? { tone: "bad", label: `${silent.join(", ")} offline`, total: silent.length } : undefined,
    },
  ];
}

interface NavProps {
  user: User;
  tenant: Tenant | undefined;
  route: Route;
  onHelp: () => void;
}

export function Navigation({ user, tenant, route, onHelp }: NavProps) {
  const [pages, cluster] = [usePages(user, tenant), useClusterPages(user)];
  const here = pageOf(route);
  const line = (item: Item) => <Line key={item.name} item={item} current={item.name === here} />;
  return (
    <>
      <nav aria-label="Pages" className="flex w-50 shrink-0 flex-col gap-0.5 overflow-auto border-r p-2 phone:hidden">
        {pages.map(line)}
        {cluster.length > 0 && <h2 className="label mt-4 mb-1 px-2.5">Cluster</h2>}
        {cluster.map(line)}
        <button
          type="button"
          className="mt-auto rounded-md px-2.5 py-1.5 text-left text-xs text-muted hover:bg-raised touch:hidden"
          onClick={onHelp}
        >
          <kbd className="rounded border bg-panel px-1 text-2xs">?</kbd> Shortcuts{" "}
        </button>
      </nav>
      <nav
        aria-label="Pages"
        className="order-last grid h-13 shrink-0 auto-cols-auto grid-flow-col border-t bg-panel not-phone:hidden"
      >
        {pages.map((item) => (
          <Tab key={item.name} item={item} current={item.name === here} />
        ))}
      </nav>
    </>
  );
}

const Marked = ({ mark, className }: { mark: Mark | undefined; className?: string }): ReactNode =>
  mark && <StateMark tone={mark.tone} label={mark.label} className={`size-3 ${className ?? ""}`} />;

function Line({ item: { title, icon, href, figure, mark }, current }: { item: Item; current: boolean }) {
  return (
    <a
      href={href}
      aria-current={current ? "page" : undefined}
      className={`flex h-8.5 shrink-0 items-center gap-2.5 rounded-md px-2.5 font-medium touch:h-10 ${current ? "bg-wash text-accent" : "hover:bg-raised"}`}
    >
      <Icon name={icon} className={current ? "" : "text-muted"} />
      {title}
      <span className="ml-auto flex items-center gap-1.5 text-xs font-normal text-muted">
        <Marked mark={mark} />
        {!mark && <span className="num">{figure}</span>}
        {mark?.total && (
          <span aria-hidden="true" className="num font-semibold text-text">
            {count(mark.total)}
          </span>
        )}
      </span>
    </a>
  );
}

function Tab({ item: { title, shortTitle = title, icon, href, mark }, current }: { item: Item; current: boolean }) {
  return (
    <a
      href={href}
      aria-current={current ? "page" : undefined}
      className={`relative grid content-center justify-items-center gap-0.5 text-2xs ${current ? "font-semibold text-accent" : "text-muted"}`}
    >
      <span className="relative">
        <Icon name={icon} className="size-5" />
        <Marked mark={mark} className="absolute -top-1 -right-2.5" />
      </span>
      {shortTitle}
    </a>
  );
}
