/** Decodes text files as cvlanctl does. `File.text()` reads only UTF-8, but Windows PowerShell writes UTF-16. */

/** Reads UTF-8 and UTF-16. Without a byte-order mark, UTF-16 must begin with an ASCII character. */
export function textDecode(bytes: Uint8Array): string {
  return new TextDecoder(encodingOf(bytes)).decode(bytes);
}

function encodingOf([first, second]: Uint8Array): string {
  if ((first === 0xff && second === 0xfe) || second === 0) return "utf-16le";
  if ((first === 0xfe && second === 0xff) || first === 0) return "utf-16be";
  return "utf-8";
}
