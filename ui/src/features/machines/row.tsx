import type { MouseEvent, ReactNode } from "react";
import { Ends } from "../../kit/ends";
import { Pill } from "../../kit/panel";
import { StateMark, TONE_TEXT } from "../../kit/state";
import { Tags } from "../../kit/tags";
import { age, timeFull } from "../../lib/format";
import { ROUTE_ANY, routeHref } from "../../lib/route";
import { nodeTextsLine } from "../node/fields";
import { conditionWords, pathText } from "../node/state";
import { versionCompare } from "./filter";
import type { Machine } from "./model";

export type ColumnName = "name" | "state" | "owner" | "network" | "address" | "tags" | "path" | "system" | "seen";

/** Columns that are hidden if no machine has a value. */
const VALUES: Readonly<Partial<Record<ColumnName, (machine: Machine) => unknown>>> = {
  owner: ({ owner }) => owner,
  tags: ({ facts }) => facts.tags.length > 0,
  path: ({ facts }) => facts.ways.length > 0,
  seen: ({ seenAt, node }) => seenAt ?? node?.online,
};

/** Returns the columns that have no value in any row. */
export const columnsEmpty = (machines: readonly Machine[]): ColumnName[] =>
  (Object.keys(VALUES) as ColumnName[]).filter((name) => !machines.some((machine) => VALUES[name]?.(machine)));

/** Maximum number of tags in a row. */
const TAGS_SHOWN = 2;

export interface RowContext {
  tenant: string;
  narrow: boolean;
  now: number;
  /** The columns that fit. */
  columns: readonly ColumnName[];
  newest: string;
  /** Undefined for a read-only user. */
  selected: ReadonlySet<string> | undefined;
}

/** A narrow list has two columns. */
export const columnCount = ({ narrow, columns, selected }: Pick<RowContext, "narrow" | "columns" | "selected">) =>
  narrow ? 2 : columns.length + (selected ? 1 : 0);

interface RowProps {
  machine: Machine;
  index: number;
  context: RowContext;
  /** Shows the remedy below the row. */
  needsAttention: boolean;
  focusable: boolean;
  isSelected: boolean;
  onSelect: (event: MouseEvent) => void;
}

const CELL = "truncate border-b border-line/60 px-2.5 first:pl-3.5";

export function MachineRow(props: RowProps) {
  const { machine, context, needsAttention, index } = props;
  const remedy = machine.condition.remedies.join("; ");
  const edge = needsAttention ? "[&>td]:border-b-0" : "";
  return (
    <>
      <tr
        aria-rowindex={index + 1}
        aria-selected={context.selected && props.isSelected}
        className={`relative ${context.narrow ? "h-14" : "h-8.5"} ${edge} ${props.isSelected ? "bg-wash" : "hover:bg-raised/60"}`}
      >
        {context.narrow ? <NarrowCells {...props} /> : <Cells {...props} />}
      </tr>
      {needsAttention && (
        <tr className={`${context.narrow ? "h-10" : "h-6"} ${props.isSelected ? "bg-wash" : ""}`}>
          <td colSpan={columnCount(context)} title={remedy} className="border-b border-line/60 px-3.5 pb-1 align-top">
            <bdi
              className={`text-left text-xs text-muted ${context.narrow ? "line-clamp-2 pl-6" : `block truncate ${context.selected ? "pl-15" : "pl-6"}`}`}
            >
              {remedy}
            </bdi>
          </td>
        </tr>
      )}
    </>
  );
}

/** The name, which opens the machine. A refused machine has no page. */
function Name({ machine: { name, node, condition, network }, context, index, focusable }: RowProps) {
  const title = [name, node && nodeTextsLine(node)].filter(Boolean).join(": ");
  const shared = { "data-row": index, tabIndex: focusable ? 0 : -1, title };
  return (
    <span className="flex min-w-0 items-center gap-2.5">
      <StateMark tone={condition.tone} />
      {node ? (
        <a
          {...shared}
          href={network ? routeHref(context.tenant, network, name) : routeHref(context.tenant, ROUTE_ANY, node.id)}
          aria-label={name}
          className="min-w-0 font-medium after:absolute after:inset-0"
        >
          <Ends text={name} />
        </a>
      ) : (
        <bdi {...shared} className="truncate font-medium">
          {name}
        </bdi>
      )}
      {node?.app && <Pill tone="quiet">app</Pill>}
      {node?.ephemeral && <Pill tone="quiet">ephemeral</Pill>}
    </span>
  );
}

