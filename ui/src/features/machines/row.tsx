import type { MouseEvent, ReactNode } from "react";
import { Ends } from "../../kit/ends";
import { Pill } from "../../kit/panel";
import { Person, userText } from "../../kit/person";
import { StateMark, TONE_TEXT } from "../../kit/state";
import { Tags } from "../../kit/tags";
import { age, timeFull } from "../../lib/format";
import { ROUTE_ANY, routeHref } from "../../lib/route";
import { nodeTextsLine } from "../node/fields";
import { conditionWords, isDevice, pathText } from "../node/state";
import { SystemTile } from "../node/system";
import { versionCompare } from "./filter";
import type { Machine } from "./model";

export type ColumnName = "name" | "state" | "owner" | "network" | "address" | "system" | "seen";

/** Columns that are hidden if no machine has a value, or all have the same network. */
const IS_SHOWN: Readonly<Partial<Record<ColumnName, (machines: readonly Machine[]) => boolean>>> = {
  owner: (machines) => machines.some(({ owner }) => owner),
  network: (machines) => machines.some(({ network }) => network !== machines[0]?.network),
  seen: (machines) => machines.some(({ seenAt, node }) => seenAt ?? node?.online),
};

/** Returns the columns to hide. */
export const columnsEmpty = (machines: readonly Machine[]): ColumnName[] =>
  (Object.keys(IS_SHOWN) as ColumnName[]).filter((name) => !IS_SHOWN[name]?.(machines));

/** Maximum number of tags in a row. */
const TAGS_SHOWN = 3;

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
  const { text, brief, remedies } = machine.condition;
  const remedy = [...(brief ? [text] : []), ...remedies].join("; ");
  const edge = needsAttention ? "[&>td]:border-b-0" : "";
  return (
    <>
      <tr
        aria-rowindex={index + 1}
        aria-selected={context.selected && props.isSelected}
        className={`relative ${context.narrow ? "h-14" : "h-13"} ${edge} ${props.isSelected ? "bg-wash" : "hover:bg-raised/60"}`}
      >
        {context.narrow ? <NarrowCells {...props} /> : <Cells {...props} />}
      </tr>
      {needsAttention && (
        <tr className={`${context.narrow ? "h-10" : "h-6"} ${props.isSelected ? "bg-wash" : ""}`}>
          <td colSpan={columnCount(context)} title={remedy} className="border-b border-line/60 px-3.5 pb-1 align-top">
            <bdi
              className={`text-left text-xs text-muted first-letter:uppercase ${context.narrow ? "line-clamp-2 pl-11.5" : `block truncate ${context.selected ? "pl-20.5" : "pl-11.5"}`}`}
            >
              {remedy}
            </bdi>
          </td>
        </tr>
      )}
    </>
  );
}

