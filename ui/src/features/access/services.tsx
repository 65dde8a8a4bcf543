import { useState } from "react";
import type { PolicyService } from "../../gen/cvlan/v1/policy";
import { IconButton } from "../../kit/button";
import { WordsField, wordsAll } from "../../kit/words";
import { EditBox } from "./preview";
import { wordsStart } from "./rule-form";
import { DeleteBox, type ListProps } from "./rules";
import { Small } from "./small";
import { either } from "./words";

export function ServiceList(props: ListProps) {
  const { tenant, policy, mayWrite, open, onOpen } = props;
  const close = () => onOpen(undefined);
  return (
    <>
      {open?.what === "new" && <ServiceForm {...props} onClose={close} />}
      {policy.services.length === 0 && (
        <p className="px-4 py-4 text-muted">
          A service is a named set of ports. Rules can then use postgres instead of tcp/5432.
        </p>
      )}
      <ul aria-label="Services">
        {policy.services.map((service) => {
          const isOpen = open && open.what !== "new" && open.key === service.name;
          const act = (what: "edit" | "delete") => () => onOpen({ what, key: service.name });
          return (
            <li key={service.name}>
              <div className="flex min-h-10 items-center gap-3 border-b border-line/60 px-4 py-1 hover:bg-raised/60">
                <span className="min-w-0 flex-1 wrap-anywhere">
                  <strong className="font-semibold">{service.name}</strong> <span className="text-muted">is</span>{" "}
                  {either(service.ports, "and")}
                </span>
                {mayWrite && (
                  <span className="flex shrink-0">
                    <IconButton icon="edit" label={`Edit ${service.name}`} onClick={act("edit")} />
                    <IconButton icon="trash" label={`Delete ${service.name}`} onClick={act("delete")} />
                  </span>
                )}
              </div>
              {isOpen && open.what === "edit" && <ServiceForm {...props} service={service} onClose={close} />}
              {isOpen && open.what === "delete" && (
                <DeleteBox
                  {...{ tenant, policy }}
                  list="services"
                  before={service}
                  name={service.name}
                  onClose={close}
                />
              )}
            </li>
          );
        })}
      </ul>
    </>
  );
}

interface FormProps extends ListProps {
  service?: PolicyService;
  onClose: () => void;
}

function ServiceForm({ tenant, policy, service, onClose }: FormProps) {
  const [before] = useState(service);
  const [name, setName] = useState(service?.name ?? "");
  const [ports, setPorts] = useState(() => wordsStart(service?.ports ?? []));
  const all = wordsAll(ports);
  const isMissing = !name.trim() || all.length === 0;
  return (
    <EditBox
      {...{ policy, onClose }}
      tenantId={tenant.id}
      edit={{
        list: "services",
        before,
        after: { name: name.trim() || "service", ports: all.length > 0 ? all : ["tcp"] },
      }}
      missing={isMissing ? "Enter a name and at least one port." : ""}
      action={service ? "Save" : "Add service"}
    >
      {(fault) => (
        <div className="grid grid-cols-2 gap-3 phone:grid-cols-1">
          <Small label="Name" value={name} onChange={setName} fault={fault("name")} maxLength={63} />
          <WordsField
            label="Ports"
            placeholder="tcp/443, udp/1000-1010"
            value={ports}
            onChange={setPorts}
            known={["tcp", "udp"]}
            fault={fault("ports")}
          />
        </div>
      )}
    </EditBox>
  );
}
