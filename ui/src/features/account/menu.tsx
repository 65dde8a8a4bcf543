/** The right end of the header: the account menu and the logout. */
import type { ReactNode } from "react";
import { logout } from "../../api/session";
import type { User } from "../../api/types";
import { IconButton } from "../../kit/button";
import { Dialog } from "../../kit/dialog";
import { Icon, type IconName } from "../../kit/icon";
import { dialogOpen } from "../../kit/open";
import { Avatar, userTitle } from "../../kit/person";
import { mayOwnNodes, OWN_HREF } from "../own/model";
import { UserDialog } from "../user/dialogs";
import { TotpDialog } from "./totp";

export function AccountButtons({ user }: { user: User }) {
  return (
    <>
      <button
        type="button"
        aria-haspopup="dialog"
        className="flex h-7.5 max-w-60 shrink-0 items-center gap-1.5 rounded-md px-1.5 text-xs whitespace-nowrap hover:bg-raised touch:h-10 touch:min-w-10 touch:justify-center"
        onClick={() => dialogOpen((close) => <AccountMenu user={user} onClose={close} />)}
      >
        <span className="sr-only">Account: </span>
        <Avatar login={user.name} displayName={user.displayName} />
        <span className="truncate text-sm font-medium phone:sr-only">{userTitle(user)}</span>
        <span className="text-muted touch:hidden">{user.role}</span>
      </button>
      <IconButton icon="out" label="Log out" onClick={() => void logout()} />
    </>
  );
}

const ITEM = "flex h-9 items-center gap-2.5 rounded-md px-3 font-medium hover:bg-raised touch:h-11";

const Item = ({ icon, onClick, children }: { icon: IconName; onClick: () => void; children: ReactNode }) => (
  <button type="button" className={ITEM} onClick={onClick}>
    <Icon name={icon} className="text-muted" />
    {children}
  </button>
);

function AccountMenu({ user, onClose }: { user: User; onClose: () => void }) {
  return (
    <Dialog title="Account" onClose={onClose}>
      <p className="border-b px-5 py-3 text-muted wrap-anywhere">
        You are <bdi className="font-semibold text-text">{user.name}</bdi>, with the role {user.role}.
        {user.provider && ` You log in with ${user.provider}, which manages your password and second factor.`}
      </p>
      <div className="grid p-2 empty:hidden">
        {mayOwnNodes(user) && (
          <a href={OWN_HREF} className={ITEM} onClick={onClose}>
            <Icon name="laptop" className="text-muted" />
            My machines
          </a>
        )}
        {!user.provider && (
          <>
            <Item
              icon="key"
              onClick={() => dialogOpen((close) => <UserDialog action={{ what: "own-password" }} onClose={close} />)}
            >
              Change your password
            </Item>
            <Item icon="shield" onClick={() => dialogOpen((close) => <TotpDialog onClose={close} />)}>
              Two-factor authentication
            </Item>
          </>
        )}
      </div>
    </Dialog>
  );
}
