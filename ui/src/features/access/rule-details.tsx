/** The description and the off switch, which access rules and SSH rules share. */
import { useState } from "react";
import type { Policy, PolicyRule, PolicySshRule } from "../../gen/cvlan/v1/policy";
import { IconButton } from "../../kit/button";
import { Pill } from "../../kit/panel";
import { Checkbox, EditBox } from "./preview";
import { Small } from "./small";

type AnyRule = PolicyRule | PolicySshRule;

const switchLabel = ({ name, disabled }: AnyRule) => `${disabled ? "Enable" : "Disable"} ${name}`;

/** The state of both fields. `stated` omits a field that no rule uses, because an older controller would refuse it. */
export function useDetails(rule: AnyRule | undefined, rules: readonly AnyRule[]) {
  const [description, setDescription] = useState(rule?.description ?? "");
  const [disabled, setDisabled] = useState(rule?.disabled ?? false);
  const stated = {
    ...((description || rules.some((it) => it.description)) && { description: description.trim() }),
    ...((disabled || rules.some((it) => it.disabled)) && { disabled }),
  };
  return { description, setDescription, disabled, setDisabled, stated };
}

export function DetailFields({
  details,
  fault,
}: {
  details: ReturnType<typeof useDetails>;
  fault: string | undefined;
}) {
  return (
    <div className="col-span-full grid grid-cols-1 gap-1">
      <Small
        label="Description"
        dir="auto"
        placeholder="Optional. Why this rule exists."
        maxLength={1024}
        value={details.description}
        onChange={details.setDescription}
        fault={fault}
      />
      <Checkbox value={!details.disabled} onChange={(isEnabled) => details.setDisabled(!isEnabled)}>
        Enabled
      </Checkbox>
    </div>
  );
}

export const DisabledMark = ({ rule }: { rule: AnyRule }) =>
  rule.disabled && (
    <>
      <Pill tone="quiet">Disabled</Pill>{" "}
    </>
  );

export const Description = ({ rule }: { rule: AnyRule }) =>
  rule.description && <bdi className="block text-left text-xs text-muted">{rule.description}</bdi>;

export type RuleAction = "switch" | "edit" | "delete";

export function RuleButtons({
  rule,
  onOpen,
}: {
  rule: AnyRule;
  onOpen: (open: { what: RuleAction; key: string }) => void;
}) {
  const open = (what: RuleAction) => () => onOpen({ what, key: rule.name });
  return (
    <span className="flex shrink-0 phone:-my-1 phone:w-full phone:justify-end">
      <IconButton icon="power" label={switchLabel(rule)} onClick={open("switch")} />
      <IconButton icon="edit" label={`Edit ${rule.name}`} onClick={open("edit")} />
      <IconButton icon="trash" label={`Delete ${rule.name}`} onClick={open("delete")} />
    </span>
  );
}

interface SwitchProps {
  tenantId: string;
  policy: Policy;
  rule: AnyRule;
  onClose: () => void;
}

/** Previews the effect of disabling or enabling a rule. */
export function SwitchBox({ rule, ...props }: SwitchProps) {
  // Another user's switch must count as a conflict, and not reverse this one.
  const [before] = useState(rule);
  const after = { ...before, disabled: !before.disabled };
  return (
    <EditBox {...props} edit={{ list: "as" in before ? "ssh" : "rules", before, after }} action={switchLabel(before)}>
      {() => undefined}
    </EditBox>
  );
}
