import type { User } from "../../api/types";
import type { OwnCvlanList } from "../../gen/cvlan/v1/own_node";
import { Button } from "../../kit/button";
import { Commands } from "../../kit/copy";
import { Icon, type IconName } from "../../kit/icon";
import { dialogOpen } from "../../kit/open";
import { Section } from "../../kit/section";
import { AppSteps } from "./app-steps";
import { OwnDeviceAddDialog } from "./dialogs";
import { NO_SELF_SERVICE } from "./fields";
import { WireGuardLink } from "./file";
import { type JoinMethod, joinCommand, joinMethods, tenantOf } from "./model";
import { Packages } from "./packages";
import { ownSystem, type System } from "./system";

const METHODS: Readonly<Record<JoinMethod, { icon: IconName; title: string }>> = {
  app: { icon: "laptop", title: "A laptop or phone, with the Tailscale app" },
  phone: { icon: "device", title: "A phone or tablet, with the WireGuard app" },
  computer: { icon: "laptop", title: "A Mac or Windows computer, with the WireGuard app" },
  agent: { icon: "linux", title: "A Linux machine, with the agent" },
};

const HERE: Readonly<Record<System, string>> = {
  Windows: "Windows computer",
  macOS: "Mac",
  iOS: "iPhone or iPad",
  Android: "Android device",
  Linux: "Linux machine",
};

interface AddProps {
  user: User;
  options: OwnCvlanList;
}

export function AddSections(props: AddProps) {
  if (props.options.items.length === 0) return <p className="text-muted">{NO_SELF_SERVICE}</p>;

  const system = ownSystem();
  const { best, others } = joinMethods(props.options, system);
  return (
    <>
      <Section title={`Connect this ${HERE[system]}`}>
        <div className="grid grid-cols-1 gap-3 py-2.5">
          {best ? (
            <Steps {...props} method={best} isRecommended />
          ) : (
            <p className="text-muted">
              It needs a network with a gateway, or one that accepts Tailscale apps. Ask an administrator for either.
            </p>
          )}
        </div>
      </Section>
      {others.length > 0 && (
        <Section title="Other ways to connect" flush>
          {others.map((method) => (
            <details key={method} className="group border-b border-line/60">
              <summary className="flex min-h-12 items-center gap-3 px-4 py-2 font-medium hover:bg-raised/60 focus-visible:-outline-offset-2">
                <Icon name={METHODS[method].icon} className="text-muted" />
                {METHODS[method].title}
                <Icon name="chevron" className="ml-auto text-muted group-open:rotate-90" />
              </summary>
              {/* Without `hidden`, a colour transition in the folded part never finishes. */}
              <div className="hidden grid-cols-1 gap-3 px-4 pb-4 group-open:grid">
                <Steps {...props} method={method} />
              </div>
            </details>
          ))}
        </Section>
      )}
    </>
  );
}

function Steps({ user, options, method, isRecommended }: AddProps & { method: JoinMethod; isRecommended?: boolean }) {
  if (method === "app") return <AppSteps tenant={tenantOf(user)} />;
  if (method === "agent") return <AgentSteps user={user} />;

  const forDevices = { ...options, items: options.items.filter(({ acceptsDevices }) => acceptsDevices) };
  const open = () => dialogOpen((close) => <OwnDeviceAddDialog kind={method} options={forDevices} onClose={close} />);
  return (
    <div className="flex flex-wrap items-center justify-between gap-x-4 gap-y-2">
      <p>
        Install the <WireGuardLink />. Then add the {method} here, and import its configuration.
      </p>
      <Button icon="plus" variant={isRecommended ? "solid" : "plain"} onClick={open}>
        Add a {method}
      </Button>
    </div>
  );
}

function AgentSteps({ user }: { user: User }) {
  return (
    <>
      <p>Install the package cvlan on the machine, then run this command there. It asks you to confirm in a browser.</p>
      <Commands
        label="Copy the join command"
        lines={[joinCommand(location.origin + location.pathname, tenantOf(user))]}
      />
      <Packages />
    </>
  );
}
