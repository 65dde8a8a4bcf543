/**
 * Parses a directory's export of users, as cli/src/cvlanctl/import/user_file.rs does. A user that is misread is
 * disabled, so ambiguous input throws an error with the line and the fix.
 */
import type { DirectoryUser } from "../../../gen/cvlan/v1/provisioning";
import { DELIMITERS, type Row, readRows } from "../../../lib/csv";
import { type Columns, cellOf, columnsOf, keysOf, lineError, NAME, quoted } from "./columns";

/** Maximum number of rows searched for the header. Titles and empty rows may precede it. */
const HEADER_ROWS_MAX = 20;

/** Spreadsheets translate true and false. */
const YES = ["true", "yes", "y", "1", "wahr", "ja", "vrai", "verdadero", "vero", "waar"];
const NO = ["false", "no", "n", "0", "falsch", "nein", "faux", "falso", "onwaar", "nee"];
/** A user who is locked out or has to set a password is still employed. */
const ACTIVE = [
  "active",
  "enabled",
  "provisioned",
  "pending user action",
  "recovery",
  "password reset",
  "password expired",
  "locked out",
];
const INACTIVE = ["deactivated", "blocked", "staged", "suspended", "archived", "disabled", "inactive", "deprovisioned"];

const NO_USERS = "The file contains no users.";

/** Some scripts and emoji need joiners and variation selectors, so the controller decides on those. */
const INVISIBLE = /(?!\p{Join_Control}|\p{Variation_Selector})[\p{Cc}\p{Default_Ignorable_Code_Point}\u2028\u2029]/u;

export interface UserFile {
  /** In file order. */
  users: DirectoryUser[];
  hasGroups: boolean;
  /** A column shows who is suspended. */
  hasState: boolean;
  /** The headers of the columns that were read, the name's first. */
  columns: string[];
}

/** The widest header wins, so that neither a title nor a wrong delimiter is taken for one. */
function findHeader(text: string, names: readonly string[]) {
  let widest: { header: Row; delimiter: string } | undefined;
  for (const delimiter of DELIMITERS) {
    let rows = 0;
    for (const row of readRows(text, delimiter)) {
      const isHeader = row.cells.flatMap(keysOf).some((key) => names.includes(key));
      if (isHeader && row.cells.length > (widest?.header.cells.length ?? 0)) widest = { header: row, delimiter };
      rows += 1;
      if (isHeader || rows === HEADER_ROWS_MAX) break;
    }
  }
  return widest;
}

/** Rejects a lone quotation mark, often written as a ditto mark. It opens a cell that swallows the following cells or rows. */
function checkQuotes(row: Row, delimiter: string, width: number): void {
  const hasRows = (cell: string) => {
    const [first, ...lines] = cell.split("\n");
    const hasUser = lines.some((line) => line.includes("@") && line.includes(delimiter));
    return lines.length > 0 && (first === "" || cell.startsWith(delimiter) || hasUser);
  };
  const isSplit = (cell: string) => (row.cells.length < width && cell.startsWith(delimiter)) || /^"\S+$/.test(cell);
  if (row.isUnterminated || row.raw.some(hasRows) || row.cells.some(isSplit)) {
    throw lineError(
      row,
      'a stray quotation mark merges the following cells or rows into one cell; delete it, or write """" for a cell that is a quotation mark',
    );
  }
}

function checkCells(row: Row, { header, used }: Columns): void {
  const stray = row.cells.findIndex((text, at) => text !== "" && at > 0 && cellOf(header, at) === "");
  if (stray >= 0) {
    throw lineError(
      row,
      `${quoted(cellOf(row, stray))} is in column ${stray + 1}, which has no name in the header; put quotation marks around a cell with several values, as in "it,ops"`,
    );
  }
  const garbled = used.find((at) => cellOf(row, at).includes("\ufffd"));
  if (garbled !== undefined)
    throw lineError(row, `${cellOf(header, garbled)} is not valid UTF-8; save the file as "CSV UTF-8"`);
}

/** If the file has addresses, a name with a space is a footer or a mistake. */
function nameOf(row: Row, columns: Columns, hasAddresses: boolean): string {
  const [what, name] = [cellOf(columns.header, columns.name), cellOf(row, columns.name)];
  if (name === "") throw lineError(row, `${what} is empty; fill it in, or delete the row`);
  if (/[,;<\t]/.test(name) || (hasAddresses && /\s/.test(name)) || !/[\p{L}\p{N}]/u.test(name)) {
    throw lineError(row, `${what} ${quoted(name)} is not a single name or address; correct or delete the row`);
  }
  return name;
}

