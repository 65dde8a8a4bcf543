import { memo, useDeferredValue, useMemo, useState } from "react";
import type { Tenant } from "../../api/types";
import { Button, IconButton } from "../../kit/button";
import { FormDialog } from "../../kit/dialog";
import { Field } from "../../kit/field";
import { dialogOpen } from "../../kit/open";
import { StateMark, type Tone } from "../../kit/state";
import { count } from "../../lib/format";
import { useVersionNewest } from "./api";
import { PENDING_FILTER } from "./approvals";
import { filterParse } from "./filter";
import { type Machine, machinesCount, machinesFilter } from "./model";
import { type Shown, shownHref, shownOf, useViews, VIEW_NAME_MAX, type View, viewDelete, viewSave } from "./views";

interface TabsProps {
  tenant: Tenant;
  /** Undefined while they load. */
  machines: readonly Machine[] | undefined;
  shown: Shown;
  nowMs: number;
}

interface Tab extends View {
  tone?: Tone;
  /** The user saved it. */
  isOwn: boolean;
}

/** The built-in views, then the saved ones. */
function useTabs(tenant: string, machines: readonly Machine[]): Tab[] {
  const newest = useVersionNewest(machines);
  const given = (name: string, filter: string, tone?: Tone): Tab => ({
    ...{ name, href: shownHref(tenant, { filter }), isOwn: false },
    ...(tone && { tone }),
  });
  const has = (state: string) => machines.some(({ facts }) => facts.state === state);
  return [
    given("All", ""),
    given("Needs attention", "trouble", machines.some(({ condition: { tone } }) => tone === "bad") ? "bad" : "warn"),
    ...(has("pending_approval") ? [given("Awaiting approval", PENDING_FILTER, "wait")] : []),
    ...(has("expired") ? [given("Key expired", "state expired", "warn")] : []),
    given("Offline", "off", "off"),
    ...(newest ? [given("Upgrade available", `version below ${newest}`)] : []),
    ...useViews(tenant).map((view) => ({ ...view, isOwn: true })),
  ];
}

const filterOf = ({ href }: View) => shownOf({ query: href.split("?").slice(1).join("?") }).filter;

const NONE: readonly Machine[] = [];

/** The counts are deferred, so that the rows render first. */
export const ViewTabs = memo(function ViewTabs({ tenant, shown, nowMs, ...props }: TabsProps) {
  const machines = useDeferredValue(props.machines ?? NONE, NONE);
  const tabs = useTabs(tenant.slug, machines);
  const filters = tabs.map(filterOf).join("\n");
  const counts = useMemo(
    () =>
      filters.split("\n").map((text) => {
        const found = machinesFilter(machines, filterParse(text), nowMs);
        return text === "" ? machinesCount(found) : found.length;
      }),
    [filters, machines, nowMs],
  );
  const here = shownHref(tenant.slug, shown);
  const isKnown = tabs.some(({ href }) => href === here);
  const save = () => dialogOpen((close) => <SaveDialog href={here} filter={shown.filter} onClose={close} />);
  return (
    <nav aria-label="Views" className="gutter flex shrink-0 items-center gap-1 overflow-x-auto">
      {tabs.map((tab, at) => (
        <TabLink
          key={`${tab.name} ${tab.href}`}
          tab={tab}
          total={machines === NONE ? undefined : counts[at]}
          current={tab.href === here}
        />
      ))}
      {!isKnown && (
        <Button variant="quiet" icon="bookmark" className="ml-auto phone:hidden" onClick={save}>
          Save view
        </Button>
      )}
    </nav>
  );
});

function TabLink({ tab, total = -1, current }: { tab: Tab; total: number | undefined; current: boolean }) {
  const { name, href, tone, isOwn } = tab;
  return (
    <span className={`flex h-7 shrink-0 items-center rounded-md touch:h-10 ${current ? "bg-wash" : "hover:bg-raised"}`}>
      <a
        href={href}
        aria-current={current || undefined}
        className={`flex h-full items-center gap-1.5 px-2 ${current ? "font-medium text-accent" : "text-muted hover:text-text"}`}
      >
        {tone && total > 0 && <StateMark tone={tone} className="size-3" />}
        {name} {total >= 0 && <span className="num text-xs">{count(total)}</span>}
      </a>
      {isOwn && current && (
        <IconButton icon="close" label={`Delete view ${name}`} className="size-5" onClick={() => viewDelete(tab)} />
      )}
    </span>
  );
}

function SaveDialog({ href, filter, onClose }: { href: string; filter: string; onClose: () => void }) {
  const [name, setName] = useState("");
  return (
    <FormDialog
      title="Save view"
      action="Save"
      ready={name.trim() !== ""}
      onClose={onClose}
      onSubmit={async () => {
        viewSave({ name: name.trim(), href });
        onClose();
      }}
    >
      <Field label="Name" dir="auto" value={name} onChange={setName} maxLength={VIEW_NAME_MAX} required />
      <p className="text-muted">
        The view{filter && ` “${filter}”`} is saved in this browser. To share it, copy the URL.
      </p>
    </FormDialog>
  );
}
