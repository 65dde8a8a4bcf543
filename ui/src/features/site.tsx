/** Sites: remote subnets that a CVLAN reaches through an IPsec tunnel. */
import { useState } from "react";
import { call } from "../api/call";
import { keysCreate } from "../api/session";
import * as api from "../gen/api";
import type { Site } from "../gen/cvlan/v1/site";
import { Button, IconButton } from "../kit/button";
import { TextBlock } from "../kit/copy";
import { Dialog, FormDialog } from "../kit/dialog";
import { Field, Select } from "../kit/field";
import { dialogOpen } from "../kit/open";
import { Dot, Skeleton } from "../kit/panel";
import { ProblemBox } from "../kit/problem";
import { Section } from "../kit/section";
import { timeFull } from "../lib/format";
import { blobSave } from "../lib/save";
import { type Fold, itemRemove } from "../live/fold";
import { useList, useRefresh } from "../live/queries";
import { useCvlans } from "./cvlan/model";
import type { Noun, SectionProps } from "./noun";
import { mayManageNetworks } from "./user/model";

/** The controller's limit per tenant. */
const SITES_MAX = 100;
/** A site has no event for the loss of its gateway. */
const STATE_MS = 5_000;
const SECRET_BYTES = 32;

export const useSites = (tenant: string, everyMs = STATE_MS) =>
  useList(["sites", tenant], api.siteList, { tenant }, { max: SITES_MAX, refetchInterval: everyMs });

const useSitesRefresh = (tenant: string) => useRefresh(["sites", tenant]);

/** The controller's configuration has a placeholder for the pre-shared key. */
export const settingsOf = (site: Pick<Site, "strongswan" | "swanctlConf">, secret: string): string =>
  (site.swanctlConf ?? site.strongswan).replace('"SECRET"', `"${secret}"`);

const secretMake = () =>
  Array.from(crypto.getRandomValues(new Uint8Array(SECRET_BYTES)), (byte) => byte.toString(16).padStart(2, "0")).join(
    "",
  );

/** Scope: [tenant id]. Events lack most displayed fields. */
const siteFold: Fold<Site> = (items, { tenantId: eventTenantId, site }, { args: [tenantId] }) => {
  if (eventTenantId !== tenantId || !site) return items;
  return site.deleted ? itemRemove(items, site.deleted.siteId) : undefined;
};

interface DialogProps extends SectionProps {
  onClose: () => void;
}

/** Creates the site, then shows its router's configuration with the pre-shared key once. */
function SiteAddDialog({ tenant, onClose }: DialogProps) {
  const cvlans = useCvlans(tenant.id).data?.items ?? [];
  const [chosen, setChosen] = useState("");
  const [name, setName] = useState("");
  const [remote, setRemote] = useState("");
  const [network, setNetwork] = useState("");
  const [secret] = useState(secretMake);
  const [keys] = useState(keysCreate);
  const [created, setCreated] = useState<Site>();
  const refresh = useSitesRefresh(tenant.id);
  const cvlan = chosen || (cvlans[0]?.id ?? "");
  if (created) return <SiteConfig site={created} secret={secret} onClose={onClose} />;
  return (
    <FormDialog
      title={`New site in ${tenant.slug}`}
      action="Add site"
      ready={[cvlan, name, remote.trim(), network.trim()].every((text) => text !== "")}
      onClose={onClose}
      onSubmit={async () => {
        const body = { name, cvlan, remote: remote.trim(), network: network.trim(), secret };
        setCreated(await call(api.siteCreate, { tenant: tenant.id }, { body, keys }));
        await refresh();
      }}
    >
      <p className="text-muted">
        A site-to-site IPsec tunnel connects a network's gateway to a remote subnet. The gateway's vrouter must run VPP.
        The next step shows the configuration for the site's router.
      </p>
      <Field
        label="Name"
        value={name}
        onChange={(value) => setName(value.toLowerCase())}
        placeholder="berlin"
        hint="a–z, 0–9 and -; unique in the tenant."
        maxLength={63}
        required
      />
      <Select label="Network" value={cvlan} options={cvlans} onChange={setChosen} />
      <Field
        label="Public address of the site's router"
        className="mono"
        value={remote}
        onChange={setRemote}
        placeholder="203.0.113.9"
        required
      />
      <Field
        label="Remote subnet"
        className="mono"
        value={network}
        onChange={setNetwork}
        placeholder="10.77.0.0/24"
        required
      />
    </FormDialog>
  );
}

interface ConfigProps {
  site: Site;
  secret?: string;
  onClose: () => void;
}