/** `1.04857E+20` has lost digits, and may be the ID of another user. */
function idOf(row: Row, columns: Columns): string {
  const id = cellOf(row, columns.id);
  const number = id.replaceAll(",", ".");
  if (!Number.isNaN(Number(number)) && /\+|\.0$/.test(number)) {
    throw lineError(
      row,
      `a spreadsheet has rewritten the ID ${quoted(id)} as a number; format that column as text, or use the unedited export`,
    );
  }
  return id;
}

function isActive(row: Row, header: Row, { at, yesIsActive }: Columns["states"][number]): boolean {
  const word = cellOf(row, at).toLowerCase().replaceAll("_", " ");
  if (ACTIVE.includes(word) || (word === "" && !yesIsActive)) return true;
  if (INACTIVE.includes(word)) return false;
  if (YES.includes(word)) return yesIsActive;
  if (NO.includes(word)) return !yesIsActive;
  throw lineError(row, `${cellOf(header, at)} is ${quoted(cellOf(row, at))}; use true, false, active or suspended`);
}

function userOf(row: Row, columns: Columns, hasAddresses: boolean): DirectoryUser {
  checkCells(row, columns);
  const externalName = nameOf(row, columns, hasAddresses);
  const externalId = idOf(row, columns);
  const groups = cellOf(row, columns.groups)
    .split(/[,;|\n]/)
    .map((group) => group.trim())
    .filter(Boolean);
  for (const text of [externalName, externalId, ...groups]) {
    const code = INVISIBLE.exec(text)?.[0].codePointAt(0)?.toString(16).toUpperCase().padStart(4, "0");
    if (code) throw lineError(row, `${quoted(text)} contains an invisible character, U+${code}; retype the text`);
  }
  const suspended = columns.states.map((state) => isActive(row, columns.header, state)).includes(false);

  // A name in another encoding than UTF-8 has lost letters, and must not replace the stored name. The controller cleans the others.
  const displayName = columns.displayName
    .map((at) => cellOf(row, at))
    .join(" ")
    .trim();
  return {
    externalName,
    externalId,
    suspended,
    groups,
    ...(displayName && !displayName.includes("\ufffd") && { displayName }),
  };
}

/** `nameColumn` is the header of the column with the names that the provider sends at login. Empty selects a usual one. */
export function readUserFile(content: string, nameColumn = ""): UserFile {
  if (content.startsWith("PK\x03\x04"))
    throw new Error('This is a spreadsheet or a ZIP archive. Save it as "CSV UTF-8".');
  const text = content.replace(/\r\n?/g, "\n");
  const names = nameColumn ? keysOf(nameColumn).slice(0, 1) : NAME;
  const found = findHeader(text, names);
  if (!found) {
    const [first] = text.trim().split("\n", 1);
    if (!first) throw new Error(NO_USERS);
    throw new Error(
      `No header row has the column ${nameColumn || "email, userName or userPrincipalName"}. Add one, or enter its header under "Name column". The file begins with ${quoted(first)}.`,
    );
  }

  const { header, delimiter } = found;
  checkQuotes(header, delimiter, 0);
  const records = [...readRows(text, delimiter)].filter(({ line }) => line > header.line);
  const columns = columnsOf(header, records, names);
  const hasAddresses = records.some((row) => cellOf(row, columns.name).includes("@"));
  const seen = { name: new Map<string, number>(), id: new Map<string, number>() };
  const users = records.map((row) => {
    checkQuotes(row, delimiter, header.cells.length);
    const user = userOf(row, columns, hasAddresses);
    for (const [what, key] of [
      ["name", user.externalName.toLowerCase()],
      ["id", user.externalId],
    ] as const) {
      const first = key && seen[what].get(key);
      if (first)
        throw lineError(row, `${quoted(user.externalName)} has the same ${what} as line ${first}; list each user once`);
      seen[what].set(key, row.line);
    }
    return user;
  });
  if (users.length === 0) throw new Error(NO_USERS);

  return {
    users,
    hasGroups: columns.groups !== undefined,
    hasState: columns.states.length > 0,
    columns: [...columns.used, ...columns.displayName].map((at) => cellOf(header, at)),
  };
}
