import type { Tenant, User } from "../../api/types";
import { Empty, PageBody, PageHead } from "../../kit/panel";
import { SectionTab, SectionTabs } from "../../kit/section";
import { ROUTE_USERS, routeHref, useRoute } from "../../lib/route";
import { ProviderList } from "../provider/list";
import { UserList } from "./list";
import { mayReadUsers } from "./model";
import { UserPage } from "./page";
import { TotpRequirementSection } from "./totp-requirement";

const AUTHENTICATION = "authentication";

export function UsersView({ user, tenant }: { user: User; tenant?: Tenant }) {
  const route = useRoute();
  const showsAuthentication = new URLSearchParams(route.query).get("show") === AUTHENTICATION;
  const href = (show: string) =>
    tenant ? routeHref(tenant.slug, ROUTE_USERS, "", { show }) : routeHref(ROUTE_USERS, "", "", { show });
  if (!mayReadUsers(user, tenant?.id ?? "")) {
    return (
      <>
        <PageHead title="Users" />
        <Empty title="Your role cannot view users">
          <p className="text-muted">Only administrators, auditors and the help desk can view them.</p>
        </Empty>
      </>
    );
  }
  if (tenant && route.node) return <UserPage key={route.node} me={user} tenant={tenant} name={route.node} />;

  const Content = showsAuthentication ? Authentication : UserList;
  return (
    <>
      <PageHead title="Users" more="Who can log in, and with which role." />
      <SectionTabs label="User sections">
        <SectionTab href={href("")} current={!showsAuthentication}>
          Accounts
        </SectionTab>
        <SectionTab href={href(AUTHENTICATION)} current={showsAuthentication}>
          Authentication
        </SectionTab>
      </SectionTabs>
      <PageBody>
        {tenant && <Content me={user} tenant={tenant} />}
        {mayReadUsers(user, "") && <Content me={user} />}
      </PageBody>
    </>
  );
}

const Authentication = (props: { me: User; tenant?: Tenant }) => (
  <>
    <ProviderList {...props} />
    <TotpRequirementSection {...props} />
  </>
);
