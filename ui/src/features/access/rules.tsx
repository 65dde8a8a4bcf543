import { Fragment, type ReactNode, useEffect, useRef, useState } from "react";
import type { Tenant } from "../../api/types";
import type { PolicyUsage } from "../../gen/cvlan/v1/flow";
import type { Policy, PolicyRule, PolicyWarning } from "../../gen/cvlan/v1/policy";
import { Icon } from "../../kit/icon";
import { UserName } from "../../kit/person";
import { Rows, Section } from "../../kit/section";
import { count, moment, plural, remaining, timeFull } from "../../lib/format";
import { useNow } from "../../lib/hooks";
import { Coverage } from "../traffic/coverage";
import { type Machines, machinesNamed } from "./count";
import type { RuleDraft } from "./draft";
import type { Item, Lists } from "./edit";
import { EditBox } from "./preview";
import { Description, DisabledMark, type RuleAction, RuleButtons, SwitchBox } from "./rule-details";
import { type KnownWords, RuleForm } from "./rule-form";
import { LastUse } from "./usage";
import { RowWarnings } from "./warnings";
import {
  ANY_DESTINATION,
  clausesOf,
  isDeny,
  itemText,
  onPorts,
  portsOf,
  separatorBefore,
  termHref,
  termOf,
  verbOf,
} from "./words";

/** The form that is open: for a new item, or for an existing item by its key. */
export type Open = { what: "new"; draft?: RuleDraft } | { what: RuleAction; key: string } | undefined;

export interface ListProps {
  tenant: Tenant;
  policy: Policy;
  machines: Machines;
  known: KnownWords;
  mayWrite: boolean;
  warnings: readonly PolicyWarning[];
  /** Undefined without flow logs, and for roles that may not read them. */
  usage: PolicyUsage | undefined;
  /** The name of the highlighted rule. */
  marked: string;
  open: Open;
  onOpen: (open: Open) => void;
}

/** A longer list has a search field. */
const FIND_ABOVE = 15;
/** Maximum number of rendered rules. */
const SHOWN = 200;

/** Deny rules come first because they take precedence. The order is otherwise irrelevant. */
export function RuleList(props: ListProps) {
  const { tenant, policy, known, marked, open, onOpen } = props;
  const [text, setText] = useState("");
  const close = () => onOpen(undefined);
  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  const found = policy.rules.filter((rule) =>
    words.every((word) => `${rule.name} ${itemText(rule)}`.toLowerCase().includes(word)),
  );
  const shown = found.filter(({ name }, at) => at < SHOWN || name === marked);
  const closed = shown.filter(isDeny);
  const opened = shown.filter((rule) => !isDeny(rule));
  const isAllDisabled = opened.length > 0 && policy.rules.every((rule) => isDeny(rule) || rule.disabled);
  return (
    <>
      {open?.what === "new" && (
        <Rows>
          <RuleForm
            key={JSON.stringify(open.draft)}
            {...{ policy, known }}
            draft={open.draft}
            tenantId={tenant.id}
            onClose={close}
          />
        </Rows>
      )}
      {policy.rules.length > FIND_ABOVE && (
        <input
          type="search"
          aria-label="Find a rule"
          placeholder="Find by name, description, group, tag, subnet or port…"
          className="input"
          value={text}
          onChange={(event) => setText(event.target.value)}
        />
      )}
      {closed.length > 0 && (
        <Part {...props} title="Deny rules" more="They take precedence over all allow rules." rules={closed} />
      )}
      <Part
        {...props}
        title="Allow rules"
        more={isAllDisabled ? "All are disabled, so all traffic is denied." : "Order does not matter."}
        rules={opened}
      />
      {found.length > shown.length && (
        <p className="text-muted">{count(found.length - shown.length)} more. Search to find them.</p>
      )}
      {/* An open form shows the coverage with its replay. */}
      {props.usage && !open && (
        <Section title="Flow logs" more="The source of each rule's last use." flush>
          <Coverage of={props.usage.coverage} open />
        </Section>
      )}
    </>
  );
}

interface PartProps extends ListProps {
  title: string;
  more: string;
  rules: readonly PolicyRule[];
}

function Part({ title, more, rules, ...props }: PartProps) {
  return (
    <Section {...{ title, more }} flush>
      {rules.length === 0 && (
        <p className="px-4 py-3 text-muted">
          {props.policy.rules.every(isDeny)
            ? "There are no allow rules, so all traffic is denied."
            : "No rule matches."}
        </p>
      )}
      <ul>
        {rules.map((rule) => (
          <li key={rule.name}>
            <Rule {...props} rule={rule} />
          </li>
        ))}
      </ul>
    </Section>
  );
}

function Rule({ rule, ...props }: ListProps & { rule: PolicyRule }) {
  const { tenant, policy, known, mayWrite, open, onOpen } = props;
  const isOpen = open && open.what !== "new" && open.key === rule.name;
  const close = () => onOpen(undefined);
  return (
    <>
      <RuleLine {...props} rule={rule}>
        {mayWrite && <RuleButtons {...{ rule, onOpen }} />}
      </RuleLine>
      {isOpen && open.what === "switch" && <SwitchBox {...{ policy, rule }} tenantId={tenant.id} onClose={close} />}
      {isOpen && open.what === "edit" && <RuleForm {...{ policy, known, rule }} tenantId={tenant.id} onClose={close} />}
      {isOpen && open.what === "delete" && (
        <DeleteBox {...{ tenant, policy }} list="rules" before={rule} name={rule.name} onClose={close} />
      )}
    </>
  );
}

