/** The nouns of the log, one line each. The page Networks shows their sections in this order. */
import type { LogEvent } from "../api/types";
import type { Folds } from "../live/fold";
import { apiKeyDescribe, apiKeyFold } from "./api-key/model";
import { cvlanDescribe, cvlanFold } from "./cvlan/model";
import { CvlanSection } from "./cvlan/section";
import { gatewayDescribe, gatewayFold, gatewaysFold } from "./gateway";
import { GROUP_NOUN } from "./group";
import { memberDescribe } from "./member/model";
import { nodeDescribe, nodeFold } from "./node/model";
import { nodeGroupsFold, nodeHistoryFold } from "./node/related";
import type { Noun } from "./noun";
import { POLICY_NOUN } from "./policy";
import { ROUTE_NOUN } from "./route";
import { type NameOf, type Sentence, who } from "./sentence";
import { SITE_NOUN } from "./site";
import { systemDescribe } from "./system/model";
import { tenantDescribe, tenantFold } from "./tenant/model";
import { tokenDescribe, tokenFold } from "./token/model";
import { TokenSection } from "./token/section";
import { userDescribe, userFold } from "./user/model";
import { vrouterDescribe, vrouterFold, vrouterGatewayFold } from "./vrouter/model";

const NOUNS = {
  system: { describe: systemDescribe },
  tenant: { describe: tenantDescribe, folds: { tenants: tenantFold } },
  cvlan: { describe: cvlanDescribe, folds: { cvlans: cvlanFold }, section: CvlanSection },
  node: {
    describe: nodeDescribe,
    folds: { nodes: nodeFold, "node-groups": nodeGroupsFold, "node-history": nodeHistoryFold },
  },
  route: ROUTE_NOUN,
  site: SITE_NOUN,
  token: { describe: tokenDescribe, folds: { tokens: tokenFold }, section: TokenSection },
  group: GROUP_NOUN,
  policy: POLICY_NOUN,
  user: { describe: userDescribe, folds: { users: userFold } },
  apiKey: { describe: apiKeyDescribe, folds: { "api-keys": apiKeyFold } },
  member: { describe: memberDescribe },
  vrouter: { describe: vrouterDescribe, folds: { vrouters: vrouterFold, "vrouter-gateways": vrouterGatewayFold } },
  gateway: { describe: gatewayDescribe, folds: { gateway: gatewayFold, gateways: gatewaysFold } },
} satisfies Partial<Record<keyof LogEvent, Noun>>;

type NounName = keyof typeof NOUNS;

const entries = Object.entries(NOUNS) as [NounName, Noun][];

export const FOLDS: Folds = Object.assign({}, ...entries.map(([, { folds }]) => folds));

export const SECTIONS = entries.flatMap(([name, { section }]) => (section ? [{ name, View: section }] : []));

export const eventNoun = (event: LogEvent): NounName | undefined => entries.find(([name]) => event[name])?.[0];

/** The sentence for any event. An event that this page does not know, from a newer controller, is named by its verb. */
export function eventSentence(event: LogEvent, nameOf: NameOf): Sentence {
  const noun = eventNoun(event);
  const sentence = noun && NOUNS[noun].describe(event, nameOf);
  if (sentence) return sentence;
  const verb = noun && Object.keys(event[noun] ?? {})[0];
  return { tone: "change", parts: [who(event, nameOf), `: ${noun ? [noun, verb].filter(Boolean).join(" ") : "?"}`] };
}
