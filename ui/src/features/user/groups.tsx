/** The groups of one user. */
import { useState } from "react";
import { call } from "../../api/call";
import type { Tenant, User } from "../../api/types";
import * as api from "../../gen/api";
import type { Group } from "../../gen/cvlan/v1/group";
import { Button } from "../../kit/button";
import { FormDialog } from "../../kit/dialog";
import { dialogOpen } from "../../kit/open";
import { Pill } from "../../kit/panel";
import { type Pickable, Picker } from "../../kit/picker";
import { ProblemBox } from "../../kit/problem";
import { Section, SectionLink } from "../../kit/section";
import { QueryState } from "../../kit/table";
import { ROUTE_USERS, routeHref } from "../../lib/route";
import { useRefresh } from "../../live/queries";
import { useGroups } from "../group";

const SUGGESTIONS_MAX = 50;

export const groupsHref = (tenant: Tenant) => routeHref(tenant.slug, ROUTE_USERS, "", { show: "groups" });

/** Only the provider adds users to a group that has a source. */
const joinable = (groups: readonly Group[] = [], joined: readonly string[] = []) =>
  groups.filter(({ name, source }) => !source && !joined.includes(name));

interface PickerProps {
  tenantId: string;
  /** The names of the groups that have the user already. */
  joined?: readonly string[] | undefined;
  chosen: readonly Pickable[];
  onChange: (chosen: readonly Pickable[]) => void;
}

export function GroupPicker({ tenantId, joined, chosen, onChange }: PickerProps) {
  const { data, error } = useGroups(tenantId);
  const groups = joinable(data?.items, joined);
  if (groups.length === 0) return <ProblemBox error={error} />;
  const find = async (text: string) => groups.filter(({ name }) => name.includes(text)).slice(0, SUGGESTIONS_MAX);
  return <Picker key={groups.length} label="Groups" placeholder="Find a group" {...{ chosen, onChange, find }} />;
}

export function UserGroups({ tenant, user, mayWrite }: { tenant: Tenant; user: User; mayWrite: boolean }) {
  const query = useGroups(tenant.id);
  const groups = query.data?.items.filter(({ name }) => user.groups?.includes(name)) ?? [];
  const mayJoin = mayWrite && joinable(query.data?.items, user.groups).length > 0;
  const join = () => dialogOpen((close) => <JoinDialog user={user} onClose={close} />);
  const leave = (group: Group) => dialogOpen((close) => <LeaveDialog {...{ user, group }} onClose={close} />);
  return (
    <Section title="Groups" total={groups.length} add={mayJoin && { label: "Add to group", onClick: join }}>
      <QueryState query={query} />
      {user.groups?.length === 0 && <p className="py-2 text-muted">This user is in no group.</p>}
      <ul className="divide-y divide-line/60">
        {groups.map((group) => (
          <li key={group.id} className="flex min-h-9 items-center justify-between gap-2.5 wrap-anywhere">
            <SectionLink href={groupsHref(tenant)}>{group.name}</SectionLink>
            {group.source && <Pill tone="quiet">from {group.source}</Pill>}
            {mayWrite && !group.source && (
              <Button
                variant="quiet"
                className="-mr-2.5"
                aria-label={`Remove from ${group.name}`}
                onClick={() => leave(group)}
              >
                Remove
              </Button>
            )}
          </li>
        ))}
      </ul>
    </Section>
  );
}

interface DialogProps {
  user: User;
  onClose: () => void;
}

function JoinDialog({ user, onClose }: DialogProps) {
  const [chosen, setChosen] = useState<readonly Pickable[]>([]);
  const refresh = useRefresh(["user-details", user.tenantId]);
  const join = async (reason: string) => {
    for (const { id } of chosen) {
      await call(api.groupUpdate, { tenant: user.tenantId, group: id }, { body: { addUsers: [user.id] }, reason });
    }
    onClose();
  };
  return (
    <FormDialog
      title={`Add ${user.name} to groups`}
      action="Add"
      ready={chosen.length > 0}
      onClose={onClose}
      askReason
      onSubmit={(reason) => join(reason).finally(refresh)}
    >
      <GroupPicker tenantId={user.tenantId} joined={user.groups} chosen={chosen} onChange={setChosen} />
    </FormDialog>
  );
}

function LeaveDialog({ user, group, onClose }: DialogProps & { group: Group }) {
  const refresh = useRefresh(["user-details", user.tenantId]);
  return (
    <FormDialog
      title={`Remove ${user.name} from ${group.name}?`}
      action="Remove"
      onClose={onClose}
      askReason
      onSubmit={async (reason) => {
        const body = { removeUsers: [user.id] };
        await call(api.groupUpdate, { tenant: user.tenantId, group: group.id }, { body, reason });
        await refresh();
        onClose();
      }}
    >
      <p>The group's allow and deny rules stop applying to the user's machines.</p>
    </FormDialog>
  );
}
