/** The nouns of the log, and the pages. */

import type { LogEvent, Tenant, User } from "../api/types";
import type { KeyKind } from "../gen/kinds";
import {
  ROUTE_ACCESS,
  ROUTE_API_KEYS,
  ROUTE_CLUSTER,
  ROUTE_DNS,
  ROUTE_EVENTS,
  ROUTE_LOGINS,
  ROUTE_NETWORKS,
  ROUTE_ROLLOUTS,
  ROUTE_TRAFFIC,
  ROUTE_USERS,
  ROUTE_VROUTERS,
  ROUTE_WEBHOOKS,
  routeHref,
} from "../lib/route";
import type { Folds } from "../live/fold";
import { AccessView } from "./access/view";
import { apiKeyFold } from "./api-key/model";
import { ApiKeysView } from "./api-key/view";
import { pendingFold } from "./change/model";
import { cvlanFold } from "./cvlan/model";
import { CvlanSection } from "./cvlan/section";
import { domainFold, recordFold } from "./dns/model";
import { DnsView } from "./dns/view";
import { zoneFold } from "./dns/zone/model";
import { gatewayFold, gatewaysFold } from "./gateway";
import { GROUP_NOUN } from "./group";
import { EventsView } from "./log/view";
import { LoginsView } from "./logins/view";
import { MachinesView } from "./machines/view";
import { ClusterPage } from "./member/view";
import { nodeFold } from "./node/model";
import { nodeGroupsFold } from "./node/related";
import type { Noun, Page } from "./noun";
import { POLICY_NOUN } from "./policy";
import { providerFold } from "./provider/model";
import { RolloutsPage } from "./rollout/list";
import { rolloutFold, rolloutsFold } from "./rollout/model";
import { ROUTE_NOUN } from "./route";
import { SITE_NOUN } from "./site";
import { tenantFold } from "./tenant/model";
import { SectionsView } from "./tenant/view";
import { tokenFold } from "./token/model";
import { TokenSection } from "./token/section";
import { TrafficView } from "./traffic/view";
import { trustFold } from "./trust/model";
import {
  mayReadCluster,
  mayReadFlows,
  mayReadLog,
  mayReadUsers,
  totpRequirementFold,
  userDetailsFold,
  userFold,
} from "./user/model";
import { UsersView } from "./user/view";
import { vrouterFold, vrouterGatewayFold } from "./vrouter/model";
import { VRoutersView } from "./vrouter/view";
import { webhookFold } from "./webhook/model";
import { WebhooksView } from "./webhook/view";

/** The Networks page shows their sections in this order. */
const NOUNS = {
  system: {},
  tenant: { folds: { tenants: tenantFold, zone: zoneFold } },
  cvlan: { folds: { cvlans: cvlanFold }, section: CvlanSection },
  node: {
    folds: { nodes: nodeFold, "node-groups": nodeGroupsFold },
  },
  route: ROUTE_NOUN,
  site: SITE_NOUN,
  name: { folds: { names: recordFold, domains: domainFold } },
  token: { folds: { tokens: tokenFold }, section: TokenSection },
  rollout: { folds: { rollouts: rolloutsFold, rollout: rolloutFold } },
  group: GROUP_NOUN,
  policy: POLICY_NOUN,
  user: { folds: { users: userFold, "user-details": userDetailsFold } },
  provider: { folds: { providers: providerFold } },
  totp: { folds: { "totp-requirements": totpRequirementFold } },
  apiKey: { folds: { "api-keys": apiKeyFold, trusts: trustFold } },
  webhook: { folds: { webhooks: webhookFold } },
  member: {},
  relay: {},
  vrouter: { folds: { vrouters: vrouterFold, "vrouter-gateways": vrouterGatewayFold } },
  gateway: { folds: { gateway: gatewayFold, gateways: gatewaysFold } },
  change: { folds: { "pending-changes": pendingFold } },
} satisfies Partial<Record<keyof LogEvent, Noun>>;

type NounName = keyof typeof NOUNS;

const entries = Object.entries(NOUNS) as [NounName, Noun][];

export const FOLDS: Folds = Object.assign({}, ...entries.map(([, { folds }]) => folds));

export const SECTIONS = entries.flatMap(([name, { section }]) => (section ? [{ name, View: section }] : []));

export const eventNoun = (event: LogEvent): NounName | undefined => entries.find(([name]) => event[name])?.[0];

