import { Checkbox } from "../../kit/field";

/** For every request that gives a network with apps its range. */
export function AnyRangeChoice(props: { checked: boolean; onChange: (checked: boolean) => void }) {
  return (
    <Checkbox
      label="Allow any range"
      hint="Outside 100.64.0.0/10 and fd7a:115c:a1e0::/48, the Linux app has no anti-spoofing rule, and other apps may fail."
      {...props}
    />
  );
}
