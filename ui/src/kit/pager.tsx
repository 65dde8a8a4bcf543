/** Steps through the pages of a list. */
import { useState } from "react";
import { Button } from "./button";

/** The cursors that led to the current page. Another `query` starts at the first page again. */
export function usePages(query: object) {
  const key = JSON.stringify(query);
  const [trail, setTrail] = useState({ key, cursors: [] as string[] });
  if (trail.key !== key) setTrail({ key, cursors: [] });

  const cursors = trail.key === key ? trail.cursors : [];
  return {
    index: cursors.length,
    cursor: cursors.at(-1) ?? "",
    back: () => setTrail({ key, cursors: cursors.slice(0, -1) }),
    forward: (cursor: string) => setTrail({ key, cursors: [...cursors, cursor] }),
  };
}

interface PagerProps {
  pages: ReturnType<typeof usePages>;
  /** Empty on the last page. */
  next: string | undefined;
  text?: string;
}

export function Pager({ pages, next, text = `Page ${pages.index + 1}` }: PagerProps) {
  if (pages.index === 0 && !next) return null;

  // The previous page stays visible while the next one loads, and has the cursor that is already in use.
  const forward = () => next && next !== pages.cursor && pages.forward(next);
  return (
    <div className="flex items-center gap-2 border-b px-4 py-2">
      <p role="status" className="mr-auto text-sm text-muted">
        {text}
      </p>
      {/* A disabled button would lose the focus. */}
      <Button aria-disabled={pages.index === 0} onClick={pages.back}>
        Previous
      </Button>
      <Button aria-disabled={!next} onClick={forward}>
        Next
      </Button>
    </div>
  );
}
