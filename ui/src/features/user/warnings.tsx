/** The controller's warnings about access that offboarding missed or would miss. */
import { keepPreviousData } from "@tanstack/react-query";
import * as api from "../../gen/api";
import { useCall } from "../../live/queries";

const SHOWN_MAX = 10;

/** `revision` changes with the tenant's users. */
export function AccessWarnings({ tenantId, revision }: { tenantId: string; revision: number }) {
  const key = ["access-warnings", tenantId, revision];
  const options = { placeholderData: keepPreviousData, gcTime: 0 };
  const items = useCall(key, api.accessWarningList, { tenant: tenantId }, options).data?.items ?? [];
  if (items.length === 0) return null;
  return (
    <section
      aria-label="Needs attention"
      className="my-2.5 grid gap-1 rounded-lg bg-warn-wash px-4 py-2.5 wrap-anywhere"
    >
      {items.slice(0, SHOWN_MAX).map(({ id, detail }) => (
        <p key={id} className="first-letter:uppercase">
          {detail}
        </p>
      ))}
      {items.length > SHOWN_MAX && <p>And {items.length - SHOWN_MAX} more.</p>}
    </section>
  );
}
