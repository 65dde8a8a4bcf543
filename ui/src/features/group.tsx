/** Groups: named sets of a tenant's nodes and users, shown on the Users and Access rules pages. */
import { useQueryClient } from "@tanstack/react-query";
import { useId, useState } from "react";
import { call, pathOf } from "../api/call";
import { keysCreate } from "../api/session";
import type { Tenant } from "../api/types";
import * as api from "../gen/api";
import type { Group, GroupMember, GroupUpdateRequest } from "../gen/cvlan/v1/group";
import { IconButton } from "../kit/button";
import { Dialog, FormDialog } from "../kit/dialog";
import { useDraft } from "../kit/draft";
import { Field } from "../kit/field";
import { Icon } from "../kit/icon";
import { dialogOpen } from "../kit/open";
import { Pill, Skeleton } from "../kit/panel";
import { type UserFinder, UserName, userText, useUserFinder } from "../kit/person";
import { type Pickable, Picker } from "../kit/picker";
import { ProblemBox } from "../kit/problem";
import { count, plural } from "../lib/format";
import { ROUTE_ANY, routeHref } from "../lib/route";
import { type Fold, itemChange, itemRemove } from "../live/fold";
import { useCall, useList } from "../live/queries";
import { Consequences } from "./consequences/list";
import { nodeHint, nodesFind } from "./node/api";
import type { Noun, SectionProps } from "./noun";
import { useProviders } from "./provider/model";
import { usersFind } from "./user/api";
import { mayManageNetworks, mayManageUsers, mayReadUsers } from "./user/model";

const GROUPS_MAX = 5_000;
/** Maximum number of suggestions. */
const PICKED_FROM = 50;

const groupParams = ({ tenantId, id }: Group) => ({ tenant: tenantId, group: id });

export const useGroups = (tenant: string) =>
  useList(["groups", tenant], api.groupList, { tenant }, { max: GROUPS_MAX });

const useMembers = (group: Group) =>
  useList(["group-members", group.tenantId, group.id], api.groupMemberList, groupParams(group));

/** Scope: [tenant id]. */
const groupFold: Fold<Group> = (items, event, { args: [tenantId] }) => {
  if (event.tenantId !== tenantId) return items;
  // The events of nodes and users do not name their groups.
  if (event.node?.deleted || event.user?.deleted || event.node?.updated?.name !== undefined)
    return items.some(({ nodes, users }) => nodes + users > 0) ? undefined : items;
  const { created, updated, deleted } = event.group ?? {};
  // The events have the ids of members and providers, and the list their names.
  if (created || updated) return undefined;
  return deleted ? itemRemove(items, deleted.groupId) : items;
};

/** Scope: [tenant id, group id]. */
const memberFold: Fold<GroupMember> = (items, { group, node, user }, { args: [, groupId] }) => {
  // The event has the ids of new members, and the list their names.
  if (group?.updated?.groupId === groupId) return undefined;
  const gone = node?.deleted?.nodeId ?? user?.deleted?.userId;
  if (gone) return itemRemove(items, gone);
  const { nodeId = "", name } = node?.updated ?? {};
  return name === undefined ? items : itemChange(items, nodeId, (item) => ({ ...item, name }));
};

interface Picked {
  nodes: readonly Pickable[];
  users: readonly Pickable[];
}

interface FieldsProps extends SectionProps {
  draft: { name: string; description: string };
  set: (key: "name" | "description") => (value: string) => void;
  picked: Picked;
  onPick: (picked: Picked) => void;
  /** False if an identity provider decides them. */
  withUsers?: boolean;
}

