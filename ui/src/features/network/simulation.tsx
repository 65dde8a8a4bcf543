import { StateMark, TONE_TEXT } from "../../kit/state";
import { plural } from "../../lib/format";
import { useShortcut } from "../../lib/hooks";
import { ROUTE_ANY, routeGo, routeHref } from "../../lib/route";
import { type Effect, effectsOf, findHop } from "./failure";
import type { Paths } from "./paths";

const NAMED_MAX = 5;

interface SimulationProps {
  tenant: string;
  paths: Paths;
  /** The hop whose failure is simulated, or "". */
  failedKey: string;
  /** The number of other networks whose gateway it hosts. */
  otherNetworks: number;
  /** The URL without the simulation. */
  back: string;
}

/** The result of a failure simulation. Screen readers announce its changes. */
export function FailureSimulation({ failedKey, ...props }: SimulationProps) {
  const hop = findHop(props.paths, failedKey);
  return (
    <div aria-live="polite" className="empty:absolute">
      {hop && <Effects {...props} {...hop} effects={effectsOf(props.paths, failedKey)} />}
    </div>
  );
}

interface EffectsProps extends Omit<SimulationProps, "failedKey"> {
  name: string;
  nodeId?: string;
  effects: readonly Effect[];
}

function Effects({ tenant, name, nodeId, effects, otherNetworks, back }: EffectsProps) {
  useShortcut("Escape", () => routeGo(back));
  const link = "text-xs font-medium text-accent hover:underline touch:py-2.5";
  return (
    <section aria-label={`If ${name} fails`} className="card px-4 py-2.5">
      <div className="flex items-center gap-4">
        <h2 className="heading">If {name} fails</h2>
        {nodeId && (
          <a href={routeHref(tenant, ROUTE_ANY, nodeId)} className={link}>
            Open {name}
          </a>
        )}
        <a href={back} className={`ml-auto ${link}`}>
          Close
        </a>
      </div>
      <ul>
        {effects.map((effect) => (
          <EffectLine key={`${effect.text} ${effect.remedy}`} effect={effect} />
        ))}
      </ul>
      {otherNetworks > 0 && (
        <p className="text-xs text-muted">
          {name} also hosts the gateways of {plural(otherNetworks, "other network")}.
        </p>
      )}
    </section>
  );
}

function EffectLine({ effect: { tone, text, remedy, paths } }: { effect: Effect }) {
  const more = paths.length - NAMED_MAX;
  return (
    <li className="flex items-start gap-2.5 py-1">
      <StateMark tone={tone} className="mt-0.75" />
      <span className="min-w-0 wrap-anywhere">
        {paths.slice(0, NAMED_MAX).map(({ key, name, target }, at) => (
          <span key={key}>
            {at > 0 && ", "}
            <bdi className="font-medium">{name || target}</bdi>
          </span>
        ))}
        {more > 0 && ` and ${plural(more, "more route")}`}:{" "}
        <span className={`font-medium ${TONE_TEXT[tone]}`}>{text}.</span>
        {remedy && <bdi className="block text-left text-xs text-muted">{remedy}.</bdi>}
      </span>
    </li>
  );
}
