/** The layout of the web UI:
 *
 *   ┌──────────── header: the tenant, the search, the state of the connection, the user ────────────┐
 *   │ Machines │                                                                                   │
 *   │ Networks │  the page that the URL selects (lib/route)                                        │
 *   │ Access … │                                                                                   │
 *   └──────────┴───────────────────────────────────────────────────────────────────────────────────┘
 *
 * A phone has a tab bar at the bottom. React Query holds the lists, and live/live keeps them up to date.
 */
import { useQueryClient } from "@tanstack/react-query";
import { useEffect, useLayoutEffect, useState } from "react";
import { problemOf } from "./api/problem";
import { renew, type Session, useSession } from "./api/session";
import type { User } from "./api/types";
import { ConfirmationBanner } from "./features/access/confirmation";
import { FailingTests } from "./features/access/warnings";
import { GoTo } from "./features/goto";
import { Help } from "./features/help";
import { EventAnnouncer } from "./features/log/announcer";
import { ClusterAlertBanner } from "./features/member/alert-banner";
import { FailoverBanner } from "./features/member/failover";
import { Navigation, pageOf } from "./features/nav";
import { FOLDS } from "./features/registry";
import { Router } from "./features/router";
import { Header } from "./features/system/header";
import { useTenants } from "./features/tenant/api";
import { lastTenant, lastTenantSet } from "./features/tenant/landing";
import { Login } from "./features/user/login";
import { mayManageNetworks } from "./features/user/model";
import { useIsHeld } from "./kit/hold";
import { dialogClose, dialogOpen, OpenDialog } from "./kit/open";
import { ProblemBox } from "./kit/problem";
import { useShortcut } from "./lib/hooks";
import { useRoute } from "./lib/route";
import { liveStart } from "./live/live";

export function App() {
  const client = useQueryClient();
  const session = useSession();
  const isHeld = useIsHeld();
  // The session that the open dialog and the cached lists belong to.
  const [owner, setOwner] = useState(session);
  useLayoutEffect(() => {
    // A dialog with a secret still needs the cached lists. The next session is shown after it closes.
    if (owner === session || isHeld) return;
    dialogClose();
    // The next user may see less than this one.
    client.clear();
    setOwner(session);
  }, [client, owner, session, isHeld]);
  return (
    <>
      {owner === session && <Screen session={session} />}
      <OpenDialog />
    </>
  );
}

function Screen({ session }: { session: Session }) {
  if (session.state === "asking") return null;
  if (session.state === "restoring") return <Restoring />;
  if (session.state === "out") return <Login why={session.why} />;
  return <Page key={session.user.id} user={session.user} />;
}

/** After a reload the web UI tries the refresh token before it asks for a password. */
function Restoring() {
  const [error, setError] = useState<unknown>();
  const [tries, setTries] = useState(0);
  // biome-ignore lint/correctness/useExhaustiveDependencies: a change of `tries` triggers the retry
  useEffect(() => {
    renew().catch((problem) => setError(problemOf(problem)));
  }, [tries]);
  if (!error) return null;
  return (
    <main className="grid h-full place-items-center p-6">
      <ProblemBox
        error={error}
        onRetry={() => {
          setError(undefined);
          setTries((before) => before + 1);
        }}
      />
    </main>
  );
}

function Page({ user }: { user: User }) {
  const client = useQueryClient();
  const route = useRoute();
  useEffect(() => liveStart(client, FOLDS), [client]);
  const help = () => dialogOpen((close) => <Help onClose={close} />);

  const tenants = useTenants().data?.items;
  // Cluster-wide pages keep the menu of the previous tenant.
  const slug = route.tenant.startsWith("~") ? lastTenant() : route.tenant;
  const tenant = tenants?.find((each) => each.slug === slug);
  const isOpen = tenant?.slug === route.tenant;
  const goTo = () => dialogOpen((close) => <GoTo {...{ user, tenant }} onClose={close} />);
  useShortcut("k", goTo, true);
  useShortcut("?", help);
  useEffect(() => {
    if (tenant && isOpen) lastTenantSet(tenant.slug);
  }, [tenant, isOpen]);
  return (
    <div className="flex h-full flex-col">
      <Header {...{ user, tenant }} onGoTo={goTo} />
      <FailoverBanner user={user} />
      {pageOf(route) !== "controllers" && (
        <ClusterAlertBanner user={user} includeWarnings={pageOf(route) === "machines"} />
      )}
      {tenant && isOpen && ["machines", "access"].includes(pageOf(route)) && <FailingTests tenant={tenant} />}
      {tenant && <ConfirmationBanner tenant={tenant} mayWrite={mayManageNetworks(user)} />}
      <div className="flex min-h-0 flex-1 phone:flex-col">
        <Navigation {...{ user, tenant, route }} onHelp={help} />
        <main className="flex min-h-0 min-w-0 flex-1 flex-col bg-panel">
          <Router {...{ user, route }} />
        </main>
      </div>
      <EventAnnouncer />
    </div>
  );
}
