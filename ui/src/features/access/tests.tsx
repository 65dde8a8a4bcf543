import { useState } from "react";
import type { PolicyTest, PolicyTestResult } from "../../gen/cvlan/v1/policy";
import { IconButton } from "../../kit/button";
import { Choice } from "../../kit/field";
import { StateMark } from "../../kit/state";
import { type Words, WordsField, wordsAll } from "../../kit/words";
import { EditBox } from "./preview";
import { wordsStart } from "./rule-form";
import { DeleteBox, type ListProps, Selectors } from "./rules";
import { Small } from "./small";
import { RowWarnings } from "./warnings";
import { testScope, testText, testVerb } from "./words";

interface TestsProps extends ListProps {
  results: readonly PolicyTestResult[];
}

export function TestList({ results, ...props }: TestsProps) {
  const { tenant, policy, machines, mayWrite, warnings, open, onOpen } = props;
  const close = () => onOpen(undefined);
  const ends = { tenant: tenant.slug, machines };
  return (
    <>
      {open?.what === "new" && <TestForm {...props} onClose={close} />}
      {policy.tests.length === 0 && (
        <p className="px-4 py-4 text-muted">
          A test asserts that a connection or an SSH login is allowed or denied. The controller rejects changes to
          rules, groups or tags that break it.
        </p>
      )}
      <ul aria-label="Tests">
        {policy.tests.map((test, at) => {
          const text = testText(test);
          const result = results.find((each) => each.test && testText(each.test) === text);
          const isOpen = open && open.what !== "new" && open.key === text;
          const act = (what: "edit" | "delete") => () => onOpen({ what, key: text });
          return (
            <li key={text}>
              <div className="flex min-h-12 items-center gap-3 border-b border-line/60 px-4 py-2 hover:bg-raised/60">
                <StateMark
                  tone={result ? (result.holds ? "ok" : "bad") : "none"}
                  label={result ? (result.holds ? "passes" : "fails") : "unknown"}
                />
                <span className="min-w-0 flex-1 wrap-anywhere">
                  <Selectors {...ends} all={test.from} /> <span className="text-muted">{testVerb(test)}</span>{" "}
                  <Selectors {...ends} all={test.to} isDestination={!test.ssh} />
                  {testScope(test)}
                  {result?.detail && <span className="block text-xs text-bad">{result.detail}</span>}
                  <RowWarnings all={warnings.filter((warning) => warning.test === at)} />
                </span>
                {mayWrite && (
                  <span className="flex shrink-0">
                    <IconButton icon="edit" label={`Edit the test: ${text}`} onClick={act("edit")} />
                    <IconButton icon="trash" label={`Delete the test: ${text}`} onClick={act("delete")} />
                  </span>
                )}
              </div>
              {isOpen && open.what === "edit" && <TestForm {...props} test={test} onClose={close} />}
              {isOpen && open.what === "delete" && (
                <DeleteBox {...{ tenant, policy }} list="tests" before={test} name="test" onClose={close} />
              )}
            </li>
          );
        })}
      </ul>
    </>
  );
}

interface FormProps extends ListProps {
  test?: PolicyTest;
  onClose: () => void;
}

const LABELS = { from: "Source", to: "Destination", ports: "Ports" } as const;
const PLACEHOLDERS = { from: "tag:ci", to: "tag:db, subnet:office, internet", ports: "443, udp/53, or all" } as const;
const FIELDS = ["from", "to", "ports"] as const;
const PORT_EXPECTATIONS = [
  ["deny", "Must not reach"],
  ["allow", "Must reach"],
] as const;
const SSH_EXPECTATIONS = [
  ["deny", "Deny"],
  ["check", "Check"],
  ["allow", "Allow"],
] as const;
const SUBJECTS = [
  ["ports", "Connection"],
  ["ssh", "SSH login"],
] as const;

function TestForm({ tenant, policy, known, test, onClose }: FormProps) {
  const [before] = useState(test);
  const [isSsh, setSsh] = useState(Boolean(test?.ssh));
  const [account, setAccount] = useState(test?.ssh ?? "");
  const [chosen, setExpect] = useState(test?.expect ?? "deny");
  const expect = !isSsh && chosen === "check" ? "deny" : chosen;
  const [words, setWords] = useState<Readonly<Record<keyof typeof LABELS, Words>>>(() => ({
    from: wordsStart(test?.from ?? []),
    to: wordsStart(test?.to ?? []),
    ports: wordsStart(test?.ports ?? []),
  }));
  const [from, to] = [wordsAll(words.from), wordsAll(words.to)];
  const ports = wordsAll(words.ports);
  const isMissing = from.length === 0 || to.length === 0 || (isSsh ? account.trim() : ports).length === 0;
  const or = (list: string[], instead: string) => (list.length > 0 ? list : [instead]);
  const scope = isSsh ? { ports: [], ssh: account.trim() || "root" } : { ports: or(ports, "all") };
  return (
    <EditBox
      {...{ policy, onClose }}
      tenantId={tenant.id}
      edit={{
        list: "tests",
        before,
        after: { from: or(from, "any"), to: or(to, "any"), ...scope, expect },
      }}
      missing={isMissing ? `Enter a source, a destination and ${isSsh ? "an account" : "ports"}.` : ""}
      action={test ? "Save" : "Add test"}
    >
      {(fault) => (
        <div className="grid grid-cols-3 gap-x-3 gap-y-1 phone:grid-cols-1">
          <div className="col-span-full mb-1 grid grid-cols-subgrid gap-y-1">
            <Choice
              label={test ? "Test" : "New test"}
              value={isSsh ? "ssh" : "ports"}
              options={SUBJECTS}
              onChange={(value) => setSsh(value === "ssh")}
            />
            <Choice
              label="Expectation"
              value={expect}
              options={isSsh ? SSH_EXPECTATIONS : PORT_EXPECTATIONS}
              onChange={setExpect}
            />
          </div>
          {FIELDS.filter((field) => !isSsh || field !== "ports").map((field) => (
            <WordsField
              key={field}
              label={LABELS[field]}
              placeholder={PLACEHOLDERS[field]}
              value={words[field]}
              onChange={(value) => setWords((others) => ({ ...others, [field]: value }))}
              known={field === "ports" ? known.ports : known.selectors}
              fault={fault(field)}
            />
          ))}
          {isSsh && (
            <Small label="Account" placeholder="root" value={account} onChange={setAccount} fault={fault("ssh")} />
          )}
        </div>
      )}
    </EditBox>
  );
}
