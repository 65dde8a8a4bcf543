/** The fields above a list that the controller filters. */
import { type ChangeEvent, type ReactNode, useEffect, useId, useState } from "react";
import { type Options, optionOf } from "../lib/filter";
import { useMinute } from "../lib/hooks";
import { localText, PERIODS, type Period, timeOf } from "../lib/period";

/** Maximum number of suggestions. */
const OFFERED = 50;

/** `clearHref` is false while no filter is set. */
export function Filters({ clearHref, children }: { clearHref: string | false; children: ReactNode }) {
  return (
    <section aria-label="Filters" className="flex flex-wrap items-end gap-x-3 gap-y-2">
      {children}
      {clearHref && (
        <a href={clearHref} className="py-1.75 font-medium text-accent hover:underline touch:py-2.5">
          Clear filters
        </a>
      )}
    </section>
  );
}

function Labelled({ id, label, children }: { id: string; label: string; children: ReactNode }) {
  return (
    <div className="grid flex-1 basis-32 grid-cols-1 gap-1 has-[[type=datetime-local]]:basis-52">
      <label htmlFor={id} className="text-xs text-muted">
        {label}
      </label>
      {children}
    </div>
  );
}

interface FilterProps {
  label: string;
  value: string;
  onChange: (value: string) => void;
}

interface TextProps extends FilterProps {
  type?: "search" | "datetime-local";
  placeholder?: string;
  known?: readonly string[];
}

/** Applies its text on Enter and on leaving, because the controller rejects half a name. */
export function TextFilter({ label, value, onChange, type = "search", placeholder, known }: TextProps) {
  const id = useId();
  const [text, setText] = useState(value);
  useEffect(() => setText(value), [value]);

  const apply = (next: string) => next.trim() !== value && onChange(next.trim());
  const edit = ({ target, nativeEvent }: ChangeEvent<HTMLInputElement>) => {
    setText(target.value);
    // A suggestion or the clear button completes the text.
    const { inputType = "insertReplacementText" } = nativeEvent as Partial<InputEvent>;
    if (type === "search" && inputType === "insertReplacementText") apply(target.value);
  };
  return (
    <Labelled {...{ id, label }}>
      <input
        {...{ id, type, placeholder }}
        list={known && `${id}-known`}
        className="input"
        autoComplete="off"
        autoCapitalize="none"
        spellCheck={false}
        value={text}
        onChange={edit}
        onBlur={() => apply(text)}
        onKeyDown={({ key }) => key === "Enter" && apply(text)}
      />
      {known && (
        <datalist id={`${id}-known`}>
          {known
            .filter((word) => word.includes(text))
            .slice(0, OFFERED)
            .map((word) => (
              <option key={word} value={word} />
            ))}
        </datalist>
      )}
    </Labelled>
  );
}

export function SelectFilter({ label, value, options, onChange }: FilterProps & { options: Options }) {
  const id = useId();
  return (
    <Labelled {...{ id, label }}>
      <select id={id} className="input" value={value} onChange={(event) => onChange(event.target.value)}>
        {options.map(([option, text]) => (
          <option key={option} value={option}>
            {text}
          </option>
        ))}
      </select>
    </Labelled>
  );
}

const CUSTOM = "custom";

export function PeriodFilter({ value, onChange }: { value: Period; onChange: (change: Partial<Period>) => void }) {
  const now = useMinute();
  const chosen = (!value.until && optionOf(PERIODS, value.since)) || CUSTOM;
  const choose = (since: string) => onChange({ since: since === CUSTOM ? timeOf(value.since, now) : since, until: "" });
  const field = (label: string, name: keyof Period) => (
    <TextFilter
      label={label}
      type="datetime-local"
      value={localText(timeOf(value[name], now))}
      onChange={(text) => onChange({ [name]: new Date(text).toJSON() ?? text })}
    />
  );
  return (
    <>
      <SelectFilter label="Time" value={chosen} options={[...PERIODS, [CUSTOM, "Custom…"]]} onChange={choose} />
      {chosen === CUSTOM && field("Since", "since")}
      {chosen === CUSTOM && field("Until", "until")}
    </>
  );
}

interface SegmentsProps {
  label: string;
  value: string;
  options: Options;
  href: (value: string) => string;
}

/** Links to the variants of a section, beside its heading. */
export function Segments({ label, value, options, href }: SegmentsProps) {
  return (
    <nav aria-label={label} className="flex items-center gap-0.5 text-sm">
      <span className="mr-1.5 text-muted">{label}</span>
      {options.map(([option, text]) => (
        <a
          key={option}
          href={href(option)}
          aria-current={option === value || undefined}
          className={`rounded-md px-2 py-1 touch:py-2.5 ${option === value ? "bg-wash font-semibold text-accent" : "hover:bg-raised"}`}
        >
          {text}
        </a>
      ))}
    </nav>
  );
}
