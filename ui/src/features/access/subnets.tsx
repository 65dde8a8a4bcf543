import { useState } from "react";
import type { PolicySubnet } from "../../gen/cvlan/v1/policy";
import { IconButton } from "../../kit/button";
import { WordsField, wordsAll } from "../../kit/words";
import { subnetsOf, whoHref } from "./external";
import { EditBox } from "./preview";
import { wordsStart } from "./rule-form";
import { WhoLink } from "./rule-links";
import { DeleteBox, type ListProps } from "./rules";
import { Small } from "./small";
import { prefixesText } from "./words";

/** Maximum number of rendered subnets. */
const SHOWN = 200;

export function SubnetList(props: ListProps) {
  const { tenant, policy, mayWrite, open, onOpen } = props;
  const [text, setText] = useState("");
  const close = () => onOpen(undefined);
  const subnets = subnetsOf(policy);
  const found = subnets.filter(({ name, prefixes }) => [name, ...prefixes].some((each) => each.includes(text.trim())));
  return (
    <>
      {open?.what === "new" && <SubnetForm {...props} onClose={close} />}
      {subnets.length === 0 && (
        <p className="border-b px-4 py-4 text-muted">
          A subnet is a name for addresses behind a subnet router, a site or an exit node. Rules then use subnet:printer
          instead of subnet:192.168.1.77.
        </p>
      )}
      {(subnets.length > SHOWN || text) && (
        <div className="border-b px-4 py-2">
          <input
            type="search"
            aria-label="Find a subnet"
            placeholder={`Showing at most ${SHOWN}. Find by name or prefix…`}
            className="input"
            value={text}
            onChange={(event) => setText(event.target.value)}
          />
        </div>
      )}
      <ul aria-label="Subnets">
        {found.slice(0, SHOWN).map((subnet) => {
          const { name, prefixes } = subnet;
          const what = open && open.what !== "new" && open.key === name ? open.what : undefined;
          return (
            <li key={name}>
              <div className="flex min-h-10 items-center gap-3 border-b border-line/60 px-4 py-1 hover:bg-raised/60">
                <span className="min-w-0 flex-1 wrap-anywhere">
                  <strong className="font-semibold">{name}</strong> <span className="text-muted">is</span>{" "}
                  {prefixesText(prefixes)}
                </span>
                <WhoLink href={whoHref(tenant.slug, `subnet:${name}`)} name={name} />
                {mayWrite && (
                  <span className="flex shrink-0">
                    <IconButton
                      icon="edit"
                      label={`Edit ${name}`}
                      onClick={() => onOpen({ what: "edit", key: name })}
                    />
                    <IconButton
                      icon="trash"
                      label={`Delete ${name}`}
                      onClick={() => onOpen({ what: "delete", key: name })}
                    />
                  </span>
                )}
              </div>
              {what === "edit" && <SubnetForm {...props} subnet={subnet} onClose={close} />}
              {what === "delete" && (
                <DeleteBox {...{ tenant, policy, name }} list="subnets" before={subnet} onClose={close} />
              )}
            </li>
          );
        })}
      </ul>
    </>
  );
}

interface FormProps extends ListProps {
  subnet?: PolicySubnet;
  onClose: () => void;
}

function SubnetForm({ tenant, policy, known, subnet, onClose }: FormProps) {
  const [before] = useState(subnet);
  const [name, setName] = useState(subnet?.name ?? "");
  const [prefixes, setPrefixes] = useState(() => wordsStart(subnet?.prefixes ?? []));
  const all = wordsAll(prefixes);
  // Placeholders let the controller validate the field that is filled in.
  const after = { name: name.trim() || "subnet", prefixes: all.length > 0 ? all : ["192.0.2.0/24"] };
  return (
    <EditBox
      {...{ policy, onClose }}
      tenantId={tenant.id}
      edit={{ list: "subnets", before, after }}
      missing={!name.trim() || all.length === 0 ? "Enter a name, and prefixes or single addresses." : ""}
      action={subnet ? "Save" : "Add subnet"}
    >
      {(fault) => (
        <div className="grid grid-cols-2 gap-3 phone:grid-cols-1">
          <Small label="Name" value={name} onChange={setName} fault={fault("name")} maxLength={63} />
          <WordsField
            label="Prefixes"
            placeholder="192.168.1.0/24, 192.168.2.77"
            value={prefixes}
            onChange={setPrefixes}
            known={known.prefixes}
            fault={fault("prefixes")}
          />
        </div>
      )}
    </EditBox>
  );
}
