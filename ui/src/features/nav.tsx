/** The sidebar, and the tab bar on phones. A mark indicates that a page needs attention. */
import type { ReactNode } from "react";
import type { Tenant, User } from "../api/types";
import { Dialog } from "../kit/dialog";
import { Icon } from "../kit/icon";
import { dialogOpen } from "../kit/open";
import { StateMark, type Tone, toneCompare, toneNeedsAttention } from "../kit/state";
import { count } from "../lib/format";
import { useNow } from "../lib/hooks";
import { type Route, routeHref } from "../lib/route";
import { usePolicy } from "./access/api";
import { failingText } from "./access/words";
import { rangeAlert, useCvlans } from "./cvlan/model";
import { useMachines } from "./machines/api";
import { alertsCount, alertsOf, worstOf } from "./member/alerts";
import { usePaths } from "./network/api";
import { worstPath } from "./network/paths";
import type { Page } from "./noun";
import { PAGE_NAMES, PAGES, type PageName, pageNamed } from "./registry";
import { useRollouts } from "./rollout/model";
import { useCluster } from "./system/api";
import { mayManageNetworks, mayReadCluster } from "./user/model";
import { useVrouters } from "./vrouter/model";

/** The menu entry that a route belongs to. */
export function pageOf({ tenant, cvlan, node }: Route): PageName {
  return pageNamed(cvlan) ?? pageNamed(tenant) ?? (cvlan && !node ? "networks" : "machines");
}

interface Mark {
  tone: Tone;
  /** The tooltip and the accessible name. */
  label: string;
  /** The number of things that need attention. */
  total?: number;
}

interface Status {
  /** The number of things on the page. A mark hides it, because it would read as the number of faults. */
  figure?: string;
  mark?: Mark | undefined;
}

type Statuses = Partial<Record<PageName, Status>>;

interface Item extends Status, Pick<Page, "title" | "shortTitle" | "icon" | "scope"> {
  name: PageName;
  href: string;
}

const figureOf = (value: number) => (value > 0 ? count(value) : undefined);

const attentionMark = (tone: Tone | undefined, label: string): Mark | undefined =>
  tone && toneNeedsAttention(tone) ? { tone, label } : undefined;

const worstMark = (marks: readonly (Mark | undefined)[]) =>
  marks.filter((mark) => mark !== undefined).sort((a, b) => toneCompare(a.tone, b.tone))[0];

function useTenantStatuses(user: User, tenant: Tenant | undefined): Statuses {
  const { machines = [] } = useMachines(tenant);
  const { confirmBy, failingTests } = usePolicy(tenant?.id ?? "").data?.items[0] ?? {};
  const unconfirmed =
    confirmBy && mayManageNetworks(user) ? attentionMark("warn", "a change is awaiting confirmation") : undefined;
  const worst = worstPath(usePaths(tenant?.id ?? ""));
  const networkMarks = [
    worst && attentionMark(worst.tone, `${worst.name || worst.target}: ${worst.text}`),
    ...(useCvlans(tenant?.id ?? "").data?.items ?? []).map((cvlan) => {
      const alert = rangeAlert(cvlan);
      return alert && attentionMark(alert.tone, `${cvlan.name}: ${alert.text}`);
    }),
  ];
  const rollout = useRollouts(tenant?.id ?? "").data?.items[0];
  const needs = machines.filter(({ needsAttention }) => needsAttention);
  const isBad = needs.some(({ condition }) => condition.tone === "bad");
  return {
    machines: {
      figure: figureOf(tenant?.nodeCount ?? 0),
      mark:
        needs.length > 0
          ? {
              tone: isBad ? "bad" : needs.every(({ condition }) => condition.tone === "wait") ? "wait" : "warn",
              label: `${count(needs.length)} ${needs.length === 1 ? "needs" : "need"} attention`,
              total: needs.length,
            }
          : undefined,
    },
    networks: {
      figure: figureOf(tenant?.cvlanCount ?? 0),
      mark: worstMark(networkMarks),
    },
    access: {
      mark: failingTests ? { tone: "bad", label: failingText(failingTests), total: failingTests } : unconfirmed,
    },
    rollouts: { mark: rollout?.state === "running" ? { tone: "wait", label: "a rollout is running" } : undefined },
  };
}

