/** Shows the controller's notices about the last write, until the user dismisses them or leaves the tenant. */
import { useEffect } from "react";
import { notices } from "../../api/session";
import { Button } from "../../kit/button";
import { useStore } from "../../lib/store";

const dismiss = () => notices.set([]);

export function NoticeBanner() {
  const texts = useStore(notices, (value) => value);
  useEffect(() => dismiss, []);
  if (texts.length === 0) return null;
  return (
    <section
      role="status"
      aria-label="Result"
      className="flex shrink-0 items-center gap-3 border-b bg-warn-wash px-4 py-2"
    >
      <div className="grid min-w-0 flex-1 gap-1 wrap-anywhere">
        {texts.map((text) => (
          <p key={text} className="first-letter:uppercase">
            {text}
          </p>
        ))}
      </div>
      <Button onClick={dismiss}>Dismiss</Button>
    </section>
  );
}
