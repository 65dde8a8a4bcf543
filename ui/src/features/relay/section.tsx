/** The stand-alone relays, on the Controllers page. */
import type { StandaloneRelay } from "../../gen/cvlan/v1/relay";
import { IconButton } from "../../kit/button";
import { dialogOpen } from "../../kit/open";
import { Section } from "../../kit/section";
import { StateMark, TONE_TEXT, type Tone } from "../../kit/state";
import { count, plural } from "../../lib/format";
import { commandsSplit } from "../chain/model";
import { RelayAddDialog, RelayRemoveDialog } from "./dialogs";

const TONES: Readonly<Record<string, Tone>> = { reached: "ok", partly_reached: "warn", unreached: "bad" };

const add = () => dialogOpen((close) => <RelayAddDialog onClose={close} />);
const remove = (relay: StandaloneRelay) => dialogOpen((close) => <RelayRemoveDialog relay={relay} onClose={close} />);

export function RelaySection({ relays, mayWrite }: { relays: readonly StandaloneRelay[]; mayWrite: boolean }) {
  return (
    <Section
      title="Stand-alone relays"
      total={relays.length}
      add={mayWrite && { label: "Add relay", onClick: add }}
      flush
    >
      {relays.length === 0 && (
        <p className="border-b px-4 py-3 text-muted">
          None. A stand-alone relay forwards UDP between machines that have no direct path, and stores nothing.
        </p>
      )}
      <ul>
        {relays.map((relay) => (
          <RelayRow key={relay.id} relay={relay} mayWrite={mayWrite} />
        ))}
      </ul>
    </Section>
  );
}

function RelayRow({ relay, mayWrite }: { relay: StandaloneRelay; mayWrite: boolean }) {
  const { name, endpoints, state, machinesReaching, machinesReporting, problems } = relay;
  const tone = TONES[state] ?? "none";
  return (
    <li className="flex items-start gap-3 border-b px-4 py-2">
      <div className="min-w-0 flex-1 wrap-anywhere">
        <p className="flex min-h-8 flex-wrap items-center gap-x-3">
          <StateMark tone={tone} />
          <b className="font-semibold">{name}</b>
          <span className="mono text-muted">{endpoints.join(", ")}</span>
          <span className={TONE_TEXT[tone]}>
            {machinesReporting === 0
              ? "Unknown: no machine has reported on it"
              : `Reached by ${count(machinesReaching)} of ${plural(machinesReporting, "machine")}`}
          </span>
        </p>
        {problems.map(({ code, detail }) => (
          <p key={code} className="text-muted first-letter:uppercase">
            {commandsSplit(detail).map(({ text, isCommand }) =>
              isCommand ? (
                <code key={text} className="mono">
                  {text}
                </code>
              ) : (
                text
              ),
            )}
            .
          </p>
        ))}
      </div>
      {mayWrite && <IconButton icon="trash" label={`Remove relay ${name}`} onClick={() => remove(relay)} />}
    </li>
  );
}
