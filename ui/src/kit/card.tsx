import type { ReactNode } from "react";
import { Mark } from "./icon";

interface CardPageProps {
  title: string;
  /** Below the card. */
  note?: ReactNode;
  wide?: boolean;
  children: ReactNode;
}

/** A page with a single task, such as the login. */
export function CardPage({ title, note, wide = false, children }: CardPageProps) {
  return (
    <main className="grid h-full min-h-0 grid-cols-1 place-items-center overflow-auto p-6 phone:px-4">
      <div className={`grid w-full grid-cols-1 gap-5 ${wide ? "max-w-112" : "max-w-88"}`}>
        <div className="grid justify-items-center gap-3 pb-1">
          <Mark className="size-11" />
          <h1 className="text-center text-xl font-semibold wrap-anywhere">{title}</h1>
        </div>
        <div className="grid grid-cols-1 gap-4 rounded-xl border bg-panel p-5 shadow-sm">{children}</div>
        {note && <p className="text-center text-xs text-muted">{note}</p>}
      </div>
    </main>
  );
}

/** The classes of a button that spans a card. */
export const CARD_BUTTON = "h-9 justify-center";