interface DeleteProps {
  tenant: Tenant;
  policy: Policy;
  list: keyof Lists;
  before: Item;
  name: string;
  onClose: () => void;
}

/** Previews the effect of a deletion. */
export function DeleteBox({ tenant, policy, list, name, onClose, ...props }: DeleteProps) {
  // The version that the user chose to delete, so that a newer one counts as a conflict.
  const [before] = useState(props.before);
  return (
    <EditBox
      {...{ policy, onClose }}
      tenantId={tenant.id}
      edit={{ list, before, after: undefined }}
      action={`Delete ${name}`}
      danger
    >
      {() => undefined}
    </EditBox>
  );
}

function RuleLine({
  tenant,
  machines,
  rule,
  marked,
  usage,
  warnings,
  children,
}: ListProps & { rule: PolicyRule; children: ReactNode }) {
  const deny = isDeny(rule);
  const ends = { tenant: tenant.slug, machines };
  const use = usage?.rules.find((each) => each.rule === rule.name);
  const isMarked = marked === rule.name;
  const line = useMarked(isMarked);
  return (
    <div
      ref={line}
      aria-current={isMarked || undefined}
      className={`flex min-h-12 items-center gap-3 border-b border-line/60 px-4 py-2 phone:flex-wrap phone:gap-y-0 phone:items-start ${isMarked ? "bg-wash" : "hover:bg-raised/60"}`}
    >
      <Icon
        name={deny ? "lock" : "right"}
        className={`phone:mt-1 ${rule.disabled ? "text-muted" : deny ? "text-bad" : "text-ok"}`}
      />
      <div className={`min-w-0 flex-1 wrap-anywhere ${rule.disabled ? "text-muted" : ""}`}>
        <DisabledMark rule={rule} />
        <Selectors {...ends} all={rule.from} except={rule.except} /> <span className="text-muted">{verbOf(rule)}</span>{" "}
        <Selectors {...ends} all={rule.to} except={rule.toExcept} isDestination />
        {onPorts(portsOf(rule))}
        <span className="hidden text-xs text-muted touch:block">{rule.name}</span>
        {rule.until && <Ends until={rule.until} />}
        {use && <LastUse usage={use} />}
        <Description rule={rule} />
        <RowWarnings all={warnings.filter((warning) => warning.rule === rule.name)} />
      </div>
      <span className="w-44 shrink-0 truncate text-muted touch:hidden" title={rule.name}>
        {rule.name}
      </span>
      {children}
    </div>
  );
}

/** Returns a ref that scrolls the highlighted line into view. */
export function useMarked(isMarked: boolean) {
  const line = useRef<HTMLDivElement>(null);
  useEffect(() => {
    if (isMarked) line.current?.scrollIntoView({ block: "nearest" });
  }, [isMarked]);
  return line;
}

export function Ends({ until }: { until: string }) {
  const now = useNow();
  return (
    <span className="ml-2 text-xs text-muted touch:ml-0 touch:block" title={timeFull(until)}>
      expires {moment(until, now)}, in {remaining(until, now)}
    </span>
  );
}

interface SelectorsProps {
  tenant: string;
  machines: Machines;
  all: readonly string[];
  except?: readonly string[];
  isDestination?: boolean;
}

/** a, b or c, each with a link to its machines and their number. */
export function Selectors({ tenant, machines, all, except = [], isDestination = false }: SelectorsProps) {
  return (
    <>
      {all.map((selector, at) => (
        <Fragment key={selector}>
          {at > 0 && <span className="text-muted">{separatorBefore(all, at)}</span>}
          {isDestination && selector === "any" ? (
            <span className="font-semibold">{ANY_DESTINATION}</span>
          ) : (
            <Selector {...{ tenant, machines, selector }} />
          )}
        </Fragment>
      ))}
      {except.length > 0 && (
        <>
          <span className="text-muted"> except </span>
          <Selectors {...{ tenant, machines }} all={except} />
        </>
      )}
    </>
  );
}

function Selector({ tenant, machines, selector }: { tenant: string; machines: Machines; selector: string }) {
  const total = machinesNamed(selector, machines);
  return (
    <>
      {clausesOf(selector).map(({ condition, link, ...term }) => {
        const deleted = machines.deleted?.find((each) => each.selector === condition);
        const { kind, name: written } = deleted ? termOf(deleted.lastSelector) : term;
        const name = kind === "user" && !deleted ? <UserName login={written} /> : written;
        const href = deleted ? undefined : termHref(tenant, condition);
        return (
          <Fragment key={condition}>
            {link && <span className="text-muted">{link}</span>}
            {kind && <span className="text-muted">{kind} </span>}
            {href ? (
              <a href={href} className="font-semibold hover:underline">
                {name}
              </a>
            ) : (
              <span className="font-semibold">{name}</span>
            )}
            {deleted && <span className="text-warn"> (deleted)</span>}
          </Fragment>
        );
      })}
      {total !== undefined && (
        <>
          {" "}
          <span title={plural(total, "machine")} className="num rounded bg-raised px-1.25 py-px text-2xs text-muted">
            {count(total)}
            <span className="sr-only"> {total === 1 ? "machine" : "machines"}</span>
          </span>
        </>
      )}
    </>
  );
}
