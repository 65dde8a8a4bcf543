/** Chooses the scope of a new API key or trust. */
import { Select } from "../../kit/field";
import { useProviders } from "../provider/model";

export const DEFAULT_SCOPE = "network";

/** Only a tenantadmin has rights beyond the scope `network`. */
const needsScope = (role: string) => role === "tenantadmin";

export const scopesOf = (role: string, scope: string) => (needsScope(role) && scope ? { scopes: [scope] } : {});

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
    ...providers.map(({ name }) => ({ id: `provision:${name}`, name: `SCIM provisioning from ${name}` })),
    { id: "users", name: "Users, including new administrators" },
    { id: "", name: "Everything, including new administrators" },
  ];
  return <Select label="Scope" {...{ value, options, onChange }} />;
}
