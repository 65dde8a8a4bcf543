import { type QueryClient, useQueryClient } from "@tanstack/react-query";
import { type KeyboardEvent, useEffect, useEffectEvent, useRef, useState } from "react";
import type { Tenant, User } from "../api/types";
import * as api from "../gen/api";
import { Dialog } from "../kit/dialog";
import { count } from "../lib/format";
import { routeGo } from "../lib/route";
import { listQuery } from "../live/queries";
import { useQuestionResult } from "./access/question-result";
import { tabsOf } from "./access/tabs";
import { CVLANS_MAX } from "./cvlan/model";
import { useDnsTargets } from "./dns/links";
import {
  findEverywhere,
  type Progress,
  partsOf,
  type Sources,
  TARGETS_MAX,
  type Target,
  targetMatches,
  tenantTarget,
} from "./find";
import { nodesFind } from "./node/api";
import { pagesListed } from "./registry";
import { useTenants } from "./tenant/model";
import { mayReadUsers } from "./user/model";
import { useUserTargets } from "./user/targets";
import { userTabsOf } from "./user/view";

/** Debounce interval. */
const DEBOUNCE_MS = 150;

/** Every page and tab that the user may open, including those behind "More". */
function pageTargets(user: User, tenant: Tenant | undefined): Target[] {
  const accessTabs = tenant ? tabsOf(user, tenant).filter(({ name }) => name !== "rules") : [];
  const userTabs = tenant && mayReadUsers(user, tenant.id) ? userTabsOf(user, tenant).slice(1) : [];
  // Groups are a tab of two pages.
  const byTitle = new Map([...pagesListed(user, tenant), ...accessTabs, ...userTabs].map((page) => [page.title, page]));
  return [...byTitle.values()].map(({ title, about, href }) => ({ kind: "page", name: title, more: about, href }));
}

const sourcesOf = (client: QueryClient, signal: AbortSignal): Sources => ({
  cvlans: async ({ id }) =>
    (await client.fetchQuery(listQuery(["cvlans", id], api.cvlanList, { tenant: id }, CVLANS_MAX))).items,
  nodes: ({ id }, part, most) => nodesFind(id, part, most, signal),
});

/** Returns undefined until the first response. */
function useFound(text: string, tenants: readonly Tenant[] | undefined): Progress | undefined {
  const client = useQueryClient();
  const [found, setFound] = useState<{ text: string; progress: Progress }>();
  // The tenant list changes with every machine count, which must not restart the search.
  const search = useEffectEvent((signal: AbortSignal) => {
    const report = (progress: Progress) => setFound({ text, progress });
    void findEverywhere(tenants ?? [], partsOf(text), sourcesOf(client, signal), signal, report);
  });
  const ready = tenants !== undefined && partsOf(text).length > 0;
  // biome-ignore lint/correctness/useExhaustiveDependencies: a new text restarts the search
  useEffect(() => {
    if (!ready) return;
    const stop = new AbortController();
    const timer = setTimeout(() => search(stop.signal), DEBOUNCE_MS);
    return () => {
      clearTimeout(timer);
      stop.abort();
    };
  }, [ready, text]);
  return found?.text === text ? found.progress : undefined;
}

interface GoToProps {
  user: User;
  /** Connectivity questions refer to this tenant. */
  tenant: Tenant | undefined;
  onClose: () => void;
}

