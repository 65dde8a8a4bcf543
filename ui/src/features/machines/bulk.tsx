import { useMemo, useState } from "react";
import type { Node, Tenant, User } from "../../api/types";
import { Button, IconButton } from "../../kit/button";
import { FormDialog } from "../../kit/dialog";
import { Field, Select } from "../../kit/field";
import { dialogOpen } from "../../kit/open";
import { count, plural, words } from "../../lib/format";
import { useShortcut } from "../../lib/hooks";
import { Consequences } from "../consequences/list";
import { useGroups } from "../group";
import { useNodesRefresh } from "../node/api";
import { useAllowedNodeActions } from "../role/api";
import { RolloutCreateDialog } from "../rollout/dialogs";
import { mayManageNetworks } from "../user/model";
import { ApproveDialog, awaitsApproval } from "./approvals";
import { CHANGED_MAX, type Change, GROUPED_MAX, nodesChange } from "./change";
import type { Machine } from "./model";

/** Maximum number of listed names. */
const NAMED_MAX = 8;

interface BarProps {
  user: User;
  tenant: Tenant;
  machines: readonly Machine[];
  selected: ReadonlySet<string>;
  onSelect: (ids: ReadonlySet<string>) => void;
}

type What = "tags" | "group" | "disable" | "enable" | "delete";

export function BulkBar({ machines, selected, ...props }: BarProps) {
  const nodes = useMemo(
    () => (selected.size > 0 ? machines.flatMap(({ node }) => (node && selected.has(node.id) ? [node] : [])) : []),
    [machines, selected],
  );
  return nodes.length > 0 && <Bar {...props} nodes={nodes} />;
}

/** Escape clears the selection, and Delete opens the bulk deletion. */
function Bar({ user, tenant, nodes, onSelect }: Omit<BarProps, "machines" | "selected"> & { nodes: readonly Node[] }) {
  const mayWrite = mayManageNetworks(user);
  const allowed = useAllowedNodeActions(user, tenant.id, nodes);
  const toggle = nodes.every(({ status }) => status === "disabled") ? "enable" : "disable";
  const toggled = nodes.filter(({ id }) => allowed.has(id, toggle));
  const open = (what: What, changed = nodes) =>
    dialogOpen((close) => (
      <BulkDialog {...{ tenant, what }} nodes={changed} onClose={close} onDone={() => onSelect(new Set())} />
    ));
  const waiting = nodes.filter((node) => awaitsApproval(node) && allowed.has(node.id, "approve"));
  const refused = nodes.find(({ id }) => !allowed.has(id, toggle));
  const refusal = refused && allowed.refusals(refused.id)[0];
  const approve = () =>
    dialogOpen((close) => (
      <ApproveDialog tenant={tenant} nodes={waiting} onClose={close} onDone={() => onSelect(new Set())} />
    ));
  useShortcut("Delete", () => mayWrite && open("delete"));
  useShortcut("Escape", () => onSelect(new Set()));
  return (
    <section
      aria-label="Selected machines"
      className="absolute bottom-4 left-1/2 z-20 flex w-max max-w-[calc(100%-1rem)] -translate-x-1/2 flex-wrap items-center justify-center gap-1.5 rounded-lg border border-edge bg-panel p-2 shadow-lg"
    >
      <span role="status" className="num px-1.5 font-medium whitespace-nowrap">
        {count(nodes.length)} selected
      </span>
      {waiting.length > 0 && (
        <Button variant="solid" icon="check" onClick={approve}>
          Approve {count(waiting.length)}
        </Button>
      )}
      {mayWrite && (
        <>
          <Button
            icon="up"
            onClick={() => dialogOpen((close) => <RolloutCreateDialog {...{ tenant, nodes }} onClose={close} />)}
          >
            Upgrade…
          </Button>
          <Button icon="tag" onClick={() => open("tags")}>
            Tags
          </Button>
          <Button icon="users" onClick={() => open("group")}>
            Group
          </Button>
        </>
      )}
      {toggled.length > 0 && (
        <Button icon="power" onClick={() => open(toggle, toggled)}>
          {refused ? `${VERBS[toggle]} ${count(toggled.length)}` : VERBS[toggle]}
        </Button>
      )}
      {mayWrite && (
        <Button icon="trash" className="text-bad" onClick={() => open("delete")}>
          Delete
        </Button>
      )}
      <IconButton icon="close" label="Clear selection" onClick={() => onSelect(new Set())} />
      {refusal && <p className="w-0 min-w-full px-1.5 text-xs wrap-anywhere text-muted">{refusal}</p>}
    </section>
  );
}

