/** The controller's warnings about access that offboarding missed or would miss, each with its remedies. */
import { keepPreviousData } from "@tanstack/react-query";
import { useState } from "react";
import { call } from "../../api/call";
import type { Tenant, User } from "../../api/types";
import * as api from "../../gen/api";
import type { AccessWarning } from "../../gen/cvlan/v1/consequence";
import { Button } from "../../kit/button";
import { FormDialog } from "../../kit/dialog";
import { dialogOpen } from "../../kit/open";
import { type Pickable, Picker } from "../../kit/picker";
import { SectionLink } from "../../kit/section";
import { ROUTE_API_KEYS, ROUTE_NETWORKS, ROUTE_USERS, ROUTE_WEBHOOKS, routeHref } from "../../lib/route";
import { useCall, useRefresh } from "../../live/queries";
import { usersFind, useUsers } from "./api";
import { userDialogOpen } from "./dialogs";
import { groupsHref } from "./groups";

const SHOWN_MAX = 10;
const SUGGESTIONS_MAX = 50;

/** By the warning's code. */
const USER_REMEDIES: Record<string, readonly (readonly ["link" | "disable" | "delete", string])[]> = {
  not_in_directory: [
    ["link", "Link…"],
    ["disable", "Disable…"],
  ],
  link_unused: [["delete", "Delete the unused user…"]],
};

/** The page on which the subject of a warning is edited or deleted. */
function PageLink({ tenant, kind }: { tenant: Tenant; kind: string }) {
  const page = {
    api_key: { name: "API keys", href: routeHref(tenant.slug, ROUTE_API_KEYS) },
    group: { name: "Groups", href: groupsHref(tenant) },
    provider: { name: "the providers", href: routeHref(tenant.slug, ROUTE_USERS, "", { show: "authentication" }) },
    token: { name: "the tokens", href: routeHref(tenant.slug, ROUTE_NETWORKS) },
    webhook: { name: "Webhooks", href: routeHref(tenant.slug, ROUTE_WEBHOOKS) },
  }[kind];
  return page && <SectionLink href={page.href}>Open {page.name}</SectionLink>;
}

/** `userId` selects the warnings about one user. */
export function AccessWarnings({ me, tenant, userId }: { me: User; tenant: Tenant; userId?: string }) {
  const users = useUsers(tenant.id, true);
  const key = ["access-warnings", tenant.id, users.dataUpdatedAt];
  const options = { placeholderData: keepPreviousData, gcTime: 0, staleTime: 0 };
  const all = useCall(key, api.accessWarningList, { tenant: tenant.id }, options).data?.items ?? [];
  const items = all.filter(({ id }) => !userId || id === userId);
  if (items.length === 0) return null;

  const remedies = (warning: AccessWarning) => {
    if (warning.code === "membership_unconfirmed") {
      const open = () => dialogOpen((close) => <UnconfirmedDialog {...{ tenant, warning }} onClose={close} />);
      return <Button onClick={open}>End a membership…</Button>;
    }
    const user = users.data?.items.find(({ id }) => id === warning.id);
    if (!user) return <PageLink tenant={tenant} kind={warning.kind} />;
    return USER_REMEDIES[warning.code]?.map(([what, text]) => (
      <Button key={what} onClick={() => userDialogOpen({ what, user, own: user.id === me.id })}>
        {text}
      </Button>
    ));
  };
  return (
    <section aria-label="Needs attention" className="grid gap-2 rounded-lg bg-warn-wash px-4 py-2.5 wrap-anywhere">
      {items.slice(0, SHOWN_MAX).map((warning) => (
        <div key={`${warning.code} ${warning.id}`} className="flex flex-wrap items-center gap-2">
          <p className="grow basis-80 first-letter:uppercase">{warning.detail}</p>
          {remedies(warning)}
        </div>
      ))}
      {items.length > SHOWN_MAX && <p>And {items.length - SHOWN_MAX} more.</p>}
    </section>
  );
}

interface UnconfirmedProps {
  tenant: Tenant;
  warning: AccessWarning;
  onClose: () => void;
}

function UnconfirmedDialog({ tenant, warning, onClose }: UnconfirmedProps) {
  const [chosen, setChosen] = useState<readonly Pickable[]>([]);
  const refresh = useRefresh(["access-warnings", tenant.id]);
  return (
    <FormDialog
      title={`Remove users from ${warning.name}`}
      action="Remove"
      ready={chosen.length > 0}
      onClose={onClose}
      askReason
      onSubmit={async (reason) => {
        const body = { removeUsers: chosen.map(({ id }) => id) };
        await call(api.groupUpdate, { tenant: tenant.id, group: warning.id }, { body, reason });
        await refresh();
        onClose();
      }}
    >
      <p>Select the users who have left this group at the provider. The group's deny rules stop applying to them.</p>
      <Picker
        label="Users"
        placeholder="Find a user"
        chosen={chosen}
        onChange={setChosen}
        find={(text, signal) => usersFind(tenant.id, text, SUGGESTIONS_MAX, signal)}
      />
    </FormDialog>
  );
}