/** The Ctrl+K dialog. It searches pages, tenants, networks, machines and the open tenant's users and DNS names, and checks connectivity. */
export function GoTo({ user, tenant, onClose }: GoToProps) {
  const tenants = useTenants().data?.items;
  const [text, setText] = useState("");
  const [at, setAt] = useState(0);
  const list = useRef<HTMLDivElement>(null);
  const answer = useQuestionResult(tenant, text);
  const progress = useFound(answer ? "" : text, tenants);
  const parts = partsOf(text);
  const matching = (all: readonly Target[]) => all.filter((target) => targetMatches(target, parts));
  const dns = useDnsTargets(tenant);
  const users = useUserTargets(user, tenant);
  const pages = pageTargets(user, tenant);
  // "web" must lead to the machine web, not to Webhooks. So only a page's whole name comes first.
  const isNamed = ({ name }: Target) => name.toLowerCase() === parts.join(" ");
  const others = pages.filter((page) => !isNamed(page));
  const found = [
    ...pages.filter(isNamed),
    ...matching((tenants ?? []).map(tenantTarget)),
    ...(progress ? [...progress.targets, ...matching([...users, ...dns])] : []),
    ...(progress || parts.length === 0 || tenants?.length === 0 ? matching(others) : []),
  ];
  const targets = answer?.targets ?? found;
  const shown = targets.slice(0, TARGETS_MAX);

  const go = (target: Target | undefined) => {
    if (!target) return;
    onClose();
    routeGo(target.href);
  };
  const press = (event: KeyboardEvent) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step) {
      const next = Math.min(shown.length - 1, Math.max(0, at + step));
      setAt(next);
      list.current?.children[next]?.scrollIntoView({ block: "nearest" });
    } else if (event.key === "Enter") go(shown[at]);
    else return;
    event.preventDefault();
  };
  return (
    <Dialog title="Go to" onClose={onClose}>
      <div className="p-3">
        <input
          role="combobox"
          aria-label="Tenant, network or machine"
          aria-expanded="true"
          aria-controls="goto-list"
          aria-activedescendant={shown[at] ? `goto-${at}` : undefined}
          placeholder="Name, address, or: can web reach db on tcp/5432?"
          className="input"
          value={text}
          autoComplete="off"
          onChange={(event) => {
            setText(event.target.value);
            setAt(0);
          }}
          onKeyDown={press}
        />
      </div>
      <div
        ref={list}
        id="goto-list"
        role="listbox"
        aria-label="Search results"
        className="h-72 overflow-auto border-t p-1.5"
      >
        {shown.map((target, index) => (
          <Line
            key={`${target.href} ${target.name} ${target.more}`}
            target={target}
            id={`goto-${index}`}
            current={index === at}
            onGo={go}
          />
        ))}
      </div>
      {answer ? (
        <StatusLine>{answer.status}</StatusLine>
      ) : (
        <Status {...{ progress, tenants }} asked={parts.length > 0} found={targets.length} />
      )}
    </Dialog>
  );
}

interface LineProps {
  target: Target;
  id: string;
  current: boolean;
  onGo: (target: Target) => void;
}

function Line({ target, id, current, onGo }: LineProps) {
  const { kind, name, more } = target;
  return (
    // biome-ignore lint/a11y/useKeyWithClickEvents: the combobox's input handles the keyboard
    <div
      id={id}
      role="option"
      aria-selected={current}
      tabIndex={-1}
      onClick={() => onGo(target)}
      className={`grid cursor-pointer grid-cols-[minmax(0,1fr)_auto] items-baseline gap-x-2.5 rounded-md px-2.5 py-1 touch:py-2.5 ${current ? "bg-wash" : "hover:bg-raised"}`}
    >
      <bdi className="min-w-0 text-left font-medium wrap-anywhere">{name}</bdi>
      <span className="text-2xs text-muted">{kind}</span>
      {more && <bdi className="col-span-2 line-clamp-2 text-left wrap-anywhere text-xs text-muted">{more}</bdi>}
    </div>
  );
}

interface StatusProps {
  progress: Progress | undefined;
  tenants: readonly Tenant[] | undefined;
  asked: boolean;
  found: number;
}

function Status({ progress, tenants = [], asked, found }: StatusProps) {
  const { responded = 0, failed = 0 } = progress ?? {};
  const done = responded + failed === tenants.length;
  const statusText = () => {
    if (!asked) return "Search machines, users, DNS names and pages, or ask: who can reach db?";
    if (found >= TARGETS_MAX) return `Showing the first ${TARGETS_MAX} results. Type more to narrow the search.`;
    if (!done) return `Searching… ${count(responded + failed)} of ${count(tenants.length)} tenants.`;
    if (failed > 0) return `${count(failed)} of ${count(tenants.length)} tenants could not be searched.`;
    return found === 0 ? "No name, address or description matches." : "";
  };
  return <StatusLine>{statusText()}</StatusLine>;
}

const StatusLine = ({ children }: { children: string }) => (
  <p role="status" className="min-h-8 border-t px-4 py-1.5 text-xs text-muted">
    {children}
  </p>
);
