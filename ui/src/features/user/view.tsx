import type { Tenant, User } from "../../api/types";
import { Empty, PageHead } from "../../kit/panel";
import { mayReadPeople } from "./model";
import { People } from "./people";

/** Who may log in: the users of a tenant, and those of the whole cluster for those who may see them. */
export function PeopleView({ user, tenant }: { user: User; tenant?: Tenant }) {
  const mayRead = mayReadPeople(user, tenant?.id ?? "");
  return (
    <>
      <PageHead title="Users" lined />
      {!mayRead && (
        <Empty title="Your role cannot view users">
          <p className="text-muted">Only administrators and auditors can view them.</p>
        </Empty>
      )}
      <div className="grid min-h-0 max-w-2xl flex-1 content-start gap-7 overflow-auto px-4 py-4">
        {tenant && <People me={user} tenant={tenant} />}
        <People me={user} />
      </div>
    </>
  );
}
