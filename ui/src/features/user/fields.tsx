import { useId } from "react";
import { PASSWORD_MIN } from "../../gen/constants";
import { Choice, Field } from "../../kit/field";
import { rolesOf } from "./model";
import { generatePassword, type NewPassword, passwordDiffers } from "./password";

interface RoleFieldProps {
  /** Empty for a cluster-wide user. */
  tenantId: string;
  value: string;
  onChange: (role: string) => void;
  /** API keys and trusts own no machines, so they cannot have the role basic. */
  isForScript?: boolean;
}

export function RoleField({ tenantId, value, onChange, isForScript = false }: RoleFieldProps) {
  const roles = rolesOf(tenantId).filter(([role]) => !isForScript || role !== "basic");
  const id = useId();
  return (
    <fieldset>
      <legend className="mb-1 font-medium">Role</legend>
      <div className="divide-y overflow-hidden rounded-md border border-edge">
        {roles.map(([role, may]) => (
          <label
            key={role}
            className="group relative flex cursor-pointer gap-3 px-2.5 py-1.5 touch:py-2.5 has-checked:bg-wash has-focus-visible:outline-2 has-focus-visible:-outline-offset-2 has-focus-visible:outline-accent"
          >
            <input
              type="radio"
              name={id}
              className="sr-only"
              checked={role === value}
              onChange={() => onChange(role)}
            />
            <span className="w-25 shrink-0 font-medium group-has-checked:font-semibold group-has-checked:text-accent">
              {role}
            </span>
            <span className="text-muted">{may}</span>
          </label>
        ))}
      </div>
    </fieldset>
  );
}

interface PasswordProps {
  value: NewPassword;
  onChange: (password: NewPassword) => void;
}

/** Typed twice, because the field hides it. */
export function PasswordPair({ value, onChange }: PasswordProps) {
  return (
    <div className="grid grid-cols-2 gap-4">
      <Field
        label="New password"
        type="password"
        autoComplete="new-password"
        value={value.typed}
        onChange={(typed) => onChange({ ...value, typed })}
        hint={`${PASSWORD_MIN} characters or more.`}
        required
      />
      <Field
        label="Confirm password"
        type="password"
        autoComplete="new-password"
        value={value.again}
        onChange={(again) => onChange({ ...value, again })}
        hint={passwordDiffers(value) && <span className="text-bad">Passwords do not match.</span>}
        required
      />
    </div>
  );
}

const METHODS = [
  ["generated", "Generate"],
  ["typed", "Enter manually"],
] as const;

/** A generated or typed password for another user. */
export function PasswordField({ value, onChange }: PasswordProps) {
  return (
    <div className="grid gap-2.5">
      <Choice
        label="Password"
        value={value.generated ? "generated" : "typed"}
        options={METHODS}
        onChange={(method) => onChange({ ...value, generated: method === "generated" ? generatePassword() : "" })}
      />
      {value.generated ? (
        <p className="text-xs text-muted">The next step shows the password, only once.</p>
      ) : (
        <PasswordPair value={value} onChange={onChange} />
      )}
    </div>
  );
}
