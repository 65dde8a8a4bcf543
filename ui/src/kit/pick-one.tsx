import { queryOptions, useQuery, useQueryClient } from "@tanstack/react-query";
import { type KeyboardEvent, useDeferredValue, useId, useRef, useState } from "react";
import { problemOf } from "../api/problem";
import type { Pickable } from "./picker";

interface PickOneProps<Thing extends Pickable> {
  label: string;
  placeholder: string;
  /** The selected item's name, or "". */
  value: string;
  onPick: (thing: Thing) => void;
  /** Returns the first matches, best first. An empty text matches everything. */
  find: (text: string, signal: AbortSignal) => Promise<readonly Thing[]>;
  className?: string;
}

/** A combobox. Enter selects the first match. */
export function PickOne<Thing extends Pickable>({
  label,
  placeholder,
  value,
  onPick,
  find,
  className = "",
}: PickOneProps<Thing>) {
  const id = useId();
  const client = useQueryClient();
  const list = useRef<HTMLDivElement>(null);
  /** Undefined while the field shows the selection instead of a search. */
  const [typed, setTyped] = useState<string>();
  const [at, setAt] = useState(0);
  const isOpen = typed !== undefined;
  const text = (typed ?? "").trim().toLowerCase();
  const asked = useDeferredValue(text);
  const queryFor = (part: string) =>
    queryOptions({ queryKey: ["pick-one", id, part], queryFn: ({ signal }) => find(part, signal), gcTime: 0 });
  const found = useQuery({ ...queryFor(asked), enabled: isOpen, placeholderData: (before) => before });
  const things = found.data ?? [];

  const search = (part: string | undefined) => {
    setTyped(part);
    setAt(0);
  };
  const pick = (thing: Thing | undefined) => {
    if (!thing) return;
    search(undefined);
    onPick(thing);
  };
  // The list may belong to an earlier text, but Enter must use the current one.
  const enter = async () => {
    if (asked === text && !found.isPlaceholderData && found.data) return pick(things[at]);
    pick((await client.fetchQuery(queryFor(text)).catch(() => []))[0]);
  };
  const press = (event: KeyboardEvent) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step && isOpen) {
      const next = Math.min(things.length - 1, Math.max(0, at + step));
      setAt(next);
      list.current?.children[next]?.scrollIntoView({ block: "nearest" });
    } else if (step) search("");
    else if (event.key === "Enter" && isOpen) void enter();
    else if (event.key === "Escape" && isOpen) search(undefined);
    else return;
    event.preventDefault();
  };
  return (
    <span className={`relative font-normal ${className}`}>
      <input
        role="combobox"
        aria-label={label}
        aria-expanded={isOpen}
        aria-controls={`${id}-list`}
        aria-autocomplete="list"
        aria-activedescendant={isOpen && things[at] ? `${id}-${at}` : undefined}
        placeholder={value || placeholder}
        className="input"
        autoComplete="off"
        autoCapitalize="off"
        spellCheck={false}
        value={typed ?? value}
        onChange={(event) => search(event.target.value)}
        onClick={() => !isOpen && search("")}
        onBlur={() => search(undefined)}
        onKeyDown={press}
      />
      {isOpen && (
        <div className="absolute inset-x-0 top-full z-10 mt-1 min-w-56 rounded-md border border-edge bg-panel shadow-lg">
          <div ref={list} id={`${id}-list`} role="listbox" aria-label={label} className="max-h-64 overflow-auto p-1">
            {things.map((thing, index) => (
              <Option
                key={thing.id}
                id={`${id}-${index}`}
                thing={thing}
                current={index === at}
                onPick={() => pick(thing)}
              />
            ))}
          </div>
          <p role="status" className="px-2.5 text-muted not-empty:py-1">
            {found.error && problemOf(found.error).message}
            {found.data?.length === 0 && "No matches."}
          </p>
        </div>
      )}
    </span>
  );
}

interface OptionProps {
  id: string;
  thing: Pickable;
  current: boolean;
  onPick: () => void;
}

function Option({ id, thing, current, onPick }: OptionProps) {
  return (
    // biome-ignore lint/a11y/useKeyWithClickEvents: the combobox's input handles the keyboard
    <div
      id={id}
      role="option"
      aria-selected={current}
      tabIndex={-1}
      // The field keeps the focus: without it the list would close before the click.
      onMouseDown={(event) => event.preventDefault()}
      onClick={onPick}
      className={`flex cursor-pointer items-baseline gap-2.5 rounded px-2 py-1 touch:py-2.5 ${current ? "bg-wash" : "hover:bg-raised"}`}
    >
      <bdi className="min-w-0 font-medium wrap-anywhere">{thing.name}</bdi>
      <bdi className="ml-auto shrink-0 text-xs text-muted">{thing.more}</bdi>
    </div>
  );
}
