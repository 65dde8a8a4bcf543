/** The table of logins, on the Logins page and on a user's page. */
import type { Tenant } from "../../api/types";
import * as api from "../../gen/api";
import type { LoginRecord } from "../../gen/cvlan/v1/login";
import { Icon } from "../../kit/icon";
import { Pager, usePages } from "../../kit/pager";
import { UserName } from "../../kit/person";
import { type Column, Detail, NoRows, QueryState, Table } from "../../kit/table";
import { type Options, optionOf } from "../../lib/filter";
import { clock, count, day, timeFull } from "../../lib/format";
import { OBSERVED, periodShown } from "../../live/observations";
import { useCall } from "../../live/queries";
import { Warnings } from "../access/warnings";
import { type LoginFilter, METHODS, RESULTS } from "./model";

export function LoginTable({ tenant, filter, rows }: { tenant?: Tenant; filter: LoginFilter; rows: number }) {
  const pages = usePages(filter);
  const params = {
    ...filter,
    ...periodShown(filter),
    tenant: tenant?.id,
    method: optionOf(METHODS, filter.method),
    result: optionOf(RESULTS, filter.result),
    limit: rows,
    cursor: pages.cursor,
  };
  const query = useCall(["logins", params], api.loginList, params, OBSERVED);
  const { data } = query;
  return (
    <div aria-busy={query.isPlaceholderData}>
      <QueryState query={query} />
      <Warnings all={data?.warnings} className="border-b" />
      {data?.items.length === 0 && (
        <NoRows>
          {data.nextCursor
            ? "No match on this page. The next one has older logins."
            : "No login matches in this period."}
        </NoRows>
      )}
      <Table label="Logins" columns={columnsOf(!tenant)} items={data?.items ?? []} />
      <Pager pages={pages} next={data?.nextCursor} />
    </div>
  );
}

const labelOf = (options: Options, value: string) => (value && new Map(options).get(value)) ?? value;

const columnsOf = (showsTenant: boolean): Column<LoginRecord>[] => [
  {
    title: "Account",
    render: ({ user, userId, tenant, server }) => (
      <>
        {user ? (
          <span className="font-semibold">
            <UserName login={user} id={userId} />
          </span>
        ) : (
          <span className="text-muted">{server ? "No user" : "Unknown account"}</span>
        )}
        {showsTenant && <Detail>{tenant || (user && "cluster-wide")}</Detail>}
      </>
    ),
  },
  { title: "Result", render: (login) => <Result login={login} /> },
  {
    title: "Method",
    render: ({ method, via, server, account, rule }) => (
      <>
        {labelOf(METHODS, method)}
        <Detail>{server ? `${via || "unknown node"} to ${account ? `${account}@` : ""}${server}` : via}</Detail>
        {rule && <Detail>rule {rule}</Detail>}
      </>
    ),
  },
  { title: "Address", render: ({ address }) => <span className="num">{address || "Many addresses"}</span> },
  {
    title: "Time",
    isNumeric: true,
    render: ({ firstAt, lastAt }) => (
      <time dateTime={firstAt} title={timeFull(firstAt)}>
        {[...new Set([clock(firstAt), clock(lastAt)])].join("–")}
        <Detail>{day(firstAt)}</Detail>
      </time>
    ),
  },
];

function Result({ login: { result, reason, count: attempts } }: { login: LoginRecord }) {
  const times = Number(attempts) > 1 && ` ${count(Number(attempts))} times`;
  // The normal first step of a login with a second factor.
  if (reason === "totp_required") return <span className="text-muted">Asked for a TOTP code{times}</span>;

  const isSuccess = result === "success";
  return (
    <>
      <span className={`flex items-center gap-1 ${isSuccess ? "" : "text-bad"}`}>
        <Icon
          name={isSuccess ? "check" : result === "locked" ? "lock" : "close"}
          className={isSuccess ? "text-ok" : ""}
        />
        {labelOf(RESULTS, result)}
        {times}
      </span>
      <Detail>
        <code className="mono">{reason}</code>
      </Detail>
    </>
  );
}
