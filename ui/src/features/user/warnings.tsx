/** The controller's warnings about access that offboarding missed or would miss. */
import { useQuery } from "@tanstack/react-query";
import { requestJson } from "../../api/session";
import type { AccessWarningList } from "../../gen/cvlan/v1/consequence";
import { segment } from "../../live/list";

const SHOWN_MAX = 10;

/** `revision` changes with the tenant's users. */
export function AccessWarnings({ tenantId, revision }: { tenantId: string; revision: number }) {
  const { data: items = [] } = useQuery({
    queryKey: ["access-warnings", tenantId, revision],
    queryFn: async ({ signal }) =>
      (await requestJson<AccessWarningList>("GET", `/tenants/${segment(tenantId)}/access-warnings`, { signal })).body
        .items ?? [],
    placeholderData: (previous) => previous,
    gcTime: 0,
  });
  if (items.length === 0) return null;
  return (
    <section aria-label="Needs attention" className="mb-4 grid gap-1 rounded-lg bg-warn-wash px-4 py-2.5 wrap-anywhere">
      {items.slice(0, SHOWN_MAX).map(({ id, detail }) => (
        <p key={id} className="first-letter:uppercase">
          {detail}
        </p>
      ))}
      {items.length > SHOWN_MAX && <p>And {items.length - SHOWN_MAX} more.</p>}
    </section>
  );
}