function useClusterStatuses(user: User): Statuses {
  const now = useNow();
  const mayRead = mayReadCluster(user);
  const { data: cluster } = useCluster(mayRead);
  const vrouters = useVrouters(mayRead).data?.items ?? [];
  const alerts = cluster ? alertsOf(cluster, now) : [];
  const tone = worstOf(alerts);
  const silent = vrouters.filter(({ online }) => online === false).map(({ name }) => name);
  return {
    controllers: {
      figure: cluster && count(cluster.members.length),
      mark: tone && tone !== "note" ? { tone, label: alertsCount(alerts) } : undefined,
    },
    vrouters: {
      figure: figureOf(vrouters.length),
      mark:
        silent.length > 0 ? { tone: "bad", label: `${silent.join(", ")} offline`, total: silent.length } : undefined,
    },
  };
}

function useItems(user: User, tenant: Tenant | undefined): Item[] {
  const statuses = { ...useTenantStatuses(user, tenant), ...useClusterStatuses(user) };
  return PAGE_NAMES.flatMap((name) => {
    const page = PAGES[name];
    const isListed = page.isListed?.(user, tenant?.id ?? "") ?? true;
    if (!isListed || (page.scope === "tenant" && !tenant)) return [];

    const href = tenant && page.scope !== "cluster" ? routeHref(tenant.slug, page.route) : routeHref(page.route);
    return [{ ...page, ...statuses[name], name, href }];
  });
}

/** Maximum number of tabs on a phone. */
const TABS_MAX = 5;

interface NavProps {
  user: User;
  tenant: Tenant | undefined;
  route: Route;
  onHelp: () => void;
}

export function Navigation({ user, tenant, route, onHelp }: NavProps) {
  const items = useItems(user, tenant);
  const pages = items.filter(({ scope }) => scope !== "cluster");
  const cluster = items.filter(({ scope }) => scope === "cluster");
  const tabCount = items.length > TABS_MAX ? TABS_MAX - 1 : TABS_MAX;
  const here = pageOf(route);
  const line = (item: Item) => <Line key={item.name} item={item} current={item.name === here} />;
  return (
    <>
      <nav aria-label="Pages" className="flex w-52 shrink-0 flex-col gap-0.5 overflow-auto border-r p-2.5 phone:hidden">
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
        className="order-last grid h-13 shrink-0 auto-cols-fr grid-flow-col border-t bg-panel not-phone:hidden"
      >
        {items.slice(0, tabCount).map((item) => (
          <Tab key={item.name} item={item} current={item.name === here} />
        ))}
        {tabCount < items.length && <MoreTab items={items.slice(tabCount)} here={here} />}
      </nav>
    </>
  );
}

const Marked = ({ mark, className }: { mark: Mark | undefined; className?: string }): ReactNode =>
  mark && <StateMark tone={mark.tone} label={mark.label} className={`size-3 ${className ?? ""}`} />;

function Line({
  item: { title, icon, href, figure, mark },
  current,
  onClick,
}: {
  item: Item;
  current: boolean;
  onClick?: () => void;
}) {
  return (
    <a
      onClick={onClick}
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

const tabClasses = (current: boolean) =>
  `relative grid content-center justify-items-center gap-0.5 text-2xs ${current ? "font-semibold text-accent" : "text-muted"}`;

const TabIcon = ({ icon, mark }: Pick<Item, "icon" | "mark">) => (
  <span className="relative">
    <Icon name={icon} className="size-5" />
    <Marked mark={mark} className="absolute -top-1 -right-2.5" />
  </span>
);

function Tab({ item: { title, shortTitle = title, icon, href, mark }, current }: { item: Item; current: boolean }) {
  return (
    <a href={href} aria-current={current ? "page" : undefined} className={tabClasses(current)}>
      <TabIcon {...{ icon, mark }} />
      {shortTitle}
    </a>
  );
}

/** Opens a list of the pages that have no tab. */
function MoreTab({ items, here }: { items: readonly Item[]; here: PageName }) {
  const open = () =>
    dialogOpen((close) => (
      <Dialog title="More pages" onClose={close}>
        <div className="grid gap-0.5 p-2">
          {items.map((item) => (
            <Line key={item.name} item={item} current={item.name === here} onClick={close} />
          ))}
        </div>
      </Dialog>
    ));
  return (
    <button
      type="button"
      aria-haspopup="dialog"
      className={tabClasses(items.some(({ name }) => name === here))}
      onClick={open}
    >
      <TabIcon icon="menu" mark={worstMark(items.map(({ mark }) => mark))} />
      More
    </button>
  );
}
