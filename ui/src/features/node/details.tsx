import type { ReactNode } from "react";
import type { Cvlan, Node, Tenant, User } from "../../api/types";
import { Button, IconButton } from "../../kit/button";
import { Copyable } from "../../kit/copy";
import { dialogOpen } from "../../kit/open";
import { Fact } from "../../kit/panel";
import { Section } from "../../kit/section";
import { StateMark, type Tone } from "../../kit/state";
import { Tags } from "../../kit/tags";
import { age, timeFull } from "../../lib/format";
import { useNow } from "../../lib/hooks";
import { routeHref } from "../../lib/route";
import { nameOf } from "../../live/directory";
import { RecordLinks } from "../dns/links";
import { useRecords } from "../dns/model";
import { ReplaceDialog } from "../token/replace";
import { useNode } from "./api";
import { NodeDeleteDialog } from "./delete";
import { DeviceConfig, DeviceKeyDialog } from "./device";
import { NodeEditDialog, NodeGatewayDialog, NodeStatusDialog } from "./edit";
import { NodeExitDialog } from "./exit";
import { NODE_TEXTS } from "./fields";
import { KeyExpiry, KeyExpiryActions, NodeOwner } from "./owner";
import { sshServerText, sshSourceText } from "./ssh";
import { type Condition, conditionWords, configWords, isDevice, nodeCondition } from "./state";
import { systemOf } from "./system";

const Text = ({ text }: { text: string }) => <bdi className="wrap-anywhere">{text}</bdi>;

const LINK_BUTTON = "font-medium text-accent hover:underline touch:py-2.5";

const BANDS: Readonly<Record<Tone, string>> = {
  ...{ ok: "", wait: "bg-wash", warn: "bg-warn-wash", bad: "bg-bad-wash", off: "bg-ground", none: "bg-ground" },
};

/** `known` also includes the effect on other machines. */
export function NodeState({ node, condition: known }: { node: Node; condition: Condition | undefined }) {
  const now = useNow();
  const condition = known ?? nodeCondition(node);
  return (
    <div role="status" className={`flex items-start card gap-2.5 px-4 py-3 ${BANDS[condition.tone]}`}>
      <StateMark tone={condition.tone} className="mt-0.75" />
      <div className="min-w-0">
        <p className="font-semibold">{conditionWords(condition, node, now)}</p>
        {condition.remedies.map((remedy) => (
          <p key={remedy}>
            <Text text={remedy} />
          </p>
        ))}
      </div>
    </div>
  );
}

interface FactsProps {
  tenant: Tenant;
  cvlan: Cvlan;
  node: Node;
  mayWrite: boolean;
}

export function NodeFacts({ user, tenant, cvlan, node, mayWrite }: FactsProps & { user: User }) {
  const now = useNow();
  const host = node.hostname === node.name ? "" : node.hostname;
  const agent = node.agentVersion && `${node.app ? "Tailscale app" : "agent"} ${node.agentVersion}`;
  const about = [host, systemOf(node).name, agent, node.upgradeTo && `upgrading to ${node.upgradeTo}`]
    .filter(Boolean)
    .join(" · ");
  const records = useRecords(tenant.id).data?.items.filter(({ nodeIds }) => nodeIds.includes(node.id)) ?? [];
  const relay = useNode(node.tenantId, node.online && (node.tokenId || node.app) ? node.id : "").data?.relay;
  const copyable = (text: string, what: string) => text && <Copyable key={what} {...{ text, what }} />;
  const facts: [string, ReactNode][] = [
    ...NODE_TEXTS.map(({ key, label }): [string, ReactNode] => [
      label,
      node[key] && <Text key={key} text={node[key]} />,
    ]),
    ["Owner", !node.gateway && <NodeOwner key="o" {...{ user, tenant, node }} />],
    [
      "Key expiry",
      (node.keyExpiresAt !== undefined || node.ownerId !== "" || node.app) && (
        <span key="k" className="flex flex-wrap items-baseline gap-x-2">
          {node.keyExpiresAt && timeFull(node.keyExpiresAt)} <KeyExpiry node={node} />
          <KeyExpiryActions {...{ user, node }} />
        </span>
      ),
    ],
    [
      "Network",
      <a key="n" href={routeHref(tenant.slug, cvlan.name)} className="font-medium text-accent hover:underline">
        {cvlan.name}
      </a>,
    ],
    ["DNS name", copyable(`${node.name}.${cvlan.name}.internal`, "the DNS name")],
    ["DNS records", records.length > 0 && <RecordLinks key="r" {...{ tenant, records }} />],
    ["IPv4", copyable(node.ipv4, "the IPv4 address")],
    ["IPv6", copyable(node.ipv6, "the IPv6 address")],
    ["Endpoints", copyable(node.endpoints.join(", "), "the endpoints")],
    ["Tags", node.tags.length > 0 && <Tags key="t" tags={node.tags} />],
    node.tokenId || node.gateway || node.app
      ? [
          "System",
          <System key="m" text={node.gateway ? `The gateway of ${cvlan.name}` : about} {...{ node, mayWrite }} />,
        ]
      : ["Configuration", <Settings key="s" {...{ tenant, cvlan, node, mayWrite }} />],
    ["SSH server", (node.tokenId || node.app) && node.ssh && sshServerText(node.ssh)],
    ["SSH source", !node.gateway && sshSourceText(node.ssh)],
    ["Lock", node.locked && "Locked: admits only the peers in its /etc/cvlan-lock/lock"],
    ["Lifetime", node.ephemeral && "Ephemeral: removed when it leaves or stays offline"],
    ["Exit node", (node.exitId || (mayWrite && isDevice(node))) && <Exit key="x" {...{ node, mayWrite }} />],
    ["Paths", node.tokenId && !node.app && node.state === "online" && <Paths key="p" node={node} />],
    ["Relay", node.online && relay && <Text key="l" text={relay} />],
    ["Public key", copyable(node.wgPublicKey, "the WireGuard public key")],
    ["ID", copyable(node.id, "the ID")],
    ["Joined", <Joined key="j" node={node} now={now} />],
  ];
  return (
    <Section title="Details">
      <dl className="gap-x-12 py-1.5 min-[75rem]:columns-2">
        {facts.map(
          ([term, value]) =>
            value && (
              <Fact key={term} term={term}>
                {value}
              </Fact>
            ),
        )}
      </dl>
    </Section>
  );
}

