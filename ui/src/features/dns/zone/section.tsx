/** The tenant's public zone and its health, on the DNS page. */
import { isPast } from "../../../api/past";
import type { Tenant, User } from "../../../api/types";
import * as api from "../../../gen/api";
import type { Zone } from "../../../gen/cvlan/v1/zone";
import { Button, IconButton } from "../../../kit/button";
import { CopyIcon } from "../../../kit/copy";
import { dialogOpen } from "../../../kit/open";
import { Fact } from "../../../kit/panel";
import { ProblemBox } from "../../../kit/problem";
import { Section } from "../../../kit/section";
import { StateMark, TONE_TEXT, type Tone } from "../../../kit/state";
import { clock } from "../../../lib/format";
import { useCall } from "../../../live/queries";
import { mayManageTenants } from "../../user/model";
import { ZoneRemoveDialog, ZoneSetDialog } from "./dialogs";
import { nsRecords, useZone } from "./model";

export function ZoneSection({ user, tenant }: { user: User; tenant: Tenant }) {
  const { data, error, refetch } = useZone(tenant.id);
  if (!data) return <ProblemBox error={error} onRetry={() => void refetch()} />;
  const [zone] = data.items;
  const mayChange = mayManageTenants(user);
  const edit = () => dialogOpen((close) => <ZoneSetDialog {...{ tenant, zone }} onClose={close} />);
  if (!zone) {
    return (
      <p className="text-muted">
        With a public zone, machines can obtain HTTPS certificates for their records.{" "}
        {mayChange ? (
          <Button variant="link" className="-mx-2.5 touch:-my-2.5" onClick={edit}>
            Set a zone
          </Button>
        ) : (
          "A superadmin can set one."
        )}
      </p>
    );
  }
  const remove = () => dialogOpen((close) => <ZoneRemoveDialog {...{ tenant, zone }} onClose={close} />);
  const actions = mayChange && (
    <>
      <IconButton icon="edit" label="Edit zone" onClick={edit} />
      <IconButton icon="trash" label="Remove zone" onClick={remove} />
    </>
  );
  const records = nsRecords(zone).join("\n");
  return (
    <Section title="Public zone" more="Its records entitle their machines to HTTPS certificates." actions={actions}>
      <dl className="py-1 wrap-anywhere">
        <Fact term="Zone">
          <span className="mono font-medium">{zone.name}</span>
        </Fact>
        <Fact term="Name servers">
          <span className="flex items-center gap-1">
            <span className="mono whitespace-pre-line">{records}</span>
            <CopyIcon text={records} label="Copy the NS records" />
          </span>
        </Fact>
      </dl>
      {!isPast() && <Health tenant={tenant.id} zone={zone} />}
    </Section>
  );
}

type Verdict = readonly [Tone, string];

const UNKNOWN: Verdict = ["none", "Unknown"];

/** The states of a check, and the results of its steps. Any other value is unknown. */
const VERDICTS: Readonly<Record<string, Verdict>> = {
  healthy: ["ok", "Healthy"],
  failing: ["bad", "Failing"],
  passed: ["ok", "Passed"],
  failed: ["bad", "Failed"],
};

const STEP_KINDS: Readonly<Record<string, string>> = {
  name_server: "Name server",
  delegation: "Delegation",
  resolver: "Resolver",
  caa: "CAA",
  dnssec: "DNSSEC",
  controllers: "Controllers",
};

const Result = ({ verdict: [tone, word] = UNKNOWN }: { verdict: Verdict | undefined }) => (
  <span className={`flex w-28 shrink-0 items-center gap-1.5 self-start font-medium ${TONE_TEXT[tone]}`}>
    <StateMark tone={tone} />
    {word}
  </span>
);

/** The controller puts commands and records in backticks. */
const withCode = (text: string) =>
  text.split("`").map((part, at) =>
    at % 2 === 0 ? (
      part
    ) : (
      <code key={part} className="mono text-text">
        {part}
      </code>
    ),
  );

/** Each visit and each change of the zone starts a check. The result of an earlier check never stands in for it. */
function Health({ tenant, zone }: { tenant: string; zone: Zone }) {
  const key = ["zone-check", tenant, ...nsRecords(zone)];
  const { data, error, isFetching, refetch } = useCall(key, api.zoneCheckGet, { tenant }, { gcTime: 0 });
  const check = error ? undefined : data;
  return (
    <div className="grid gap-2 border-t border-line/60 py-2.5">
      <div className="flex flex-wrap items-center gap-x-3">
        <p role="status" aria-label="Health" className="flex flex-1 flex-wrap gap-x-3">
          <Result verdict={isFetching ? ["wait", "Checking…"] : VERDICTS[check?.state ?? ""]} />
          {check && <span className="text-muted">Checked at {clock(check.checkedAt)}</span>}
        </p>
        <Button aria-disabled={isFetching} onClick={() => void refetch({ cancelRefetch: false })}>
          Check again
        </Button>
      </div>
      <ProblemBox error={error} />
      <ul className="grid gap-1.5 text-sm empty:hidden">
        {check?.steps.map(({ kind, server, result, detail, remedy }) => (
          <li key={`${kind} ${server}`} className="flex gap-x-3 phone:flex-col">
            <Result verdict={VERDICTS[result]} />
            <div className="min-w-0 wrap-anywhere">
              {STEP_KINDS[kind] ?? kind} · {server}: {detail}
              {remedy && <p className="text-muted first-letter:uppercase">{withCode(remedy)}</p>}
            </div>
          </li>
        ))}
      </ul>
    </div>
  );
}
