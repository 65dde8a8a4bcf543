/** The new login at an identity provider that the renewal of a key needs. */
import { Problem } from "../../api/problem";
import type { User } from "../../api/types";
import { loginIsRecent, providersRead, ssoStart } from "../login/sso";
import { tenantOf } from "./model";

/** A key expires with the provider's session that renewed it, so only a new session extends it. */
export const renewalNeedsLogin = (user: User) => Boolean(user.provider) && !loginIsRecent();

/** Leaves for the user's provider, and returns to the fragment `returnTo`. */
export async function loginAgain(user: User, returnTo: string): Promise<void> {
  const provider = (await providersRead(user.tenantId)).items.find(({ name }) => name === user.provider);
  if (!provider)
    throw new Problem(0, "page_failed", "Your identity provider is missing", "Log out, then log in again.");
  await ssoStart(provider, { tenant: tenantOf(user), returnTo });
}