function Seen({ machine: { node, seenAt }, context: { now } }: RowProps) {
  if (!seenAt) return node?.online ? "now" : "";
  return <span title={timeFull(seenAt)}>{age(seenAt, now)} ago</span>;
}

const words = ({ machine: { condition, node }, context: { now } }: RowProps): string =>
  node ? conditionWords(condition, node, now) : condition.text;

function NarrowCells(props: RowProps) {
  const { machine } = props;
  const { tone } = machine.condition;
  return (
    <>
      <td className={CELL}>
        <Name {...props} />
        <span className={`block truncate pl-6 text-xs ${TONE_TEXT[tone]}`}>
          {tone === "ok" ? "" : `${words(props)} · `}
          <span className="text-muted">
            {[machine.owner, machine.network, machine.address].filter(Boolean).join(" · ")}
          </span>
        </span>
      </td>
      <td className={`${CELL} num text-right text-xs text-muted`}>
        <Seen {...props} />
      </td>
    </>
  );
}

const CELLS: Readonly<Record<ColumnName, (props: RowProps) => ReactNode>> = {
  name: (props) => <Name {...props} />,
  state: (props) => words(props),
  owner: ({ machine }) => machine.owner,
  network: ({ machine }) => machine.network,
  address: ({ machine }) => machine.address,
  tags: ({ machine }) => <Tags tags={machine.node?.tags ?? []} most={TAGS_SHOWN} />,
  path: ({ machine }) => machine.node && pathText(machine.node),
  system: ({ machine: { system, version, node }, context }) => (
    <System {...{ system, version }} newest={node?.app ? "" : context.newest} />
  ),
  seen: (props) => <Seen {...props} />,
};

const STYLES: Readonly<Partial<Record<ColumnName, string>>> = {
  ...{ address: "mono", path: "text-muted", system: "text-muted", seen: "num text-right text-muted" },
};

/** The tooltip of a cell that may be truncated. */
const titleOf = (column: ColumnName, props: RowProps): string | undefined => {
  const { network, address, system, node } = props.machine;
  const titles: Partial<Record<ColumnName, string>> = {
    network,
    state: words(props),
    address: [node?.ipv4, node?.ipv6].filter(Boolean).join(", ") || address,
    system: [system, node?.agentVersion].filter(Boolean).join(" · "),
  };
  return titles[column];
};

function Cells(props: RowProps) {
  const { machine, context, isSelected, onSelect } = props;
  const { tone } = machine.condition;
  const styles = { ...STYLES, state: tone === "ok" ? "text-muted" : `${TONE_TEXT[tone]} font-medium` };
  return (
    <>
      {context.selected && (
        <td className={CELL}>
          {machine.node && (
            <input
              type="checkbox"
              aria-label={`Select ${machine.name}`}
              tabIndex={-1}
              className="relative z-1 block size-4 accent-solid"
              checked={isSelected}
              onChange={() => undefined}
              onClick={onSelect}
            />
          )}
        </td>
      )}
      {context.columns.map((column) => (
        <td key={column} className={`${CELL} ${styles[column] ?? ""}`} title={titleOf(column, props)}>
          {CELLS[column](props)}
        </td>
      ))}
    </>
  );
}

/** Shortens Linux 6.1.0-18-amd64 to Linux 6.1.0. */
const systemShort = (system: string) => system.replace(/^(\S+ \d+(\.\d+)*)\S*/, "$1");

function System({ system, version, newest }: { system: string; version: string; newest: string }) {
  const isOld = version !== "" && newest !== "" && versionCompare(version, newest) < 0;
  return (
    <span className="flex">
      <span className="truncate">{systemShort(system)}</span>
      <span className="shrink-0 whitespace-pre">{system && version && " · "}</span>
      <span className={`num shrink-0 ${isOld ? "text-warn" : ""}`}>
        {version}
        {isOld && <span title={`Upgrade available: ${newest}`}> ↑</span>}
      </span>
    </span>
  );
}
