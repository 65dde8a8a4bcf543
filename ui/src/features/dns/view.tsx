/** The DNS page: the public zone, custom records and split DNS domains. Its search is stored in the URL. */
import { type ReactNode, useMemo, useRef } from "react";
import type { Tenant, User } from "../../api/types";
import type { DnsDomain, DnsName } from "../../gen/cvlan/v1/dns";
import { dialogOpen } from "../../kit/open";
import { PageBody, PageHead, Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { Section } from "../../kit/section";
import { naturalCompare } from "../../lib/format";
import { keyHint, useShortcut } from "../../lib/hooks";
import { ROUTE_DNS, type Route, routeGo, routeHref } from "../../lib/route";
import { useTyped } from "../../lib/typed";
import { cvlansBySize, useCvlans } from "../cvlan/model";
import { useNodes } from "../node/api";
import { mayManageNetworks, mayRedirectDns } from "../user/model";
import { DomainAddDialog } from "./domain-dialogs";
import { DomainLine, RecordLine } from "./lines";
import { entryMatches, useDomains, useRecords, zoneOf } from "./model";
import { RecordAddDialog } from "./record-dialogs";
import { ZoneSection } from "./zone/section";

/** A page with more entries has a search field. */
const SEARCH_ABOVE = 10;

export function DnsView({ user, tenant, route }: { user: User; tenant: Tenant; route: Route }) {
  const [records, domains] = [useRecords(tenant.id), useDomains(tenant.id)];
  const loadedCvlans = useCvlans(tenant.id).data?.items;
  const cvlans = (loadedCvlans ?? []).toSorted((a, b) => naturalCompare(a.name, b.name));
  const nodes = useNodes(tenant.id).data?.items;
  const machines = useMemo(() => new Map(nodes?.map((node) => [node.id, node])), [nodes]);
  const search = new URLSearchParams(route.query).get("q") ?? "";
  const [text, setText] = useTyped(route, search, (q) => routeGo(routeHref(tenant.slug, ROUTE_DNS, "", { q }), true));
  const field = useRef<HTMLInputElement>(null);
  useShortcut("/", () => field.current?.focus());

  const dialog = { tenantId: tenant.id, cvlans };
  const addRecord = () => dialogOpen((close) => <RecordAddDialog {...dialog} user={user} onClose={close} />);
  const addDomain = () => dialogOpen((close) => <DomainAddDialog {...dialog} onClose={close} />);
  const mayAddRecord = cvlans.length > 0 && mayManageNetworks(user);
  const total = (records.data?.items.length ?? 0) + (domains.data?.items.length ?? 0);
  // The field stays while the user clears it.
  const hasSearch = total > SEARCH_ABOVE || text !== "" || (field.current !== null && total > 0);
  const zone = zoneOf(cvlansBySize(cvlans)[0]?.name ?? "NETWORK");
  return (
    <>
      <PageHead title="DNS" more={`Every machine has a name such as web.${zone}.`} />
      <PageBody>
        {loadedCvlans?.length === 0 && <p>Records and domains belong to a network. Create a network first.</p>}
        {hasSearch && (
          <input
            ref={field}
            type="search"
            aria-label="Find a record or domain"
            placeholder={`Name, machine, address or description${keyHint("/")}`}
            className="input"
            value={text}
            onChange={(event) => setText(event.target.value)}
          />
        )}
        <div hidden={text !== ""} className="empty:hidden">
          <ZoneSection {...{ user, tenant }} />
        </div>
        <EntryList
          title="Records"
          query={records}
          text={text}
          add={mayAddRecord && { label: "New record", onClick: addRecord }}
          line={(record) => <RecordLine key={record.id} {...{ user, tenant, record, machines }} />}
        >
          No custom records. A record gives machines or IP addresses another name, such as wiki.{zone} or the wildcard
          *.apps.{zone}.
        </EntryList>
        <EntryList
          title="Split DNS"
          query={domains}
          text={text}
          add={mayAddRecord && mayRedirectDns(user) && { label: "New domain", onClick: addDomain }}
          line={(domain) => <DomainLine key={domain.id} {...{ user, domain }} />}
        >
          No split DNS domains. A tenant administrator can send the queries for a domain such as corp.example to your
          own DNS servers.
        </EntryList>
      </PageBody>
    </>
  );
}

interface ListProps<T> {
  title: string;
  query: { data: { items: T[] } | undefined; error: unknown; refetch: () => unknown };
  /** The search. */
  text: string;
  add: false | { label: string; onClick: () => void };
  line: (entry: T) => ReactNode;
  /** The text for an empty list. */
  children: ReactNode;
}

function EntryList<T extends DnsName | DnsDomain>({ title, query, text, add, line, children }: ListProps<T>) {
  const { data, error, refetch } = query;
  const all = data?.items ?? [];
  const found = all
    .filter((entry) => entryMatches(entry, text))
    .toSorted((a, b) => naturalCompare(a.cvlan, b.cvlan) || naturalCompare(a.name, b.name));
  return (
    <Section title={title} total={all.length} add={add}>
      {!data && (error ? <ProblemBox error={error} onRetry={() => void refetch()} /> : <Skeleton rows={2} />)}
      {data && found.length === 0 && (
        <p className="py-2 wrap-anywhere text-muted">{all.length === 0 ? children : "No matches."}</p>
      )}
      <ul className="divide-y divide-line/60">{found.map(line)}</ul>
    </Section>
  );
}
