/** Chooses the scope of a new API key or trust. */
import { Select } from "../../kit/field";
import { useProviders } from "../provider/model";

export const DEFAULT_SCOPE = "network";

/** Only a tenantadmin can create administrators. */
const needsScope = (role: string) => role === "tenantadmin";

/** Spaces separate the scopes of one choice. */
export const scopesOf = (role: string, scope: string) =>
  needsScope(role) && scope ? { scopes: scope.split(" ") } : {};

interface ScopeProps {
  tenantId: string;
  role: string;
  value: string;
  onChange: (scope: string) => void;
}

export function ScopeField({ tenantId, role, value, onChange }: ScopeProps) {
  const providers = useProviders(tenantId, needsScope(role)).data?.items ?? [];
  if (!needsScope(role)) return null;
  const options = [
    { id: DEFAULT_SCOPE, name: "The network: machines, rules, routes and DNS" },
    { id: `${DEFAULT_SCOPE} flows`, name: "The network, and its flow logs" },
    { id: "flows", name: "Flow logs, read-only" },
    ...providers.map(({ name }) => ({ id: `provision:${name}`, name: `SCIM provisioning from ${name}` })),
    { id: "users", name: "Users, including new administrators" },
    { id: "", name: "Everything, including new administrators" },
  ];
  return <Select label="Scope" {...{ value, options, onChange }} />;
}
