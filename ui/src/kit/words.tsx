import { type ChangeEvent, type KeyboardEvent, useId, useRef } from "react";
import { words } from "../lib/format";
import { Icon } from "./icon";

/** Several words, and the text that the user is typing. */
export interface Words {
  chosen: readonly string[];
  typed: string;
}

/** Includes the text that is still being typed. */
export const wordsAll = ({ chosen, typed }: Words): string[] => [...new Set([...chosen, ...words(typed)])];

/** Maximum number of suggestions. */
const OFFERED = 50;

interface WordsFieldProps {
  label: string;
  value: Words;
  onChange: (value: Words) => void;
  placeholder?: string;
  /** Suggestions. */
  known: readonly string[];
  /** A validation error. */
  fault?: string | undefined;
}

/** A token input. Enter or a comma adds a word, and Backspace removes the last one. */
export function WordsField({ label, value, onChange, placeholder, known, fault }: WordsFieldProps) {
  const id = useId();
  const input = useRef<HTMLInputElement>(null);
  const { chosen, typed } = value;
  const add = (text: string) => onChange({ chosen: wordsAll({ chosen, typed: text }), typed: "" });
  const remove = (word: string) => {
    onChange({ ...value, chosen: chosen.filter((each) => each !== word) });
    input.current?.focus();
  };
  const type = (event: ChangeEvent<HTMLInputElement>) => {
    const text = event.target.value;
    // The user has picked a word from the browser's list.
    const isPicked = (event.nativeEvent as InputEvent).inputType === "insertReplacementText" && known.includes(text);
    if (isPicked || /[,\s]$/.test(text)) add(text);
    else onChange({ ...value, typed: text });
  };
  const press = (event: KeyboardEvent) => {
    const last = chosen.at(-1);
    if (event.key === "Enter" && !event.ctrlKey && !event.metaKey && typed) {
      event.preventDefault();
      add(typed);
    } else if (event.key === "Backspace" && !typed && last !== undefined) remove(last);
  };
  return (
    <div className="grid min-w-0 grid-cols-1 content-start gap-1">
      <label htmlFor={id} className="text-xs text-muted">
        {label}
      </label>
      <div
        className={`flex min-h-8.5 flex-wrap items-center gap-1 rounded-md border bg-panel p-1 has-[input:focus]:outline-2 has-[input:focus]:-outline-offset-1 has-[input:focus]:outline-accent ${fault ? "border-bad" : "border-edge"}`}
      >
        {chosen.map((word) => (
          <button
            key={word}
            type="button"
            aria-label={`Remove ${word}`}
            title={`Remove ${word}`}
            onClick={() => remove(word)}
            className="flex min-h-6 max-w-full items-center gap-1 rounded bg-wash px-1.5 font-medium text-accent hover:line-through touch:min-h-10"
          >
            <span className="wrap-anywhere">{word}</span>
            <Icon name="close" className="size-3" />
          </button>
        ))}
        <input
          ref={input}
          id={id}
          list={`${id}-known`}
          className="h-6 min-w-24 flex-1 bg-transparent px-1 outline-none placeholder:text-muted touch:h-10 touch:text-base"
          placeholder={chosen.length === 0 ? placeholder : undefined}
          autoComplete="off"
          autoCapitalize="off"
          spellCheck={false}
          aria-invalid={fault !== undefined}
          aria-describedby={`${id}-fault`}
          value={typed}
          onChange={type}
          onKeyDown={press}
          onBlur={() => typed && add(typed)}
        />
        <datalist id={`${id}-known`}>
          {known
            .filter((word) => word.includes(typed))
            .slice(0, OFFERED)
            .map((word) => (
              <option key={word} value={word} />
            ))}
        </datalist>
      </div>
      <p id={`${id}-fault`} aria-live="polite" className="text-xs wrap-anywhere text-bad first-letter:uppercase">
        {fault}
      </p>
    </div>
  );
}
