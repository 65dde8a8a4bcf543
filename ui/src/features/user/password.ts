/** Password generation and validation. */
import { PASSWORD_MIN } from "../../gen/constants";

/** Letters and digits that do not look alike. There are 32: five bits each. */
const ALPHABET = "abcdefghijkmnpqrstuvwxyz23456789";
const GROUPS = 4;
const GROUP = 5;

/** 100 random bits, in groups that are easy to dictate. */
export function generatePassword(): string {
  const letters = Array.from(crypto.getRandomValues(new Uint8Array(GROUPS * GROUP)), (byte) => ALPHABET[byte % 32]);
  return Array.from({ length: GROUPS }, (_, at) => letters.slice(at * GROUP, (at + 1) * GROUP).join("")).join("-");
}

export interface NewPassword {
  /** The generated password, or "" if the user types one. */
  generated: string;
  typed: string;
  again: string;
}

export const PASSWORD_NONE: NewPassword = { generated: "", typed: "", again: "" };

export const passwordText = ({ generated, typed }: NewPassword) => generated || typed;

export const passwordReady = ({ generated, typed, again }: NewPassword) =>
  generated !== "" || ([...typed].length >= PASSWORD_MIN && typed === again);

/** False while the confirmation is still a prefix of the password. */
export const passwordDiffers = ({ typed, again }: NewPassword) => again !== "" && !typed.startsWith(again);
