/** Splits CSV into rows with their line numbers, as cli/src/cvlanctl/import/csv_rows.rs does. */

export const DELIMITERS = [",", ";", "\t", "|"];

export interface Row {
  line: number;
  cells: string[];
  /** The cells with their blanks. */
  raw: string[];
  /** The text ends inside a quoted cell. */
  isUnterminated: boolean;
}

const BLANK = /[\s\p{Cc}]/u;

/** A quotation mark after a space opens no quoted cell, but users mean it as quoting. */
function cleanCell(text: string): string {
  let [start, end] = [0, text.length];
  while (start < end && BLANK.test(text.charAt(start))) start += 1;
  while (start < end && BLANK.test(text.charAt(end - 1))) end -= 1;
  const cell = text.slice(start, end);
  return cell.length > 1 && cell.startsWith('"') && cell.endsWith('"') ? cell.slice(1, -1) : cell;
}

/** Reads the cell that begins at `start`. `end` is the position of its delimiter or line break. */
function readCell(text: string, start: number, delimiter: string) {
  let [at, raw, isQuoted] = [start, "", text[start] === '"'];
  for (at += Number(isQuoted); at < text.length; at += 1) {
    const character = text.charAt(at);
    if (!isQuoted && (character === delimiter || character === "\n")) break;
    if (isQuoted && character === '"') {
      isQuoted = text[at + 1] === '"';
      if (!isQuoted) continue;
      at += 1;
    }
    raw += character;
  }
  return { raw, end: at, isQuoted };
}

/** Yields the non-empty rows. Lines must end with LF. */
export function* readRows(text: string, delimiter: string): Generator<Row> {
  for (let at = 0, line = 1; at < text.length; ) {
    const raw: string[] = [];
    let cell: ReturnType<typeof readCell>;
    do {
      cell = readCell(text, at, delimiter);
      raw.push(cell.raw);
      at = cell.end + 1;
    } while (text[cell.end] === delimiter);

    const cells = raw.map(cleanCell);
    if (cell.isQuoted || cells.some(Boolean)) yield { line, cells, raw, isUnterminated: cell.isQuoted };
    line += raw.join("").split("\n").length;
  }
}