/** The navigation lists them in this order. */
const PAGE_ENTRIES = {
  machines: {
    route: "",
    title: "Machines",
    about: "Computers, servers and phones",
    isEssential: true,
    icon: "machines",
    kinds: ["node"],
    scope: "tenant",
    View: MachinesView,
  },
  networks: {
    route: ROUTE_NETWORKS,
    title: "Networks",
    about: "Address ranges, routes, gateways and tokens",
    isEssential: true,
    icon: "networks",
    kinds: ["tenant", "cvlan", "gateway", "route", "site", "token"],
    scope: "tenant",
    View: SectionsView,
  },
  dns: {
    route: ROUTE_DNS,
    title: "DNS",
    about: "Custom records, split DNS and certificates",
    icon: "signpost",
    kinds: ["name", "domain"],
    scope: "tenant",
    View: DnsView,
  },
  access: {
    route: ROUTE_ACCESS,
    title: "Access rules",
    about: "Who may connect to what",
    isEssential: true,
    shortTitle: "Access",
    icon: "shield",
    kinds: ["policy", "group"],
    scope: "tenant",
    View: AccessView,
  },
  traffic: {
    route: ROUTE_TRAFFIC,
    title: "Traffic",
    about: "Recorded connections, from the flow logs",
    icon: "turn",
    kinds: [],
    isListed: mayReadFlows,
    scope: "tenant",
    View: TrafficView,
  },
  rollouts: {
    route: ROUTE_ROLLOUTS,
    title: "Rollouts",
    about: "Upgrades of the agents",
    icon: "up",
    kinds: [],
    scope: "tenant",
    View: RolloutsPage,
  },
  users: {
    route: ROUTE_USERS,
    title: "Users",
    about: "People, groups and single sign-on",
    isEssential: true,
    icon: "users",
    kinds: ["user", "group", "provider", "totp"],
    isListed: mayReadUsers,
    scope: "both",
    View: UsersView,
  },
  "api-keys": {
    route: ROUTE_API_KEYS,
    title: "API keys",
    about: "Credentials for scripts and CI jobs",
    icon: "key",
    kinds: ["api_key"],
    isListed: mayReadUsers,
    scope: "both",
    View: ApiKeysView,
  },
  events: {
    route: ROUTE_EVENTS,
    title: "Events",
    about: "The audit log: who changed what, and its undo",
    isEssential: true,
    icon: "changes",
    kinds: [],
    isListed: mayReadLog,
    scope: "both",
    View: EventsView,
  },
  logins: {
    route: ROUTE_LOGINS,
    title: "Logins",
    about: "Logins, refusals and lockouts",
    icon: "in",
    kinds: [],
    isListed: mayReadLog,
    scope: "both",
    View: LoginsView,
  },
  webhooks: {
    route: ROUTE_WEBHOOKS,
    title: "Webhooks",
    about: "Notifications to other systems",
    icon: "bell",
    kinds: ["webhook"],
    isListed: mayReadLog,
    scope: "tenant",
    View: WebhooksView,
  },
  controllers: {
    route: ROUTE_CLUSTER,
    title: "Controllers",
    about: "The cluster: members, quorum, backup, relays and log",
    icon: "controllers",
    kinds: [],
    isListed: mayReadCluster,
    scope: "cluster",
    View: ClusterPage,
  },
  vrouters: {
    route: ROUTE_VROUTERS,
    title: "Vrouters",
    about: "The hosts of gateways",
    icon: "vrouters",
    kinds: [],
    isListed: mayReadCluster,
    scope: "cluster",
    View: VRoutersView,
  },
} as const satisfies Record<string, Page>;

export type PageName = keyof typeof PAGE_ENTRIES;

/** A new kind fails the type check until a page has it, or this list of the kinds without settings. */
type KindWithoutPage = Exclude<
  KeyKind,
  (typeof PAGE_ENTRIES)[PageName]["kinds"][number] | "member" | "relay" | "vrouter" | "rollout"
>;

export const PAGES: Record<PageName | KindWithoutPage, Page> = PAGE_ENTRIES;

export const PAGE_NAMES = Object.keys(PAGES) as PageName[];

/** The pages that a user may open, each with its link. */
export const pagesListed = (user: User, tenant: Tenant | undefined) =>
  PAGE_NAMES.flatMap((name) => {
    const page = PAGES[name];
    const isListed = page.isListed?.(user, tenant?.id ?? "") ?? true;
    if (!isListed || (page.scope === "tenant" && !tenant)) return [];

    const href = tenant && page.scope !== "cluster" ? routeHref(tenant.slug, page.route) : routeHref(page.route);
    return [{ ...page, name, href }];
  });

/** The page that a segment of the URL names. */
export const pageNamed = (segment: string) =>
  PAGE_NAMES.find((name) => segment !== "" && PAGES[name].route === segment);