/** Only the controller that the machine is connected to knows its paths. */
function Paths({ node }: { node: Node }) {
  const health = useNode(node.tenantId, node.online ? node.id : "").data?.health ?? node.health;
  const { direct = 0, relayed = 0 } = health ?? {};
  return (
    <span title="A path is direct if NAT traversal succeeds. Otherwise traffic goes through a relay.">
      {direct + relayed > 0 ? `${direct} direct, ${relayed} relayed` : "no active peers"}
    </span>
  );
}

export function NodeActions({ node, mayWrite, mayEnable }: { node: Node; mayWrite: boolean; mayEnable: boolean }) {
  const isOff = node.status === "disabled";
  const setStatus = (enable: boolean) =>
    dialogOpen((close) => <NodeStatusDialog {...{ node, enable }} onClose={close} />);
  return (
    <>
      {mayWrite && (
        <IconButton
          icon="edit"
          label="Edit"
          onClick={() => dialogOpen((close) => <NodeEditDialog node={node} onClose={close} />)}
        />
      )}
      {isOff && <IconButton icon="alert" label="Disable for another reason" onClick={() => setStatus(false)} />}
      {(!isOff || mayEnable) && (
        <Button icon="power" onClick={() => setStatus(isOff)}>
          {isOff ? "Enable" : "Disable"}
        </Button>
      )}
      {mayWrite && (
        <IconButton
          icon="trash"
          label="Delete"
          onClick={() => dialogOpen((close) => <NodeDeleteDialog node={node} onClose={close} />)}
        />
      )}
    </>
  );
}

function System({ text, node, mayWrite }: { text: string; node: Node; mayWrite: boolean }) {
  const replace = () => dialogOpen((close) => <ReplaceDialog node={node} onClose={close} />);
  return (
    <span className="flex flex-wrap items-baseline gap-x-4">
      <Text text={text} />
      {mayWrite && !node.gateway && !node.app && (
        <button type="button" onClick={replace} className={LINK_BUTTON}>
          Replace this machine
        </button>
      )}
    </span>
  );
}

function Exit({ node, mayWrite }: { node: Node; mayWrite: boolean }) {
  const change = () => dialogOpen((close) => <NodeExitDialog node={node} onClose={close} />);
  return (
    <span className="flex flex-wrap items-baseline gap-x-4">
      {node.exitId ? <Text text={node.exit || "deleted"} /> : <span className="text-muted">none</span>}
      {mayWrite && (
        <button type="button" onClick={change} className={LINK_BUTTON}>
          Choose exit node
        </button>
      )}
    </span>
  );
}

/** A device without an agent is configured manually. */
function Settings({ mayWrite, ...props }: FactsProps) {
  const { cvlan, node } = props;
  const show = () =>
    dialogOpen((close) => <DeviceConfig {...props} mayWrite={mayWrite} privateKey={undefined} onClose={close} />);
  const rotate = () => dialogOpen((close) => <DeviceKeyDialog {...props} onClose={close} />);
  const change = () => dialogOpen((close) => <NodeGatewayDialog cvlan={cvlan} node={node} onClose={close} />);
  return (
    <span className="flex flex-wrap gap-x-4">
      <span className="touch:py-2.5">{configWords(node)}</span>
      <button type="button" onClick={show} className={LINK_BUTTON}>
        Show configuration
      </button>
      {mayWrite && (
        <button type="button" onClick={rotate} className={LINK_BUTTON}>
          New key
        </button>
      )}
      {mayWrite && (
        <button type="button" onClick={change} className={LINK_BUTTON}>
          {node.throughGateway ? "Connect directly" : "Use the gateway"}
        </button>
      )}
    </span>
  );
}

function Joined({ node, now }: { node: Node; now: number }) {
  return (
    <span title={timeFull(node.createdAt)}>
      {age(node.createdAt, now)} ago
      {node.tokenId ? " with token " : !node.app && ", added manually"}
      {node.tokenId && <bdi>{nameOf(node.tokenId)}</bdi>}
    </span>
  );
}