function GroupFields({ user, tenant, draft, set, picked, onPick, withUsers = true }: FieldsProps) {
  const findNodes = async (text: string, signal: AbortSignal) =>
    (await nodesFind(tenant.id, text, PICKED_FROM, signal)).map((node) => ({
      id: node.id,
      name: node.name,
      more: nodeHint(node),
    }));
  const findUsers = async (text: string, signal: AbortSignal) =>
    (await usersFind(tenant.id, text, PICKED_FROM, signal)).map(({ id, name, displayName, role }) => ({
      id,
      name,
      more: displayName ?? role,
    }));
  return (
    <>
      <Field
        label={LABELS.name}
        value={draft.name}
        onChange={(value) => set("name")(value.toLowerCase())}
        placeholder="databases"
        hint="a–z, 0–9 and -; unique in the tenant."
        maxLength={63}
        required
      />
      <Field
        label={LABELS.description}
        dir="auto"
        value={draft.description}
        onChange={set("description")}
        maxLength={1024}
      />
      <Picker
        label="Machines"
        placeholder="Find a machine"
        chosen={picked.nodes}
        onChange={(nodes) => onPick({ ...picked, nodes })}
        find={findNodes}
      />
      {withUsers && mayReadUsers(user, tenant.id) && (
        <Picker
          label="Users"
          placeholder="Find a user"
          chosen={picked.users}
          onChange={(users) => onPick({ ...picked, users })}
          find={findUsers}
        />
      )}
    </>
  );
}

const LABELS = { name: "Name", description: "Description", source: "Source" };
const ids = (things: readonly { id: string }[]) => things.map(({ id }) => id);
const without = (things: readonly { id: string }[], others: readonly { id: string }[]) =>
  ids(things).filter((id) => !others.some((other) => other.id === id));

/** For roles without the event stream. */
function useGroupsRefresh(tenantId: string): () => Promise<void> {
  const client = useQueryClient();
  return async () => {
    void client.invalidateQueries({ queryKey: ["group-members", tenantId] });
    await client.invalidateQueries({ queryKey: ["groups", tenantId] });
  };
}

interface DialogProps extends SectionProps {
  onClose: () => void;
}

function GroupCreateDialog({ user, tenant, onClose }: DialogProps) {
  const [draft, setDraft] = useState({ name: "", description: "" });
  const [picked, setPicked] = useState<Picked>({ nodes: [], users: [] });
  const [keys] = useState(keysCreate);
  const refresh = useGroupsRefresh(tenant.id);
  return (
    <FormDialog
      title={`New group in ${tenant.slug}`}
      action="Create group"
      ready={draft.name !== ""}
      onClose={onClose}
      onSubmit={async () => {
        const body = { ...draft, nodes: ids(picked.nodes), users: ids(picked.users) };
        await call(api.groupCreate, { tenant: tenant.id }, { body, keys });
        await refresh();
        onClose();
      }}
    >
      <GroupFields
        {...{ user, tenant, draft, picked }}
        set={(key) => (value) => setDraft((before) => ({ ...before, [key]: value }))}
        onPick={setPicked}
      />
    </FormDialog>
  );
}

function GroupEditDialog({ group, ...props }: DialogProps & { group: Group }) {
  // The form keeps its first members and revision, so they must not come from the cache. The list of groups can also
  // have the newest members beside an older revision, while the controller's SQL view is behind.
  const key = ["group-edit", group.id, useId()];
  const stored = useCall([...key, "group"], api.groupGet, groupParams(group), { gcTime: 0 });
  const members = useCall([...key, "members"], api.groupMemberList, groupParams(group), { gcTime: 0 });
  if (stored.data && members.data) return <GroupEditForm {...props} group={stored.data} members={members.data.items} />;
  const error = stored.error ?? members.error;
  return (
    <Dialog title={`Edit group ${group.name}`} onClose={props.onClose}>
      {error ? <ProblemBox error={error} /> : <Skeleton />}
    </Dialog>
  );
}

interface EditProps extends DialogProps {
  group: Group;
  members: readonly GroupMember[];
}