/** The name, which opens the machine, above a second line. A refused machine has no page. */
function Name({ machine, context, index, focusable, children }: RowProps & { children: ReactNode }) {
  const { name, node, network, system } = machine;
  const title = [name, node && nodeTextsLine(node)].filter(Boolean).join(": ");
  const shared = { "data-row": index, tabIndex: focusable ? 0 : -1, title };
  return (
    <span className="flex items-center gap-3">
      <SystemTile icon={system.icon} />
      <span className="grid min-w-0 grid-cols-1">
        <span className="flex min-w-0 items-center gap-2">
          {node ? (
            <a
              {...shared}
              href={network ? routeHref(context.tenant, network, name) : routeHref(context.tenant, ROUTE_ANY, node.id)}
              aria-label={name}
              className="min-w-0 font-semibold after:absolute after:inset-0"
            >
              <Ends text={name} />
            </a>
          ) : (
            <bdi {...shared} className="truncate font-semibold">
              {name}
            </bdi>
          )}
          {node?.ephemeral && <Pill tone="quiet">ephemeral</Pill>}
        </span>
        {children}
      </span>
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
  const { tone, text, brief = text } = machine.condition;
  const owner = userText({ name: machine.owner, displayName: machine.ownerName });
  const [first, ...others] = [owner, machine.address, machine.network].filter(Boolean);
  return (
    <>
      <td className={CELL}>
        <Name {...props}>
          <span className={`flex items-center gap-1.5 text-xs ${TONE_TEXT[tone]}`}>
            <StateMark tone={tone} className="size-3" />
            {/* A later fact that does not fit wraps out of sight, so that no address is cut in the middle. */}
            <span className="flex h-lh min-w-0 flex-wrap overflow-hidden whitespace-pre">
              <span className="flex min-w-0">
                {tone !== "ok" && <span>{first ? `${brief} · ` : brief}</span>}
                <span className="truncate text-muted">{first}</span>
              </span>
              {others.map((fact) => (
                <span key={fact} className="text-muted">{` · ${fact}`}</span>
              ))}
            </span>
          </span>
        </Name>
      </td>
      <td className={`${CELL} num text-right text-xs text-muted`}>
        <Seen {...props} />
      </td>
    </>
  );
}

/** The tags, or else the description. */
function About({ machine: { node } }: RowProps) {
  if (!node) return null;
  if (node.tags.length > 0)
    return (
      <span className="flex h-4.5 overflow-hidden">
        <Tags tags={node.tags} most={TAGS_SHOWN} />
      </span>
    );
  return <bdi className="truncate text-left text-xs text-muted">{nodeTextsLine(node)}</bdi>;
}

/** The column "Last seen" has the time. */
function State({ machine: { condition, node } }: RowProps) {
  const { tone, text, brief = text } = condition;
  const path = node && tone === "ok" && pathText(node);
  return (
    <span className="flex items-center gap-2">
      <StateMark tone={tone} />
      <span className="min-w-0">
        <span className={`line-clamp-2 leading-4.5 whitespace-normal ${TONE_TEXT[tone]}`}>{brief}</span>
        {path && <span className="block text-xs text-muted">{path}</span>}
      </span>
    </span>
  );
}

const CELLS: Readonly<Record<ColumnName, (props: RowProps) => ReactNode>> = {
  name: (props) => (
    <Name {...props}>
      <About {...props} />
    </Name>
  ),
  state: (props) => <State {...props} />,
  owner: ({ machine }) => machine.owner && <Person name={machine.owner} displayName={machine.ownerName} />,
  network: ({ machine }) => machine.network,
  address: ({ machine }) => machine.address,
  system: (props) => <System {...props} />,
  seen: (props) => <Seen {...props} />,
};

const STYLES: Readonly<Partial<Record<ColumnName, string>>> = { address: "num", seen: "num text-right text-muted" };

/** The tooltip of a cell that may be truncated. */
const titleOf = (column: ColumnName, props: RowProps): string | undefined => {
  const { network, address, system, node } = props.machine;
  const titles: Partial<Record<ColumnName, string>> = {
    network,
    state: words(props),
    address: [node?.ipv4, node?.ipv6].filter(Boolean).join(", ") || address,
    system: [system.name, node?.agentVersion].filter(Boolean).join(" · "),
  };
  return titles[column];
};

function Cells(props: RowProps) {
  const { machine, context, isSelected, onSelect } = props;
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
        <td key={column} className={`${CELL} ${STYLES[column] ?? ""}`} title={titleOf(column, props)}>
          {CELLS[column](props)}
        </td>
      ))}
    </>
  );
}

/** Omits the version of the kernel, which the tooltip has. */
function System({ machine: { system, version, node }, context: { newest } }: RowProps) {
  const isOld = !node?.app && version !== "" && newest !== "" && versionCompare(version, newest) < 0;
  return (
    <>
      <span className="block truncate">{system.name.replace(/ \d.*/, "")}</span>
      <span className="num block truncate text-xs text-muted">
        {node && isDevice(node) ? "Device" : version && `${node?.app ? "App" : "Agent"} ${version}`}
        {isOld && <span title={`Upgrade available: ${newest}`}> ↑</span>}
      </span>
    </>
  );
}
