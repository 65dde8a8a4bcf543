/** A generated password for another user. */
import { useState } from "react";
import { CopyIcon } from "../../kit/copy";
import { Dialog, DialogDone } from "../../kit/dialog";
import { Fact } from "../../kit/panel";
import { useTenants } from "../tenant/model";
import { loginHref } from "./account";
import { generatePassword, PASSWORD_NONE } from "./password";

/** Generated once per dialog, so that a retry is the same request. */
export const usePassword = () => useState(() => ({ ...PASSWORD_NONE, generated: generatePassword() }));

/** The submitted values, because the form may change afterwards. */
export interface Credentials {
  name: string;
  password: string;
}

interface CredentialsProps extends Credentials {
  tenantId: string;
  onClose: () => void;
}

/** Shows a generated password once. */
export function CredentialsDialog({ name, tenantId, password, onClose }: CredentialsProps) {
  const tenant = useTenants().data?.items.find(({ id }) => id === tenantId);
  const link = `${location.origin}${location.pathname}${loginHref(tenant?.slug ?? tenantId, name)}`;
  return (
    <Dialog title={`${name} can log in`} once onClose={onClose}>
      <div className="grid gap-3 px-5 py-4">
        <p>
          Send these details to {name}. The password is shown only once. {name} can change it after logging in.
        </p>
        <dl className="rounded-lg border bg-ground px-3 py-1.5">
          <Fact term="Login link">
            <span className="flex items-center gap-1">
              <span className="min-w-0 wrap-anywhere select-all">{link}</span>
              <CopyIcon text={link} label="Copy the login link" />
            </span>
          </Fact>
          <Fact term="Name">{name}</Fact>
          <Fact term="Password">
            <span className="flex items-center gap-1">
              <code className="mono select-all">{password}</code>
              <CopyIcon text={password} label="Copy the password" />
            </span>
          </Fact>
          {tenantId && <Fact term="Tenant">{tenant?.slug ?? tenantId}</Fact>}
        </dl>
      </div>
      <DialogDone onClose={onClose} />
    </Dialog>
  );
}
