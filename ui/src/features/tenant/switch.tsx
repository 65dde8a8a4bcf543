import { type KeyboardEvent, useState } from "react";
import type { Tenant, User } from "../../api/types";
import { Button, IconButton } from "../../kit/button";
import { Dialog } from "../../kit/dialog";
import { Icon } from "../../kit/icon";
import { dialogOpen } from "../../kit/open";
import { count, plural } from "../../lib/format";
import { ROUTE_CLUSTER, ROUTE_VROUTERS, routeGo, routeHref } from "../../lib/route";
import { mayManageTenants, mayReadCluster } from "../user/model";
import { TenantCreateDialog, TenantDeleteDialog } from "./dialogs";
import { useTenants } from "./model";

/** Maximum number of rendered rows. */
const SHOWN_MAX = 100;

interface SwitchProps {
  user: User;
  tenant: Tenant | undefined;
}

export function TenantSwitch({ user, tenant }: SwitchProps) {
  const open = () => dialogOpen((close) => <TenantDialog {...{ user, tenant }} onClose={close} />);
  const classes =
    "flex h-7.5 min-w-0 items-center gap-1.5 rounded-md px-2 font-semibold touch:h-10 not-phone:max-w-56 not-phone:shrink-0";
  if (user.tenantId) return <span className={classes}>{tenant?.slug}</span>;
  return (
    <button type="button" className={`${classes} hover:bg-raised`} aria-haspopup="dialog" onClick={open}>
      <span className="sr-only">Tenant: </span>
      <span className="truncate">{tenant?.slug ?? "Choose a tenant"}</span>
      <Icon name="down" className="size-3.5 text-muted" />
    </button>
  );
}

function TenantDialog({ user, tenant, onClose }: SwitchProps & { onClose: () => void }) {
  const all = useTenants().data?.items ?? [];
  const [text, setText] = useState("");
  const wanted = text.trim().toLowerCase();
  const found = all
    .filter(({ slug, name }) => `${slug} ${name}`.toLowerCase().includes(wanted))
    .sort((a, b) => a.slug.localeCompare(b.slug, "en", { numeric: true }));
  const press = (event: KeyboardEvent) => {
    if (event.key !== "Enter" || !found[0]) return;
    onClose();
    routeGo(routeHref(found[0].slug));
  };
  return (
    <Dialog title="Tenants" onClose={onClose}>
      <div className="p-3">
        <input
          type="search"
          aria-label="Find a tenant"
          placeholder="Find a tenant…"
          className="input"
          value={text}
          onChange={(event) => setText(event.target.value)}
          onKeyDown={press}
        />
      </div>
      <ul aria-label="Tenants" className="max-h-80 overflow-auto border-t p-1.5">
        {found.slice(0, SHOWN_MAX).map((each) => (
          <Line key={each.id} {...{ user, onClose }} tenant={each} current={each.id === tenant?.id} />
        ))}
        {found.length === 0 && <li className="px-2.5 py-1 text-muted">No tenant matches.</li>}
        {found.length > SHOWN_MAX && (
          <li className="px-2.5 py-1 text-xs text-muted">
            {count(found.length - SHOWN_MAX)} more. Search by name to find them.
          </li>
        )}
      </ul>
      <footer className="flex flex-wrap items-center gap-x-4 gap-y-1 border-t bg-ground px-4 py-3">
        {mayReadCluster(user) &&
          [
            ["Controllers", ROUTE_CLUSTER],
            ["Vrouters", ROUTE_VROUTERS],
          ].map(([name, place]) => (
            <a
              key={name}
              href={routeHref(place)}
              className="font-medium text-accent not-phone:hidden touch:py-2.5"
              onClick={onClose}
            >
              {name}
            </a>
          ))}
        {mayManageTenants(user) && (
          <Button
            variant="solid"
            icon="plus"
            className="ml-auto"
            onClick={() => dialogOpen((close) => <TenantCreateDialog onClose={close} />)}
          >
            New tenant
          </Button>
        )}
      </footer>
    </Dialog>
  );
}

interface LineProps {
  user: User;
  tenant: Tenant;
  current: boolean;
  onClose: () => void;
}

function Line({ user, tenant, current, onClose }: LineProps) {
  const { slug, name, nodeCount } = tenant;
  return (
    <li
      className={`relative flex min-h-8 items-center gap-2.5 rounded-md px-2.5 touch:min-h-11 ${current ? "bg-wash" : "hover:bg-raised"}`}
    >
      <a
        href={routeHref(slug)}
        aria-current={current || undefined}
        className="min-w-0 flex-1 truncate font-medium after:absolute after:inset-0"
        onClick={onClose}
      >
        {slug}
        {name && name !== slug && <bdi className="ml-2 font-normal text-muted">{name}</bdi>}
      </a>
      <span className="num shrink-0 text-xs text-muted">{plural(nodeCount, "machine")}</span>
      {mayManageTenants(user) && (
        <IconButton
          icon="trash"
          label={`Delete tenant ${slug}`}
          className="relative z-1"
          onClick={() => dialogOpen((close) => <TenantDeleteDialog tenant={tenant} onClose={close} />)}
        />
      )}
    </li>
  );
}
