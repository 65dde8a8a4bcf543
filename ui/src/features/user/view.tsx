import type { Tenant, User } from "../../api/types";
import { Empty, PageHead } from "../../kit/panel";
import { UserList } from "./list";
import { mayReadUsers } from "./model";

export function UsersView({ user, tenant }: { user: User; tenant?: Tenant }) {
  const mayRead = mayReadUsers(user, tenant?.id ?? "");
  return (
    <>
      <PageHead title="Users" lined />
      {!mayRead && (
        <Empty title="Your role cannot view users">
          <p className="text-muted">Only administrators and auditors can view them.</p>
        </Empty>
      )}
      <div className="grid min-h-0 max-w-2xl flex-1 content-start gap-7 overflow-auto px-4 py-4">
        {tenant && <UserList me={user} tenant={tenant} />}
        <UserList me={user} />
      </div>
    </>
  );
}
