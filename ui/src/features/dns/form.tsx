/** The parts that the dialogs of records and of domains share. */
import { type ReactNode, useState } from "react";
import { call } from "../../api/call";
import { problemOf } from "../../api/problem";
import type { Cvlan } from "../../api/types";
import * as api from "../../gen/api";
import type { DnsDomain, DnsName } from "../../gen/cvlan/v1/dns";
import { FormDialog } from "../../kit/dialog";
import { Field, Select } from "../../kit/field";
import { useRefresh } from "../../live/queries";
import type { Collection } from "./model";

/** Shows a rejection at the input that it is about. `fields` are the request's fields that have an input. */
export function useSave(collection: Collection, tenantId: string, fields: readonly string[], onClose: () => void) {
  const refresh = useRefresh([collection, tenantId]);
  const [fault, setFault] = useState<{ field: string; message: string }>();
  const save = async (write: () => Promise<unknown>) => {
    setFault(undefined);
    try {
      await write();
    } catch (error) {
      const { location } = problemOf(error);
      if (!location || !fields.includes(location.field)) throw error;
      setFault(location);
      return "retry";
    }
    await refresh();
    return onClose();
  };
  const errorAt = (field: string) => (fault?.field === field ? fault.message : undefined);
  return { save, errorAt };
}

export type ErrorAt = ReturnType<typeof useSave>["errorAt"];

interface NetworkProps {
  cvlans: readonly Cvlan[];
  value: string;
  onChange: (id: string) => void;
}

export const NetworkSelect = ({ cvlans, ...rest }: NetworkProps) =>
  cvlans.length > 1 && <Select label="Network" options={cvlans} {...rest} />;

export function DescriptionField(props: { value: string; onChange: (value: string) => void; errorAt: ErrorAt }) {
  const { errorAt, ...rest } = props;
  return <Field label="Description" dir="auto" maxLength={1024} error={errorAt("description")} {...rest} />;
}

interface DeleteProps {
  collection: Exclude<Collection, "zone">;
  entry: DnsName | DnsDomain;
  /** The effect of the deletion. */
  children: ReactNode;
  onClose: () => void;
}

export function DeleteDialog({ collection, entry, children, onClose }: DeleteProps) {
  const { tenantId: tenant, id } = entry;
  const remove = (reason: string) =>
    collection === "names"
      ? call(api.nameDelete, { tenant, name: id }, { reason })
      : call(api.domainDelete, { tenant, domain: id }, { reason });
  const { save } = useSave(collection, tenant, [], onClose);
  const noun = collection === "names" ? "record" : "domain";
  return (
    <FormDialog
      title={`Delete this ${noun}?`}
      action={`Delete ${noun}`}
      danger
      askReason
      onClose={onClose}
      onSubmit={(reason) => save(() => remove(reason))}
    >
      <p className="wrap-anywhere">{children}</p>
    </FormDialog>
  );
}
