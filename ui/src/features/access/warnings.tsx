import { useState } from "react";
import { detailShown } from "../../api/problem";
import type { Tenant } from "../../api/types";
import type { PolicyWarning } from "../../gen/cvlan/v1/policy";
import { Button } from "../../kit/button";
import { RowWarning, StateMark } from "../../kit/state";
import { plural, withLocalTimes } from "../../lib/format";
import { ROUTE_ACCESS, routeHref } from "../../lib/route";
import { usePolicy } from "./api";
import { warningText } from "./warning-text";
import { failingText } from "./words";

/** The number of warnings that a folded list shows. */
const FOLDED = 2;

interface WarningsProps {
  all: readonly string[] | undefined;
  /** A long list begins folded, so that it does not hide the page. */
  folds?: boolean;
  className?: string;
}

/** The controller's warnings, such as a selector that matches nothing or a gateway that enforces nothing. */
export function Warnings({ all = [], folds = false, className = "" }: WarningsProps) {
  const [isOpen, setOpen] = useState(false);
  const distinct = [...new Set(all)];
  if (distinct.length === 0) return null;

  const isLong = folds && distinct.length > FOLDED + 1;
  return (
    <ul aria-label="Warnings" className={`bg-warn-wash px-4 py-2 ${className}`}>
      {(isLong && !isOpen ? distinct.slice(0, FOLDED) : distinct).map((warning) => (
        <li key={warning} className="flex items-start gap-2 py-0.5">
          <StateMark tone="warn" className="mt-0.75" />
          <span className="min-w-0 wrap-anywhere first-letter:uppercase">{withLocalTimes(detailShown(warning))}</span>
        </li>
      ))}
      {isLong && (
        <li className="py-1 pl-5.5">
          <Button aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
            {isOpen ? "Show fewer" : `Show ${plural(distinct.length - FOLDED, "more warning")}`}
          </Button>
        </li>
      )}
    </ul>
  );
}

/** A banner while policy tests fail. A test can begin to fail without an edit, for example when a rule expires. */
export function FailingTests({ tenant }: { tenant: Tenant }) {
  const failing = usePolicy(tenant.id).data?.items[0]?.failingTests;
  if (!failing) return null;
  return (
    <section aria-label="Failing tests" className="flex items-start gap-2.5 border-b bg-bad-wash px-4 py-2.5">
      <StateMark tone="bad" className="mt-0.75" />
      <p role="status" className="min-w-0">
        <a href={routeHref(tenant.slug, ROUTE_ACCESS, "", { show: "tests" })} className="font-semibold underline">
          {failingText(failing)}.
        </a>{" "}
        The access rules do not match what the tests expect.
      </p>
    </section>
  );
}

/** The warnings about one rule or test. */
export const RowWarnings = ({ all }: { all: readonly PolicyWarning[] }) =>
  all.map((warning) => <RowWarning key={warning.detail}>{warningText(warning)}</RowWarning>);