function GroupEditForm({ user, tenant, group, members, onClose }: EditProps) {
  // The request has only the differences from this state, so concurrently added members stay.
  const [before] = useState<Picked>({
    nodes: members.filter(({ kind }) => kind === "node"),
    users: members.filter(({ kind }) => kind === "user"),
  });
  const [picked, setPicked] = useState(before);
  const provider = useProviders(tenant.id, mayManageUsers(user, tenant.id)).data?.items[0];
  const refresh = useGroupsRefresh(tenant.id);
  const { draft, set, submit } = useDraft(group, `group ${group.name}`, LABELS, {
    draftOf: ({ name, description, source = "" }: Group) => ({ name, description, source }),
    tidy: ({ name, description, source }) => ({
      name: name.trim(),
      description: description.trim(),
      source: source.trim(),
    }),
    read: () => call(api.groupGet, groupParams(group)),
    save: async (base, { name, description, source }) => {
      const users = source ? before.users : picked.users;
      const body: GroupUpdateRequest = {
        ...(name !== base.name && { name }),
        ...(description !== base.description && { description }),
        ...(source !== (base.source ?? "") && { source }),
        addNodes: without(picked.nodes, before.nodes),
        removeNodes: without(before.nodes, picked.nodes),
        addUsers: without(users, before.users),
        removeUsers: without(before.users, users),
      };
      await call(api.groupUpdate, groupParams(group), { body, ifMatch: base.revision });
    },
  });
  return (
    <FormDialog
      title={`Edit group ${group.name}`}
      action="Save"
      ready={draft.name !== ""}
      onClose={onClose}
      onSubmit={async () => {
        await submit();
        await refresh();
        onClose();
      }}
    >
      <GroupFields {...{ user, tenant, draft, set, picked }} onPick={setPicked} withUsers={!draft.source.trim()} />
      {provider ? (
        <Field
          label={LABELS.source}
          value={draft.source}
          onChange={set("source")}
          placeholder={`${provider.name}:/it`}
          autoCapitalize="none"
          hint="PROVIDER:GROUP. If set, only that identity provider changes the group's users, and all other users leave it."
        />
      ) : (
        group.source && (
          <p className="text-muted">
            Its users come from <bdi>{group.source}</bdi>. Change them at that identity provider.
          </p>
        )
      )}
    </FormDialog>
  );
}

function GroupDeleteDialog({ group, onClose }: { group: Group; onClose: () => void }) {
  const refresh = useGroupsRefresh(group.tenantId);
  return (
    <FormDialog
      title={`Delete group ${group.name}?`}
      action="Delete group"
      danger
      onClose={onClose}
      askReason
      onSubmit={async (reason) => {
        await call(api.groupDelete, groupParams(group), { reason });
        await refresh();
        onClose();
      }}
    >
      <p>Its {sizeOf(group)} are not deleted.</p>
      <Consequences of={pathOf(api.groupConsequenceList, groupParams(group))} />
    </FormDialog>
  );
}

export const groupAdd = (props: SectionProps) =>
  dialogOpen((close) => <GroupCreateDialog {...props} onClose={close} />);

/** A longer list has a search field. */
const FIND_ABOVE = 10;

const sizeOf = ({ nodes, users }: Group) =>
  [nodes > 0 && plural(nodes, "machine"), users > 0 && plural(users, "user")].filter(Boolean).join(" and ") ||
  "no members";

function memberSummary({ nodes, users, memberNames = [] }: Group, findUser: UserFinder): string {
  const more = nodes + users - memberNames.length;
  // The users come first.
  const names = memberNames.map((name, at) => (at < users ? userText(findUser(name)) : name));
  return names.join(", ") + (more > 0 && memberNames.length > 0 ? ` and ${count(more)} more` : "");
}

