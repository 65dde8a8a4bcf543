/** Draws lines from sources to destinations, for the Traffic page and the access map. */
import { type ComponentProps, useMemo, useRef, useState } from "react";
import { useSize } from "../../lib/hooks";
import { BoxShape, type BoxText } from "./box";
import { type Box, type Edge, type Line, layoutOf } from "./layout";
import { type LineLook, LineShape } from "./line";
import { type Sizes, sizesOf } from "./sizes";

export const GROUPINGS = [
  ["tag", "Tag"],
  ["group", "Group"],
  ["user", "User"],
  ["node", "Machine"],
] as const;

export const edgeKey = ({ from, to, verdict }: Edge) => `${from} ${to} ${verdict}`;

const covers = (target: Partial<Edge>, edge: Edge) =>
  Object.entries(target).every(([name, value]) => edge[name as keyof Edge] === value);

/** A box or a line is a link, a button, or only a shape. */
interface Control {
  title: string;
  href?: string | undefined;
  onPress?: (element: HTMLElement) => void;
}

interface DiagramProps<Item> {
  label: string;
  edges: readonly Item[];
  selected?: Item | undefined;
  /** Decides the thickness of a line. */
  weightOf: (edge: Item) => number;
  boxOf: (box: Box) => BoxText & Control;
  lineOf: (edge: Item, sizes: Sizes) => LineLook & Control;
}

function buttonProps(onPress: (element: HTMLElement) => void, isExpanded: boolean): ComponentProps<"a"> {
  return {
    role: "button",
    tabIndex: 0,
    "aria-expanded": isExpanded,
    onClick: ({ currentTarget }) => onPress(currentTarget),
    onKeyDown: (event) => {
      if (!["Enter", " "].includes(event.key) || event.ctrlKey || event.metaKey) return;
      event.preventDefault();
      onPress(event.currentTarget);
    },
  };
}

export function Diagram<Item extends Edge>({ label, edges, selected, weightOf, boxOf, lineOf }: DiagramProps<Item>) {
  const ruler = useRef<HTMLDivElement>(null);
  const sizes = sizesOf(useSize(ruler).width);
  const layout = useMemo(() => layoutOf(edges, sizes.lane, weightOf), [edges, sizes.lane, weightOf]);

  const [pointed, setPointed] = useState<Partial<Edge>>();
  const lit = edges.filter((edge) => edge === selected || (pointed && covers(pointed, edge)));
  // A selection lasts, so the other lines stay readable beside it.
  const unlit = pointed ? "faded" : "dimmed";
  const propsOf = (target: Partial<Edge>, { href, onPress }: Control, isSelected = false): ComponentProps<"a"> => ({
    href,
    className: `group outline-none ${onPress ? "cursor-pointer" : ""}`,
    // A link narrows the diagram, which could then end above the visible part of the page.
    onClick: () => href && ruler.current?.scrollIntoView({ block: "nearest" }),
    onPointerEnter: () => setPointed(target),
    onPointerLeave: () => setPointed(undefined),
    onFocus: () => setPointed(target),
    onBlur: () => setPointed(undefined),
    ...(onPress && buttonProps(onPress, isSelected)),
  });
  const drawBox = (box: Box) => {
    const text = boxOf(box);
    return (
      <a key={box.selector} {...propsOf({ [box.side]: box.selector }, text)}>
        <title>{text.title}</title>
        <BoxShape {...{ box, text, sizes }} isLit={lit.some((edge) => edge[box.side] === box.selector)} />
      </a>
    );
  };
  const drawLine = (line: Line<Item>) => {
    const { from, to, verdict } = line.edge;
    const look = lineOf(line.edge, sizes);
    const isSelected = line.edge === selected;
    const emphasis = lit.length === 0 ? "plain" : lit.includes(line.edge) ? "lit" : unlit;
    return (
      <a key={edgeKey(line.edge)} {...propsOf({ from, to, verdict }, look, isSelected)}>
        <title>{look.title}</title>
        <LineShape {...{ line, look, sizes, emphasis, isSelected }} />
      </a>
    );
  };
  return (
    <div>
      <div ref={ruler} className="scroll-mt-48" />
      {/* biome-ignore lint/a11y/useSemanticElements: SVG has no fieldset */}
      <svg role="group" aria-label={label} width="100%" height={layout.height} className="overflow-visible">
        {layout.sources.map(drawBox)}
        {layout.lines.map(drawLine)}
        {layout.destinations.map(drawBox)}
      </svg>
    </div>
  );
}
