/** The nouns of the log. The Networks page shows their sections in this order. */

import type { LogEvent } from "../api/types";
import type { Folds } from "../live/fold";
import { apiKeyFold } from "./api-key/model";
import { pendingFold } from "./change/model";
import { cvlanFold } from "./cvlan/model";
import { CvlanSection } from "./cvlan/section";
import { domainFold, recordFold } from "./dns/model";
import { gatewayFold, gatewaysFold } from "./gateway";
import { GROUP_NOUN } from "./group";
import { nodeFold } from "./node/model";
import { nodeGroupsFold } from "./node/related";
import type { Noun } from "./noun";
import { POLICY_NOUN } from "./policy";
import { providerFold } from "./provider/model";
import { rolloutFold, rolloutsFold } from "./rollout/model";
import { ROUTE_NOUN } from "./route";
import { SITE_NOUN } from "./site";
import { tenantFold } from "./tenant/model";
import { tokenFold } from "./token/model";
import { TokenSection } from "./token/section";
import { trustFold } from "./trust/model";
import { totpRequirementFold, userFold } from "./user/model";
import { vrouterFold, vrouterGatewayFold } from "./vrouter/model";
import { webhookFold } from "./webhook/model";

const NOUNS = {
  system: {},
  tenant: { folds: { tenants: tenantFold } },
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
  user: { folds: { users: userFold } },
  provider: { folds: { providers: providerFold } },
  totp: { folds: { "totp-requirements": totpRequirementFold } },
  apiKey: { folds: { "api-keys": apiKeyFold, trusts: trustFold } },
  webhook: { folds: { webhooks: webhookFold } },
  member: {},
  vrouter: { folds: { vrouters: vrouterFold, "vrouter-gateways": vrouterGatewayFold } },
  gateway: { folds: { gateway: gatewayFold, gateways: gatewaysFold } },
  change: { folds: { "pending-changes": pendingFold } },
} satisfies Partial<Record<keyof LogEvent, Noun>>;

type NounName = keyof typeof NOUNS;

const entries = Object.entries(NOUNS) as [NounName, Noun][];

export const FOLDS: Folds = Object.assign({}, ...entries.map(([, { folds }]) => folds));

export const SECTIONS = entries.flatMap(([name, { section }]) => (section ? [{ name, View: section }] : []));

export const eventNoun = (event: LogEvent): NounName | undefined => entries.find(([name]) => event[name])?.[0];
