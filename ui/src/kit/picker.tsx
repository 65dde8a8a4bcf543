import { useQuery } from "@tanstack/react-query";
import { type KeyboardEvent, useDeferredValue, useId, useState } from "react";
import { count } from "../lib/format";
import { ProblemBox } from "./problem";

export interface Pickable {
  id: string;
  name: string;
  /** Distinguishes items with the same name. */
  more?: string;
}

interface PickerProps {
  label: string;
  placeholder: string;
  chosen: readonly Pickable[];
  onChange: (chosen: readonly Pickable[]) => void;
  /** Returns the first matches. An empty text matches everything. */
  find: (text: string, signal: AbortSignal) => Promise<readonly Pickable[]>;
}

/** A searchable multi-select list. */
export function Picker({ label, placeholder, chosen, onChange, find }: PickerProps) {
  const id = useId();
  const [text, setText] = useState("");
  // An item keeps its position when it is toggled.
  const [first] = useState(chosen);
  const asked = useDeferredValue(text.trim().toLowerCase());
  const found = useQuery({
    queryKey: ["picker", id, asked],
    queryFn: ({ signal }) => find(asked, signal),
    gcTime: 0,
    placeholderData: (before) => before,
  });
  const fits = ({ name, more = "" }: Pickable, part = asked) => `${name} ${more}`.toLowerCase().includes(part);
  const matches = found.data ?? [];
  // Each item appears once, at its first position, with its newest data.
  const all = [
    ...first.filter((thing) => fits(thing)),
    ...matches,
    ...chosen.filter((thing) => fits(thing)),
    ...matches,
  ];
  const rows = [...new Map(all.map((thing) => [thing.id, thing])).values()];
  const marked = new Set(chosen.map((choice) => choice.id));
  const toggle = (choice: Pickable) =>
    onChange(marked.has(choice.id) ? chosen.filter((other) => other.id !== choice.id) : [...chosen, choice]);
  // Enter selects the first match instead of submitting. The results may lag behind the typed text.
  const press = (event: KeyboardEvent) => {
    if (event.key !== "Enter") return;
    event.preventDefault();
    const now = text.trim().toLowerCase();
    const responded = now === asked && !found.isPlaceholderData;
    const next = now ? rows.find((thing) => !marked.has(thing.id) && (responded || fits(thing, now))) : undefined;
    if (!next) return;
    toggle(next);
    setText("");
  };
  return (
    <fieldset className="grid min-w-0 grid-cols-1 gap-1">
      <legend className="mb-1 font-medium">
        {label} <span className="num font-normal text-muted">{chosen.length > 0 && count(chosen.length)}</span>
      </legend>
      <div className="overflow-hidden rounded-md border border-edge">
        <input
          type="search"
          aria-label={placeholder}
          placeholder={`${placeholder}…`}
          className="input rounded-none border-0 border-b"
          value={text}
          onChange={(event) => setText(event.target.value)}
          onKeyDown={press}
        />
        <ul className="h-32 overflow-auto py-1">
          {rows.map((choice) => (
            <li key={choice.id}>
              <label className="flex min-w-0 cursor-pointer items-baseline gap-2.5 px-2.5 py-0.75 hover:bg-raised touch:py-2.5">
                <input
                  type="checkbox"
                  className="relative top-0.5 accent-solid"
                  checked={marked.has(choice.id)}
                  onChange={() => toggle(choice)}
                />
                <bdi className="min-w-0 font-medium wrap-anywhere">{choice.name}</bdi>
                <bdi className="max-w-3/5 shrink-0 truncate text-xs text-muted">{choice.more}</bdi>
              </label>
            </li>
          ))}
          {found.data && rows.length === 0 && <li className="px-2.5 py-1 text-muted">No matches.</li>}
        </ul>
      </div>
      <ProblemBox error={found.data ? undefined : found.error} onRetry={() => void found.refetch()} />
    </fieldset>
  );
}
