/** The rules of the selected line. They stay at the bottom of the window while the map scrolls. */
import { useEffect, useRef } from "react";
import type { PolicyGraph, PolicyGraphEdge, PolicyGraphRule } from "../../../gen/cvlan/v1/policy_graph";
import { IconButton } from "../../../kit/button";
import { Icon } from "../../../kit/icon";
import { plural } from "../../../lib/format";
import { isDeny, itemText } from "../words";
import { edgeText, extentText, type MapFilter } from "./model";

export interface MapLinks {
  filtered: (change: Partial<MapFilter>) => string;
  rule: (name: string) => string;
}

interface SelectedProps {
  graph: PolicyGraph;
  edge: PolicyGraphEdge;
  /** The edge in the diagram. */
  line: Element;
  links: MapLinks | undefined;
  onClose: () => void;
}

export function SelectedLine({ graph, edge, line, links, onClose }: SelectedProps) {
  const panel = useRef<HTMLElement>(null);
  useEffect(() => {
    const label = line.querySelector("rect");
    if (!panel.current || !label) return;
    panel.current.focus();
    const isCovered = label.getBoundingClientRect().bottom > panel.current.getBoundingClientRect().top;
    if (isCovered) label.scrollIntoView({ block: "center" });
  }, [line]);

  const unlisted = edge.ruleCount - edge.rules.length;
  return (
    <section
      ref={panel}
      tabIndex={-1}
      aria-label="Selected line"
      className="sticky bottom-0 -mt-px max-h-[40dvh] overflow-y-auto border-y bg-wash px-4 py-2.5 outline-none wrap-anywhere"
    >
      <div className="flex items-start gap-3">
        <p className="min-w-0 flex-1">
          <strong className="font-semibold">{edgeText(edge)}.</strong> {extentText(edge)}
        </p>
        <IconButton icon="close" label="Close" aria-keyshortcuts="Escape" onClick={onClose} />
      </div>
      <ul>
        {edge.rules.map((at) => (
          <RuleItem key={at} {...graph.rules[at]} links={links} />
        ))}
      </ul>
      {unlisted > 0 && <p className="py-1 text-muted">And {plural(unlisted, "more rule")}.</p>}
    </section>
  );
}

function RuleItem({ rule, change, links }: Partial<PolicyGraphRule> & Pick<SelectedProps, "links">) {
  if (!rule) return null;
  return (
    <li className="flex items-start gap-2 py-1">
      <Icon name={isDeny(rule) ? "lock" : "right"} className={`mt-0.5 ${isDeny(rule) ? "text-bad" : "text-ok"}`} />
      <p className="min-w-0">
        <a href={links?.rule(rule.name)} className={`font-medium ${links ? "text-accent underline" : ""}`}>
          {rule.name}
        </a>
        {change && ` (${change})`}: {itemText({ ...rule, description: "" })}
        {rule.description && <bdi className="block text-sm text-muted">{rule.description}</bdi>}
      </p>
    </li>
  );
}
