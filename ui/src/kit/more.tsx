/** The list behind "More" in a menu or a row of tabs. */
import type { ReactNode } from "react";
import { Dialog } from "./dialog";
import { Icon, type IconName } from "./icon";
import { dialogOpen } from "./open";

export interface MoreLink {
  title: string;
  about: string;
  href: string;
  icon?: IconName;
  /** A count or a mark at the end of the line. */
  status?: ReactNode;
}

export const moreOpen = (title: string, links: readonly MoreLink[]) =>
  dialogOpen((close) => (
    <Dialog title={title} onClose={close}>
      <div className="grid grid-cols-1 gap-0.5 p-2">
        {links.map(({ title, about, href, icon, status }) => (
          <a
            key={href}
            href={href}
            onClick={close}
            className="flex items-center gap-3 rounded-md px-3 py-1.5 hover:bg-raised"
          >
            {icon && <Icon name={icon} className="text-muted" />}
            <span className="min-w-0 flex-1">
              <span className="font-medium">{title}</span> <span className="block text-xs text-muted">{about}</span>
            </span>
            {status}
          </a>
        ))}
      </div>
    </Dialog>
  ));
