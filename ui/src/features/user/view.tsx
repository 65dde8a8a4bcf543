import type { Tenant, User } from "../../api/types";
import { Empty, PageBody, PageHead } from "../../kit/panel";
import { Section, SectionTab, SectionTabs } from "../../kit/section";
import { ROUTE_USERS, routeHref, useRoute } from "../../lib/route";
import { GroupSection, groupAdd } from "../group";
import type { SectionProps } from "../noun";
import { ProviderList } from "../provider/list";
import { UserList } from "./list";
import { mayManageNetworks, mayReadUsers } from "./model";
import { UserPage } from "./page";
import { TotpRequirementSection } from "./totp-requirement";

const TABS = [
  { show: "", title: "Accounts", about: "Who can log in, and with which role" },
  { show: "groups", title: "Groups", about: "Named sets of users and machines" },
  { show: "authentication", title: "Authentication", about: "Single sign-on, identity providers and second factors" },
  { show: "cluster-wide", title: "Cluster-wide users", about: "Superadmins and auditors of all tenants" },
] as const;

/** Without a tenant, "Accounts" has the cluster-wide users. */
export function userTabsOf(user: User, tenant: Tenant | undefined) {
  const isListed = { "": true, groups: tenant, authentication: true, "cluster-wide": tenant && mayReadUsers(user, "") };
  return TABS.filter(({ show }) => isListed[show]).map(({ show, ...tab }) => ({
    ...tab,
    show,
    href: tenant ? routeHref(tenant.slug, ROUTE_USERS, "", { show }) : routeHref(ROUTE_USERS, "", "", { show }),
  }));
}

export function UsersView({ user, tenant }: { user: User; tenant?: Tenant }) {
  const route = useRoute();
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

  const tabs = userTabsOf(user, tenant);
  const current = tabs.find(({ show }) => show === new URLSearchParams(route.query).get("show"))?.show ?? "";
  return (
    <>
      <PageHead title="Users" more="Who can log in, and with which role." />
      <SectionTabs label="User sections">
        {tabs.map(({ show, title, href }) => (
          <SectionTab key={show} href={href} current={show === current}>
            {title}
          </SectionTab>
        ))}
      </SectionTabs>
      <PageBody>
        {current === "" && <UserList me={user} tenant={tenant} />}
        {current === "groups" && tenant && <Groups {...{ user, tenant }} />}
        {current === "authentication" && tenant && <Authentication me={user} tenant={tenant} />}
        {current === "authentication" && mayReadUsers(user, "") && <Authentication me={user} />}
        {current === "cluster-wide" && <UserList me={user} />}
      </PageBody>
    </>
  );
}

const Groups = ({ user, tenant }: SectionProps) => (
  <Section
    title={`Groups of ${tenant.slug}`}
    add={mayManageNetworks(user) && { label: "New group", onClick: () => groupAdd({ user, tenant }) }}
    flush
  >
    <GroupSection {...{ user, tenant }} />
  </Section>
);

const Authentication = (props: { me: User; tenant?: Tenant }) => (
  <>
    <ProviderList {...props} />
    <TotpRequirementSection {...props} />
  </>
);
