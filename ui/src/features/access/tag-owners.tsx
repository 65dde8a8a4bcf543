/** The policy's `tagOwners`: the users who may give a tag to their own machines. */
import { useState } from "react";
import type { PolicyTagOwner } from "../../gen/cvlan/v1/policy";
import { IconButton } from "../../kit/button";
import { WordsField, wordsAll } from "../../kit/words";
import { useUsers } from "../user/api";
import { EditBox } from "./preview";
import { wordsStart } from "./rule-form";
import { DeleteBox, type ListProps } from "./rules";
import { Small } from "./small";
import { ownersText } from "./words";

interface OwnerListProps extends ListProps {
  showsUsers: boolean;
}

export function TagOwnerList(props: OwnerListProps) {
  const { policy, open, onOpen } = props;
  return (
    <section aria-label="Tag owners">
      {open?.what === "new" && <OwnerForm {...props} onClose={() => onOpen(undefined)} />}
      <p className="border-b px-4 py-3 text-muted">
        The owners of a tag may give it to their own machines, which then have the tag's access. Administrators may use
        every tag.
      </p>
      <ul>
        {policy.tagOwners?.items.map((tag) => (
          <OwnerLine key={tag.name} {...props} tag={tag} />
        ))}
      </ul>
    </section>
  );
}

function OwnerLine(props: OwnerListProps & { tag: PolicyTagOwner }) {
  const { tenant, policy, mayWrite, open, onOpen, tag } = props;
  const { name, owners } = tag;
  const what = open && open.what !== "new" && open.key === name ? open.what : undefined;
  const close = () => onOpen(undefined);
  return (
    <li>
      <div className="flex min-h-10 items-center gap-3 border-b border-line/60 px-4 py-1 hover:bg-raised/60">
        <span className="min-w-0 flex-1 wrap-anywhere">
          <span className="text-muted">tag</span> <strong className="font-semibold">{name}</strong>{" "}
          <span className="text-muted">may be used by</span> {ownersText(owners)}
        </span>
        {mayWrite && (
          <span className="flex shrink-0">
            <IconButton
              icon="edit"
              label={`Edit the owners of ${name}`}
              onClick={() => onOpen({ what: "edit", key: name })}
            />
            <IconButton
              icon="trash"
              label={`Delete the owners of ${name}`}
              onClick={() => onOpen({ what: "delete", key: name })}
            />
          </span>
        )}
      </div>
      {what === "edit" && <OwnerForm {...props} onClose={close} />}
      {what === "delete" && (
        <DeleteBox
          {...{ tenant, policy }}
          name={`the owners of ${name}`}
          list="tagOwners"
          before={tag}
          onClose={close}
        />
      )}
    </li>
  );
}

interface FormProps extends OwnerListProps {
  tag?: PolicyTagOwner;
  onClose: () => void;
}

function OwnerForm({ tenant, policy, machines, showsUsers, tag, onClose }: FormProps) {
  const [before] = useState(tag);
  const [name, setName] = useState(tag?.name ?? "");
  const [owners, setOwners] = useState(() => wordsStart(tag?.owners ?? []));
  const users = useUsers(tenant.id, showsUsers).data?.items ?? [];
  const known = ["any", ...machines.groups.map((it) => `group:${it.name}`), ...users.map((it) => `user:${it.name}`)];

  const tagName = name.trim().replace(/^tag:/, "");
  // The placeholder lets the controller validate the owners.
  const after = { name: tagName || "tag", owners: wordsAll(owners) };
  return (
    <EditBox
      {...{ policy, onClose }}
      tenantId={tenant.id}
      edit={{ list: "tagOwners", before, after }}
      missing={!tagName || after.owners.length === 0 ? "Enter a tag, and its users or groups." : ""}
      action={tag ? "Save" : "Add owners"}
    >
      {(fault) => (
        <div className="grid grid-cols-2 gap-3 phone:grid-cols-1">
          <Small label="Tag" value={name} onChange={setName} fault={fault("name")} maxLength={63} />
          <WordsField
            label="Owners"
            placeholder="group:ops, user:ann, any"
            value={owners}
            onChange={setOwners}
            known={known}
            fault={fault("owners")}
          />
        </div>
      )}
    </EditBox>
  );
}
