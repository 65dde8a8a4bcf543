import type { Tenant, User } from "../../api/types";
import { Empty, PageHead } from "../../kit/panel";
import { SectionTab } from "../../kit/section";
import { ROUTE_USERS, routeHref, useRoute } from "../../lib/route";
import { ProviderList } from "../provider/list";
import { UserList } from "./list";
import { mayReadUsers } from "./model";
import { TotpRequirementSection } from "./totp-requirement";

const AUTHENTICATION = "authentication";

export function UsersView({ user, tenant }: { user: User; tenant?: Tenant }) {
  const showsAuthentication = new URLSearchParams(useRoute().query).get("show") === AUTHENTICATION;
  const href = (show: string) =>
    tenant ? routeHref(tenant.slug, ROUTE_USERS, "", { show }) : routeHref(ROUTE_USERS, "", "", { show });
  if (!mayReadUsers(user, tenant?.id ?? "")) {
    return (
      <>
        <PageHead title="Users" lined />
        <Empty title="Your role cannot view users">
          <p className="text-muted">Only administrators and auditors can view them.</p>
        </Empty>
      </>
    );
  }
  const Content = showsAuthentication ? Authentication : UserList;
  return (
    <>
      <PageHead title="Users" />
      <nav aria-label="User sections" className="flex shrink-0 gap-x-5 border-b px-4">
        <SectionTab href={href("")} current={!showsAuthentication}>
          Accounts
        </SectionTab>
        <SectionTab href={href(AUTHENTICATION)} current={showsAuthentication}>
          Authentication
        </SectionTab>
      </nav>
      <div className="relative min-h-0 flex-1 overflow-auto">
        <div className="grid max-w-3xl grid-cols-1 gap-7 px-4 py-4">
          {tenant && <Content me={user} tenant={tenant} />}
          {mayReadUsers(user, "") && <Content me={user} />}
        </div>
      </div>
    </>
  );
}

const Authentication = (props: { me: User; tenant?: Tenant }) => (
  <>
    <ProviderList {...props} />
    <TotpRequirementSection {...props} />
  </>
);
