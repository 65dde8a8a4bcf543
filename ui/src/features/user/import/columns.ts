/** Finds the columns of a directory's export of users, by their headers. */
import type { Row } from "../../../lib/csv";

// Headers in lower case, without spaces and punctuation. The first that a file has is used.
export const NAME = [
  "userprincipalname",
  "upn",
  "username",
  "emailaddress",
  "primaryemail",
  "email",
  "mail",
  "login",
  "user",
];
const ID = ["externalid", "objectid", "id"];
const GROUPS = ["groups", "group", "memberof"];
/** The cells of each set of headers form a display name. */
const DISPLAY_NAME = [
  ["displayname"],
  ["fullname"],
  ["firstname", "lastname"],
  ["givenname", "surname"],
  ["givenname", "familyname"],
  ["name"],
];
const YES_IS_ACTIVE = ["accountenabled", "enabled", "active", "isactive", "status", "accountstatus"];
const YES_IS_SUSPENDED = ["issuspended", "suspended", "archived", "disabled", "blocksignin", "blockcredential"];
/** A typo in one of these headers must not enable the suspended users. */
const GUARDED = ["suspended", "accountenabled", "enabled", "active", "status", "groups"];

const UUID = /^[\da-f]{8}(-?[\da-f]{4}){3}-?[\da-f]{12}$/i;

/** Maximum length of a value in an error. */
const QUOTED_MAX = 60;

export const quoted = (text: string) => JSON.stringify([...text].slice(0, QUOTED_MAX).join(""));

export const lineError = ({ line }: Row, text: string) => new Error(`Line ${line}: ${text}.`);

export const cellOf = (row: Row, at: number | undefined) => (at === undefined ? "" : (row.cells[at]?.trim() ?? ""));

/** Google appends `[Required]`. Entra's templates have the attribute's name in the first brackets. */
export const keysOf = (header: string) =>
  header
    .split(/[[\]]/, 2)
    .map((part) => part.replace(/[^\p{L}\p{N}]/gu, "").toLowerCase())
    .filter(Boolean);

const positionsOf = (header: Row, key: string) =>
  header.cells.flatMap((cell, at) => (keysOf(cell).includes(key) ? [at] : []));

function firstColumn(header: Row, keys: readonly string[]): number | undefined {
  const [first, second] = keys.map((key) => positionsOf(header, key)).find((found) => found.length > 0) ?? [];
  if (second !== undefined)
    throw lineError(header, `the column ${quoted(cellOf(header, second))} appears twice; delete one of the two`);
  return first;
}

/** A display name never fails an import, so a header that appears twice is skipped. */
function displayNameColumns(header: Row, name: number): number[] {
  const sets = DISPLAY_NAME.map((keys) => keys.map((key) => positionsOf(header, key)));
  return sets.find((set) => set.every((found) => found.length === 1 && found[0] !== name))?.flat() ?? [];
}

/** Returns true if one character is added, missing or wrong, or if two neighbours are swapped. */
function isTypo(text: string, word: string): boolean {
  if (text === word) return false;
  let at = 0;
  while (text[at] === word[at]) at += 1;
  const [left, right] = [text.slice(at), word.slice(at)];
  const isSwap = left[0] === right[1] && left[1] === right[0] && left.slice(2) === right.slice(2);
  return isSwap || left.slice(1) === right.slice(1) || left.slice(1) === right || left === right.slice(1);
}

export interface Columns {
  header: Row;
  name: number;
  id: number | undefined;
  groups: number | undefined;
  displayName: number[];
  states: { at: number; yesIsActive: boolean }[];
  /** All of the above but the display name. */
  used: number[];
}

/** `names` are the possible headers of the users' names. */
export function columnsOf(header: Row, records: readonly Row[], names: readonly string[]): Columns {
  const states = [...YES_IS_ACTIVE, ...YES_IS_SUSPENDED].flatMap((key) => {
    const at = firstColumn(header, [key]);
    return at === undefined ? [] : [{ at, yesIsActive: YES_IS_ACTIVE.includes(key) }];
  });
  const name = firstColumn(header, names) ?? 0;
  const anyId = firstColumn(header, ID);
  // A column `id` may hold row numbers, which would rename users. Entra's holds UUIDs.
  const isBare = keysOf(cellOf(header, anyId)).includes("id");
  const id = !isBare || records.some((row) => UUID.test(cellOf(row, anyId))) ? anyId : undefined;
  const groups = firstColumn(header, GROUPS);
  const used = [name, id, ...states.map(({ at }) => at), groups].filter((at) => at !== undefined);

  for (const [at, text] of header.cells.entries()) {
    const similar = GUARDED.find((word) => keysOf(text).some((key) => isTypo(key, word)));
    if (similar && !used.includes(at)) {
      throw lineError(
        header,
        `unknown column ${quoted(text)}; rename it to ${similar} if you meant that, or delete it`,
      );
    }
  }
  return { header, name, id, groups, states, used, displayName: displayNameColumns(header, name) };
}
