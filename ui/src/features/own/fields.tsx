/** The form that a new machine and a new phone share. */
import type { OwnCvlan, OwnCvlanList } from "../../gen/cvlan/v1/own_node";
import { Field, Select } from "../../kit/field";
import { words } from "../../lib/format";
import { nameOfText } from "./model";

export interface OwnDraft {
  name: string;
  /** Empty selects the first network. */
  cvlan: string;
  /** Space-separated. */
  tags: string;
}

const cvlanOf = (draft: OwnDraft, items: readonly OwnCvlan[]) => items.find(({ id }) => id === draft.cvlan) ?? items[0];

export const requestOf = (draft: OwnDraft, { items }: OwnCvlanList) => ({
  name: nameOfText(draft.name),
  cvlan: cvlanOf(draft, items)?.id ?? "",
  tags: words(draft.tags),
});

function nameHint(typed: string): string {
  const name = nameOfText(typed);
  if (name) return `It appears in the network as ${name}.`;
  return typed ? "The name needs a letter from a to z, or a digit." : "For example: Ann's iPhone";
}

interface OwnFieldsProps {
  draft: OwnDraft;
  options: OwnCvlanList;
  onChange: (draft: OwnDraft) => void;
}

export function OwnFields({ draft, options, onChange }: OwnFieldsProps) {
  const cvlan = cvlanOf(draft, options.items);
  const chosen = words(draft.tags);
  const toggle = (tag: string) => (chosen.includes(tag) ? chosen.filter((each) => each !== tag) : [...chosen, tag]);
  return (
    <>
      <Field
        label="Name"
        value={draft.name}
        onChange={(name) => onChange({ ...draft, name })}
        hint={nameHint(draft.name)}
        autoCapitalize="none"
        maxLength={63}
        required
      />
      <Select
        label="Network"
        value={cvlan?.id ?? ""}
        options={options.items}
        onChange={(id) => onChange({ ...draft, cvlan: id })}
      />
      {options.anyTag && (
        <Field
          label="Tags"
          value={draft.tags}
          onChange={(tags) => onChange({ ...draft, tags })}
          placeholder="Optional. Separate tags with spaces."
          autoCapitalize="none"
        />
      )}
      {!options.anyTag && options.tags.length > 0 && (
        <fieldset className="flex min-w-0 flex-wrap gap-x-4">
          <legend className="mb-1 font-medium">Tags</legend>
          {options.tags.map((tag) => (
            <label key={tag} className="flex min-h-6 cursor-pointer items-center gap-2 wrap-anywhere touch:min-h-10">
              <input
                type="checkbox"
                className="size-4 shrink-0 accent-solid"
                checked={chosen.includes(tag)}
                onChange={() => onChange({ ...draft, tags: toggle(tag).join(" ") })}
              />
              {tag}
            </label>
          ))}
        </fieldset>
      )}
      {cvlan?.needsApproval && (
        <p className="text-muted">An administrator has to approve it before it connects to {cvlan.name}.</p>
      )}
    </>
  );
}

export const NO_SELF_SERVICE =
  "No network lets users add their own machines yet. Ask an administrator to turn on self-service for one.";