export function GroupSection({ user, tenant }: SectionProps) {
  const { data, error, refetch } = useGroups(tenant.id);
  const [text, setText] = useState("");
  const mayWrite = mayManageNetworks(user);
  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  const all = data?.items ?? [];
  const found = all
    .filter(({ name, description }) => words.every((word) => `${name} ${description}`.toLowerCase().includes(word)))
    .toSorted((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  return (
    <section aria-label="Groups">
      {!data && (error ? <ProblemBox error={error} onRetry={() => void refetch()} /> : <Skeleton rows={2} />)}
      {data && all.length === 0 && (
        <p className="px-4 py-4 text-muted">
          A group is a named set of machines and users that access rules can refer to.
        </p>
      )}
      {all.length > FIND_ABOVE && (
        <div className="border-b px-4 py-2">
          <input
            type="search"
            aria-label="Find a group"
            placeholder="Find by name or description…"
            className="input"
            value={text}
            onChange={(event) => setText(event.target.value)}
          />
        </div>
      )}
      <ul>
        {found.map((group) => (
          <GroupLine key={group.id} {...{ user, tenant, group, mayWrite }} />
        ))}
      </ul>
      {text && found.length === 0 && <p className="px-4 py-3 text-muted">No group matches.</p>}
    </section>
  );
}

interface LineProps extends SectionProps {
  group: Group;
  mayWrite: boolean;
}

function GroupLine({ user, tenant, group, mayWrite }: LineProps) {
  const [open, setOpen] = useState(false);
  const findUser = useUserFinder();
  const { name, description, source } = group;
  const edit = () => dialogOpen((close) => <GroupEditDialog {...{ user, tenant, group }} onClose={close} />);
  const remove = () => dialogOpen((close) => <GroupDeleteDialog group={group} onClose={close} />);
  return (
    <li className="border-b border-line/60 px-4 py-1 hover:bg-raised/60">
      <div className="flex min-h-8 items-center gap-2.5 touch:min-h-11">
        <button
          type="button"
          aria-expanded={open}
          className="flex min-w-0 flex-1 items-center gap-2 text-left"
          onClick={() => setOpen(!open)}
        >
          <Icon name="chevron" className={`size-3.5 text-muted transition-transform ${open ? "rotate-90" : ""}`} />
          <span className="min-w-0 flex-1">
            <span className="font-medium">{name}</span> <span className="text-muted">{sizeOf(group)}</span>{" "}
            {source && (
              <Pill tone="quiet">
                <span className="wrap-anywhere">
                  users from <bdi>{source}</bdi>
                </span>
              </Pill>
            )}
            {description && <bdi className="block text-left text-xs wrap-anywhere text-muted">{description}</bdi>}
            {!open && <span className="block text-xs wrap-anywhere">{memberSummary(group, findUser)}</span>}
          </span>
        </button>
        {mayWrite && (
          <span className="flex shrink-0">
            <IconButton icon="edit" label={`Edit group ${name}`} onClick={edit} />
            <IconButton icon="trash" label={`Delete group ${name}`} onClick={remove} />
          </span>
        )}
      </div>
      {open && <Members tenant={tenant} group={group} />}
    </li>
  );
}

function Members({ tenant, group }: { tenant: Tenant; group: Group }) {
  const { data, error, refetch } = useMembers(group);
  if (!data) return error ? <ProblemBox error={error} onRetry={() => void refetch()} /> : <Skeleton rows={1} />;
  return (
    <ul aria-label={`Members of ${group.name}`} className="flex flex-wrap gap-x-4 gap-y-1 py-1 pl-5.5">
      {data.items.map(({ kind, id, name }) => (
        <li key={id}>
          {kind === "node" ? (
            <a href={routeHref(tenant.slug, ROUTE_ANY, id)} className="font-medium text-accent hover:underline">
              {name}
            </a>
          ) : (
            <>
              <UserName login={name} id={id} /> <span className="text-xs text-muted">{kind}</span>
            </>
          )}
        </li>
      ))}
      {data.items.length === 0 && <li className="text-muted">This group is empty.</li>}
    </ul>
  );
}

export const GROUP_NOUN: Noun = {
  folds: { groups: groupFold, "group-members": memberFold },
};