function SiteConfig({ site, secret, onClose }: ConfigProps) {
  const config = settingsOf(site, secret ?? "SECRET");
  const file = `cvlan-${site.name}.conf`;
  return (
    <Dialog title={`Router configuration of ${site.name}`} wide once={secret !== undefined} onClose={onClose}>
      <div className="grid grid-cols-1 gap-4 px-5 py-4">
        {secret && (
          <p role="alert" className="rounded-lg border border-warn/40 bg-warn-wash px-3 py-2 text-warn">
            The pre-shared key is shown only once.
          </p>
        )}
        <p>
          This configuration is for strongSwan. Save it in <code className="mono">/etc/swanctl/conf.d</code>, then run{" "}
          <code className="mono">swanctl --load-all</code>. Other routers need the same settings.
        </p>
        <TextBlock text={config} label="Copy the configuration" tall />
      </div>
      <footer className="sticky bottom-0 flex justify-end gap-2 border-t bg-ground px-5 py-3">
        <Button icon="save" onClick={() => blobSave(file, config)}>
          Download {file}
        </Button>
        <Button variant="solid" onClick={onClose}>
          Done
        </Button>
      </footer>
    </Dialog>
  );
}

function SiteDeleteDialog({ site, onClose }: { site: Site; onClose: () => void }) {
  const refresh = useSitesRefresh(site.tenantId);
  return (
    <FormDialog
      title={`Delete site ${site.name}?`}
      action="Delete site"
      danger
      onClose={onClose}
      askReason
      onSubmit={async (reason) => {
        await call(api.siteDelete, { tenant: site.tenantId, site: site.id }, { reason });
        await refresh();
        onClose();
      }}
    >
      <p>
        Its IPsec tunnel is closed. Machines in {site.cvlan} will lose access to {site.network}.
      </p>
    </FormDialog>
  );
}

/** Follows the address of the site's router. */
const STATES: Readonly<Record<string, string>> = {
  connected: "is connected",
  waiting: "has not connected yet",
  offline: "cannot connect: the gateway is offline",
};

/** The state `waiting` also covers a site that was connected before. */
export const stateOf = ({ state, changedAt }: Pick<Site, "state" | "changedAt">): string =>
  state === "waiting" && changedAt ? "is disconnected" : (STATES[state] ?? state);

function SiteSection({ user, tenant }: SectionProps) {
  const { data, error, refetch } = useSites(tenant.id);
  const mayWrite = mayManageNetworks(user);
  const all = data?.items ?? [];
  const create = () => dialogOpen((close) => <SiteAddDialog {...{ user, tenant }} onClose={close} />);
  return (
    <Section title="Sites" total={all.length} add={mayWrite && { label: "New site", onClick: create }}>
      {!data && (error ? <ProblemBox error={error} onRetry={() => void refetch()} /> : <Skeleton rows={2} />)}
      {data && all.length === 0 && (
        <p className="py-2 text-muted">
          No sites. A site is a remote subnet, connected through a site-to-site IPsec tunnel.
        </p>
      )}
      <ul className="divide-y divide-line/60">
        {all.map((site) => (
          <SiteLine key={site.id} site={site} mayWrite={mayWrite} />
        ))}
      </ul>
    </Section>
  );
}

function SiteLine({ site, mayWrite }: { site: Site; mayWrite: boolean }) {
  const { name, cvlan, network, remote, state, changedAt } = site;
  const remove = () => dialogOpen((close) => <SiteDeleteDialog site={site} onClose={close} />);
  const show = () => dialogOpen((close) => <SiteConfig site={site} onClose={close} />);
  return (
    <li className="flex min-h-8 items-center gap-2.5 py-1 touch:min-h-11">
      <Dot state={state === "connected" ? "on" : "off"} />
      <span className="min-w-0 flex-1">
        <span className="font-medium">{name}</span> <span className="text-muted">connects</span>{" "}
        <span className="mono">{network}</span> <span className="text-muted">with {cvlan}</span>
        <span className="block text-xs text-muted" title={changedAt && `since ${timeFull(changedAt)}`}>
          <span className="mono">{remote}</span> {stateOf(site)}
        </span>
      </span>
      <Button variant="quiet" className="text-xs" onClick={show}>
        {" "}
        Configuration
      </Button>
      {mayWrite && <IconButton icon="trash" label={`Delete site ${name}`} onClick={remove} />}
    </li>
  );
}

export const SITE_NOUN: Noun = {
  folds: { sites: siteFold },
  section: SiteSection,
};
