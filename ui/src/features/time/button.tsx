import { useEffect, useRef, useState } from "react";
import { isPast } from "../../api/past";
import { Icon } from "../../kit/icon";
import { focusIsNowhere } from "../../lib/focus";
import { momentOf, useRoute } from "../../lib/route";
import { useStore } from "../../lib/store";
import { backToNow, barIsOpen, nowWantsFocus } from "./state";

/** Opens and closes the time bar. */
export function TimeButton() {
  const hasMoment = momentOf(useRoute()) !== "";
  const isOpen = useStore(barIsOpen, (value) => value) || hasMoment;
  const wantsFocus = useStore(nowWantsFocus, (value) => value);
  const button = useRef<HTMLButtonElement>(null);
  // The button of a past view is about to be replaced.
  const [isOfPast] = useState(isPast);
  useEffect(() => {
    if (!wantsFocus || hasMoment || isOfPast) return;
    nowWantsFocus.set(false);
    if (focusIsNowhere()) button.current?.focus();
  }, [wantsFocus, hasMoment, isOfPast]);
  return (
    <button
      ref={button}
      type="button"
      aria-expanded={isOpen}
      title={hasMoment ? "Back to now" : "View an earlier time"}
      className={`inline-flex h-6.5 shrink-0 items-center justify-center gap-1.5 rounded-full border px-2.5 text-xs font-medium touch:h-10 touch:min-w-10 phone:rounded-md phone:px-0 ${isOpen ? "border-transparent bg-solid text-on-solid" : "hover:bg-raised"}`}
      onClick={() => (isOpen ? backToNow() : barIsOpen.set(true))}
    >
      <Icon name="changes" className="size-3.5 phone:size-4" />
      <span className="phone:sr-only">{hasMoment ? "Past" : "Now"}</span>
    </button>
  );
}
