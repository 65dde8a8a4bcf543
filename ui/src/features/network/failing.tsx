import { StateMark, TONE_TEXT } from "../../kit/state";
import { plural } from "../../lib/format";
import { useShortcut } from "../../lib/hooks";
import { ROUTE_ANY, routeGo, routeHref } from "../../lib/route";
import { carrierFind, type Effect, effectsOf } from "./failure";
import type { Ways } from "./ways";

/** Ways that a line names. */
const NAMED_MAX = 5;

interface FailingProps {
  tenant: string;
  ways: Ways;
  /** The key of the carrier that would fail; "" for none. */
  asked: string;
  /** The gateways of so many other networks have it, too. */
  elsewhere: number;
  /** The address of the page without it. */
  back: string;
}

/** What would happen if a vrouter or a machine failed. It is read aloud when it changes. */
export function Failing({ asked, ...props }: FailingProps) {
  const carrier = carrierFind(props.ways, asked);
  return (
    <div aria-live="polite">
      {carrier && <Effects {...props} {...carrier} effects={effectsOf(props.ways, asked)} />}
    </div>
  );
}

interface EffectsProps extends Omit<FailingProps, "asked"> {
  name: string;
  nodeId?: string;
  effects: readonly Effect[];
}

function Effects({ tenant, name, nodeId, effects, elsewhere, back }: EffectsProps) {
  useShortcut("Escape", () => routeGo(back));
  const link = "text-xs font-medium text-accent hover:underline touch:py-2.5";
  return (
    <section aria-label={`If ${name} fails`} className="border-t px-4 py-2.5">
      <div className="flex items-center gap-4">
        <h2 className="font-semibold">If {name} fails</h2>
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
      {elsewhere > 0 && (
        <p className="text-xs text-muted">
          {name} also hosts the gateways of {plural(elsewhere, "other network")}.
        </p>
      )}
    </section>
  );
}

function EffectLine({ effect: { tone, text, remedy, ways } }: { effect: Effect }) {
  const more = ways.length - NAMED_MAX;
  return (
    <li className="flex items-start gap-2.5 py-1">
      <StateMark tone={tone} className="mt-0.75" />
      <span className="min-w-0 wrap-anywhere">
        {ways.slice(0, NAMED_MAX).map(({ key, name, place }, at) => (
          <span key={key}>
            {at > 0 && ", "}
            <bdi className="font-medium">{name || place}</bdi>
          </span>
        ))}
        {more > 0 && ` and ${plural(more, "more route")}`}:{" "}
        <span className={`font-medium ${TONE_TEXT[tone]}`}>{text}.</span>
        {remedy && <bdi className="block text-left text-xs text-muted">{remedy}.</bdi>}
      </span>
    </li>
  );
}
