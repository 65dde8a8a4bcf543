/** The policy's `ssh`: who may log in to which accounts without a key. */
import { useState } from "react";
import type { PolicySshRule } from "../../gen/cvlan/v1/policy";
import { WordsField, wordsAll } from "../../kit/words";
import { nameFree } from "./edit";
import { isExternal } from "./external";
import { EditBox } from "./preview";
import { Description, DetailFields, DisabledMark, RuleButtons, SwitchBox, useDetails } from "./rule-details";
import { EXPIRED, useExpiry, wordsStart } from "./rule-form";
import { DeleteBox, Ends, type ListProps, Selectors, useMarked } from "./rules";
import { Small } from "./small";
import { RowWarnings } from "./warnings";
import { accountsText, NON_ROOT, OWN_NAME } from "./words";

export function SshRuleList(props: ListProps) {
  const { policy, mayWrite, open, onOpen } = props;
  return (
    <section aria-label="SSH rules">
      {open?.what === "new" && <SshRuleForm {...props} onClose={() => onOpen(undefined)} />}
      <p className="border-b px-4 py-3 text-muted">
        An SSH rule allows logins without a key, on servers that have run{" "}
        <code className="mono">sudo cvlancli ssh on</code>. An access rule must also allow tcp/22.
        {!mayWrite && " Only tenant administrators can grant SSH access."}
      </p>
      <ul>
        {policy.ssh?.items.map((rule) => (
          <SshRuleLine key={rule.name} {...props} rule={rule} />
        ))}
      </ul>
    </section>
  );
}

function SshRuleLine(props: ListProps & { rule: PolicySshRule }) {
  const { tenant, policy, machines, mayWrite, warnings, marked, open, onOpen, rule } = props;
  const { name } = rule;
  const what = open && open.what !== "new" && open.key === name ? open.what : undefined;
  const close = () => onOpen(undefined);
  const ends = { tenant: tenant.slug, machines };
  const isMarked = marked === name;
  const line = useMarked(isMarked);
  return (
    <li>
      <div
        ref={line}
        aria-current={isMarked || undefined}
        className={`flex min-h-12 items-center gap-3 border-b border-line/60 px-4 py-2 phone:flex-wrap phone:gap-y-0 ${isMarked ? "bg-wash" : "hover:bg-raised/60"}`}
      >
        <div className={`min-w-0 flex-1 wrap-anywhere ${rule.disabled ? "text-muted" : ""}`}>
          <DisabledMark rule={rule} />
          <Selectors {...ends} all={rule.from} except={rule.except} /> <span className="text-muted">may log in to</span>{" "}
          <Selectors {...ends} all={rule.to} except={rule.toExcept} /> {accountsText(rule)}
          <span className="hidden text-xs text-muted touch:block">{name}</span>
          {rule.until && <Ends until={rule.until} />}
          <Description rule={rule} />
          <RowWarnings all={warnings.filter(({ sshRule }) => sshRule === name)} />
        </div>
        <span className="w-44 shrink-0 truncate text-muted touch:hidden" title={name}>
          {name}
        </span>
        {mayWrite && <RuleButtons {...{ rule, onOpen }} />}
      </div>
      {what === "switch" && <SwitchBox {...{ policy, rule }} tenantId={tenant.id} onClose={close} />}
      {what === "edit" && <SshRuleForm {...props} onClose={close} />}
      {what === "delete" && <DeleteBox {...{ tenant, policy, name }} list="ssh" before={rule} onClose={close} />}
    </li>
  );
}

const FIELDS = [
  { field: "from", label: "Source", placeholder: "group:ops, user:ann" },
  { field: "to", label: "Destination", placeholder: "tag:server, same-user" },
  { field: "as", label: "Accounts", placeholder: `deploy, root, ${OWN_NAME}, ${NON_ROOT}` },
  { field: "except", label: "Excluded sources", placeholder: "" },
  { field: "toExcept", label: "Excluded destinations", placeholder: "" },
] as const;

const MISSING = "Enter a source, a destination and accounts to preview the effect of this rule.";

interface FormProps extends ListProps {
  rule?: PolicySshRule;
  onClose: () => void;
}

function SshRuleForm({ tenant, policy, known, rule, onClose }: FormProps) {
  const rules = policy.ssh?.items ?? [];
  const [before] = useState(rule);
  const [name, setName] = useState(() => rule?.name ?? nameFree(rules, "ssh"));
  const [check, setCheck] = useState(rule?.check ?? "");
  const expiry = useExpiry(before?.until);
  const details = useDetails(before, rules);
  const [words, setWords] = useState(() => ({
    from: wordsStart(rule?.from ?? []),
    except: wordsStart(rule?.except ?? []),
    to: wordsStart(rule?.to ?? []),
    toExcept: wordsStart(rule?.toExcept ?? []),
    as: wordsStart(rule?.as ?? []),
  }));
  const accounts = [...new Set([NON_ROOT, OWN_NAME, "root", ...rules.flatMap((it) => it.as)])];
  const selectors = known.selectors.filter((selector) => !isExternal(selector));

  // The controller rejects empty lists. Placeholders let it validate the other fields.
  const [from, to, as] = [words.from, words.to, words.as].map(wordsAll).map((it) => (it.length > 0 ? it : undefined));
  const after: PolicySshRule = {
    name: name.trim(),
    from: from ?? ["any"],
    except: wordsAll(words.except),
    to: to ?? ["any"],
    toExcept: wordsAll(words.toExcept),
    as: as ?? [NON_ROOT],
    ...(check.trim() && { check: check.trim() }),
    ...(expiry.until && { until: expiry.until }),
    ...details.stated,
  };
  return (
    <EditBox
      {...{ policy, onClose }}
      tenantId={tenant.id}
      edit={{ list: "ssh", before, after }}
      missing={!from || !to || !as ? MISSING : expiry.isPast ? EXPIRED : ""}
      action={rule ? "Save" : "Add SSH rule"}
    >
      {(fault) => (
        <div className="grid grid-cols-3 gap-x-3 gap-y-1 phone:grid-cols-1">
          {FIELDS.map(({ field, ...texts }) => (
            <WordsField
              key={field}
              {...texts}
              value={words[field]}
              onChange={(value) => setWords((others) => ({ ...others, [field]: value }))}
              known={field === "as" ? accounts : selectors}
              fault={fault(field)}
            />
          ))}
          <Small
            label="Require a login within (optional)"
            placeholder="30m, 12h, 7d"
            value={check}
            onChange={setCheck}
            fault={fault("check")}
          />
          <Small label="Name" value={name} onChange={setName} fault={fault("name")} maxLength={63} />
          <Small {...expiry.field} fault={fault("until")} />
          <DetailFields details={details} fault={fault("description")} />
        </div>
      )}
    </EditBox>
  );
}
