import { rolesOf } from "../user/model";

/** Shows nothing for `basic`, and for a provider without a default role. */
export function DefaultRoleWarning({ tenantId, role }: { tenantId: string; role: string }) {
  const description = rolesOf(tenantId).find(([name]) => name === role && name !== "basic")?.[1];
  if (!description) return null;
  return (
    <p role="status" className="rounded-lg border border-warn/40 bg-warn-wash px-3 py-2 text-warn">
      <strong className="font-semibold">Every account that this provider admits gets the role {role}:</strong>{" "}
      {description}
    </p>
  );
}
