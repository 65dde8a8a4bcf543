/** The Logins page, of a tenant or of the whole cluster. */
import type { Tenant, User } from "../../api/types";
import { Filters, PeriodFilter, SelectFilter, TextFilter } from "../../kit/filters";
import { Empty, PageBody, PageHead } from "../../kit/panel";
import { Rows, SectionLink } from "../../kit/section";
import { filterEditor, filterParse } from "../../lib/filter";
import type { Route } from "../../lib/route";
import { mayReadLog } from "../user/model";
import { LOGIN_FILTER, loginsHref, METHODS, RESULTS } from "./model";
import { LoginTable } from "./table";

const TABLE_ROWS = 50;

export function LoginsView({ user, tenant, route }: { user: User; tenant?: Tenant; route: Route }) {
  if (!mayReadLog(user)) {
    return (
      <Empty alone title="Your role cannot view logins">
        <p className="text-muted">Only administrators and auditors can view them.</p>
      </Empty>
    );
  }

  const filter = filterParse(LOGIN_FILTER, route.query);
  const { since, until, ...terms } = filter;
  const { apply, bind } = filterEditor(LOGIN_FILTER, (next) => loginsHref(tenant?.slug, next));
  return (
    <>
      <PageHead
        title="Logins"
        more={`Logins, refusals and lockouts ${tenant ? `in ${tenant.slug}` : "of all tenants and of cluster-wide users"}.`}
        actions={
          tenant &&
          !user.tenantId && <SectionLink href={loginsHref("", filter)}>Logins of the whole cluster</SectionLink>
        }
      />
      <PageBody>
        <Filters clearHref={Object.values(terms).some(Boolean) && loginsHref(tenant?.slug, { since, until })}>
          <TextFilter label="Account" placeholder="ann" {...bind("user")} />
          <TextFilter label="Address" placeholder="203.0.113.7" {...bind("address")} />
          <SelectFilter label="Result" options={RESULTS} {...bind("result")} />
          <SelectFilter label="Method" options={METHODS} {...bind("method")} />
          <PeriodFilter value={filter} onChange={apply} />
        </Filters>
        <Rows>
          <LoginTable {...{ tenant, filter }} rows={TABLE_ROWS} />
        </Rows>
      </PageBody>
    </>
  );
}
