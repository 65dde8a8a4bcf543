import { useMemo, useState } from "react";
import type { Tenant, User } from "../../api/types";
import { Button } from "../../kit/button";
import { PageBody, PageHead, Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { Rows } from "../../kit/section";
import { useShortcut } from "../../lib/hooks";
import { ROUTE_ACCESS, type Route, routeGo, routeHref, routeParse } from "../../lib/route";
import { ChangeList } from "../change/list";
import { GroupSection, groupAdd } from "../group";
import { useRoutes } from "../route";
import { useShowsFlows } from "../traffic/api";
import { mayGrantSsh, mayManageNetworks, mayReadUsers } from "../user/model";
import { useCheck, usePolicy, useUsage } from "./api";
import { AutoApproverList } from "./auto-approvers";
import { draftParse } from "./draft";
import { externalSelectors, routedPrefixes, subnetsOf } from "./external";
import { importOpen } from "./import";
import { selectorsKnown, useMachinesNamed } from "./known";
import { AccessMap } from "./map/view";
import { RoutersMode } from "./routers";
import { portsKnown } from "./rule-form";
import { type Open, RuleList } from "./rules";
import { ServiceList } from "./services";
import { SshRuleList } from "./ssh-rules";
import { SubnetList } from "./subnets";
import { SuggestButton } from "./suggest";
import { AccessTabs, type Tab, tabsOf } from "./tabs";
import { TagOwnerList } from "./tag-owners";
import { TestList } from "./tests";
import { isAboutRow } from "./warning-text";
import { Warnings } from "./warnings";
import { WhoReaches } from "./who";

const NEW: Readonly<Partial<Record<Tab, string>>> = {
  rules: "New rule",
  ssh: "New SSH rule",
  groups: "New group",
  services: "New service",
  subnets: "New subnet",
  tags: "New tag owners",
  tests: "New test",
};

/** The page needs only the prefixes of routes, and events update those. */
const ROUTES_POLL_MS = 60_000;

const HISTORY_STEP = 25;

interface ViewProps {
  user: User;
  tenant: Tenant;
  route: Route;
}

/** The open form of a tab. A draft in the URL counts as one, until it is closed or another opens. */
function useOpenForm(route: Route, tab: Tab, mayWrite: boolean): [Open, (open: Open) => void] {
  const [opened, setOpened] = useState<{ tab: Tab; open: Open }>();
  const draft = mayWrite && tab === "rules" ? draftParse(route.query) : undefined;
  const onOpen = (open: Open) => {
    setOpened({ tab, open });
    // A save can finish after the user has left the page.
    if (draft && routeParse(location.hash).query === route.query) routeGo(routeHref(route.tenant, ROUTE_ACCESS), true);
  };
  if (draft) return [{ what: "new", draft }, onOpen];
  return [opened?.tab === tab ? opened.open : undefined, onOpen];
}

export function AccessView({ user, tenant, route }: ViewProps) {
  const shown = new URLSearchParams(route.query).get("show");
  const tab = tabsOf(user, tenant).find(({ name }) => name === shown)?.name ?? "rules";
  const policy = usePolicy(tenant.id);
  const check = useCheck(tenant.id).data?.items[0];
  const machines = useMachinesNamed(tenant);
  const mayWrite = tab === "ssh" ? mayGrantSsh(user) : mayManageNetworks(user);
  const showsUsers = mayReadUsers(user, tenant.id);
  const [open, onOpen] = useOpenForm(route, tab, mayWrite);
  const rules = policy.data?.items[0];
  const showsFlows = useShowsFlows(user, tenant.id) && tab === "rules";
  const usage = useUsage(tenant.id, rules?.revision, showsFlows);
  const routes = useRoutes(tenant.id, ROUTES_POLL_MS).data?.items;
  const external = useMemo(() => externalSelectors(rules, routes ?? []), [rules, routes]);
  const prefixes = useMemo(() => routedPrefixes(routes ?? []), [routes]);
  const selectors = useMemo(() => selectorsKnown(machines, external), [machines, external]);
  // Without routes the mode has no effect.
  const showsMode = tab === "subnets" || (tab === "rules" && Boolean(routes?.length || rules?.routersNamed?.length));
  const isPolicyTab = tab !== "groups" && tab !== "history";
  const added = mayWrite && rules ? NEW[tab] : undefined;
  const add = () => (tab === "groups" ? groupAdd({ user, tenant }) : onOpen({ what: "new" }));
  useShortcut("n", () => added && add());
  const tests = check?.tests ?? [];
  // Without machines, no rule has an effect.
  const warnings = tenant.nodeCount > 0 ? (check?.findings ?? []) : [];
  const general = warnings.filter((warning) => !isAboutRow(warning)).map(({ detail }) => detail);
  const lists = rules && {
    ...{ warnings, tenant, machines, mayWrite, open, onOpen, policy: rules },
    known: { selectors, prefixes, ports: portsKnown(rules) },
    usage: usage.data,
    marked: new URLSearchParams(route.query).get("rule") ?? "",
  };
  const totals: Partial<Record<Tab, number | undefined>> = {
    ...{ rules: rules?.rules.length, services: rules?.services.length, tests: rules?.tests.length },
    ssh: rules && (rules.ssh?.items.length ?? 0),
    subnets: rules && subnetsOf(rules).length,
    tags: rules && (rules.tagOwners?.items.length ?? 0),
    groups: rules && machines.groups.length,
  };
  return (
    <>
      <PageHead
        title="Access rules"
        more="Who may connect to what. Traffic that no rule allows is denied."
        actions={
          added && (
            <>
              {showsFlows && <SuggestButton tenantId={tenant.id} className="phone:hidden" />}
              {tab === "rules" && (
                <Button onClick={() => importOpen({ tenantId: tenant.id, showsUsers })}>Import…</Button>
              )}
              <Button variant="solid" icon="plus" aria-keyshortcuts="n" onClick={add}>
                <span className="phone:sr-only">{added}</span>{" "}
              </Button>
            </>
          )
        }
      />
      <AccessTabs {...{ user, tenant, totals, tests }} current={tab} findings={warnings} />
      <PageBody>
        {isPolicyTab && <Warnings folds all={general} className="card" />}
        {showsMode && rules && <RoutersMode {...{ tenant, mayWrite }} policy={rules} />}
        {tab === "groups" && (
          <Rows>
            <GroupSection {...{ user, tenant }} />
          </Rows>
        )}
        {isPolicyTab && !lists && (policy.error ? <Failed {...policy} /> : <Skeleton rows={6} />)}
        {tab === "rules" && lists && <RuleList {...lists} />}
        {showsFlows && usage.error && <Failed {...usage} />}
        {tab === "map" && rules && <AccessMap {...{ tenant, route, selectors, showsUsers }} policy={rules} />}
        {tab === "ssh" && lists && (
          <Rows>
            <SshRuleList {...lists} />
          </Rows>
        )}
        {tab === "tags" && lists && (
          <Rows>
            <TagOwnerList {...lists} showsUsers={showsUsers} />
          </Rows>
        )}
        {tab === "services" && lists && (
          <Rows>
            <ServiceList {...lists} />
          </Rows>
        )}
        {tab === "subnets" && lists && <WhoReaches {...{ tenant, route }} known={external} />}
        {tab === "subnets" && lists && (
          <Rows>
            <SubnetList {...lists} />
          </Rows>
        )}
        {tab === "subnets" && lists && <AutoApproverList {...lists} />}
        {tab === "tests" && lists && (
          <Rows>
            <TestList {...lists} results={tests} />
          </Rows>
        )}
        {tab === "history" && (
          <Rows>
            <ChangeList user={user} tenantId={tenant.id} kind="policy" step={HISTORY_STEP} />
          </Rows>
        )}
      </PageBody>
    </>
  );
}

function Failed({ error, refetch }: { error: unknown; refetch: () => unknown }) {
  return <ProblemBox error={error} onRetry={() => void refetch()} />;
}