function names(nodes: readonly Node[]): string {
  const named = nodes.slice(0, NAMED_MAX).map(({ name }) => name);
  const more = nodes.length - named.length;
  return [...named, ...(more > 0 ? [`${count(more)} more`] : [])].join(", ");
}

interface BulkProps {
  tenant: Tenant;
  nodes: readonly Node[];
  what: What;
  onClose: () => void;
  onDone: () => void;
}

const TITLES: Readonly<Record<What, (machines: string) => string>> = {
  tags: (machines) => `Tags of ${machines}`,
  group: (machines) => `Add ${machines} to a group`,
  disable: (machines) => `Disable ${machines}?`,
  enable: (machines) => `Enable ${machines}?`,
  delete: (machines) => `Delete ${machines}?`,
};

const VERBS: Readonly<Record<What, string>> = {
  ...{ tags: "Change tags", group: "Add to group", disable: "Disable", enable: "Enable", delete: "Delete" },
};

function BulkDialog({ tenant, nodes, what, onClose, onDone }: BulkProps) {
  const [typed, setTyped] = useState({ add: "", remove: "", groupId: "", total: "" });
  const refresh = useNodesRefresh();
  const change = changeOf(what, typed);
  const total = String(nodes.length);
  return (
    <FormDialog
      title={TITLES[what](plural(nodes.length, "machine"))}
      refusal={
        nodes.length > CHANGED_MAX &&
        `You can change at most ${count(CHANGED_MAX)} machines at a time. Select fewer machines.`
      }
      action={VERBS[what]}
      danger={what === "delete" || what === "disable"}
      ready={change !== undefined && (what !== "delete" || nodes.length === 1 || typed.total === total)}
      onClose={onClose}
      askReason
      onSubmit={async (reason) => {
        if (!change) return;
        await nodesChange(tenant.id, nodes, change, reason);
        void refresh({ tenantId: tenant.id });
        onDone();
        onClose();
      }}
    >
      <p className="wrap-anywhere text-muted">{names(nodes)}</p>
      {(what === "delete" || what === "disable") && (
        <Consequences of={{ tenantId: tenant.id, nodes: nodes.map(({ id }) => id), disable: what === "disable" }} />
      )}
      <Fields {...{ tenant, what, typed, total }} onType={(part) => setTyped((before) => ({ ...before, ...part }))} />
    </FormDialog>
  );
}

interface Typed {
  add: string;
  remove: string;
  groupId: string;
  /** The typed count that confirms a deletion. */
  total: string;
}

/** Undefined until it is complete. */
function changeOf(what: What, { add, remove, groupId }: Typed): Change | undefined {
  if (what === "tags")
    return add.trim() || remove.trim() ? { what, add: words(add), remove: words(remove) } : undefined;
  if (what === "group") return groupId ? { what, groupId } : undefined;
  if (what === "delete") return { what };
  return { what: "status", status: what === "enable" ? "active" : "disabled" };
}

interface FieldsProps {
  tenant: Tenant;
  what: What;
  typed: Typed;
  total: string;
  onType: (part: Partial<Typed>) => void;
}

function Fields({ tenant, what, typed, total, onType }: FieldsProps) {
  const groups = useGroups(tenant.id).data?.items ?? [];
  if (what === "tags") {
    return (
      <>
        <Field
          label="Add tags"
          value={typed.add}
          onChange={(add) => onType({ add: add.toLowerCase() })}
          placeholder="db eu"
          hint="a–z, 0–9 and -; separate tags with spaces."
        />
        <Field
          label="Remove tags"
          value={typed.remove}
          onChange={(remove) => onType({ remove: remove.toLowerCase() })}
        />
      </>
    );
  }
  if (what === "group") {
    const options = [{ id: "", name: groups.length > 0 ? "Choose a group" : "No groups yet" }, ...groups];
    return (
      <>
        <Select label="Group" value={typed.groupId} options={options} onChange={(groupId) => onType({ groupId })} />
        {Number(total) > GROUPED_MAX && (
          <p className="text-muted">
            Machines are added in batches of {count(GROUPED_MAX)}. If a batch fails, earlier batches stay in the group.
          </p>
        )}
      </>
    );
  }
  if (what === "enable") return <p>Their peers reconnect to them.</p>;
  if (what === "disable")
    return <p>Their peers disconnect from them immediately. They keep their names, addresses and keys.</p>;
  return (
    <>
      <p>
        Their peers disconnect from them immediately, their certificates are revoked, and their routes are removed. To
        rejoin, each needs a valid registration token.
      </p>
      {total !== "1" && (
        <Field label={`Type ${total} to confirm`} value={typed.total} onChange={(text) => onType({ total: text })} />
      )}
    </>
  );
}
