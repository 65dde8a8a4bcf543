/** Tokenizes JSON for syntax highlighting. */

export interface JsonToken {
  kind: "key" | "text" | "other" | "plain";
  text: string;
}

const TOKEN = /("(?:[^"\\]|\\.)*")(\s*:)?|\b(?:true|false|null)\b|-?\d+(?:\.\d+)?(?:[eE][+-]?\d+)?/g;

/** Concatenating the tokens restores the input. */
export function jsonTokens(json: string): JsonToken[] {
  const tokens: JsonToken[] = [];
  let from = 0;
  for (const match of json.matchAll(TOKEN)) {
    if (match.index > from) tokens.push({ kind: "plain", text: json.slice(from, match.index) });
    const [all, quoted, colon] = match;
    if (quoted !== undefined && colon !== undefined) {
      tokens.push({ kind: "key", text: quoted }, { kind: "plain", text: colon });
    } else {
      tokens.push({ kind: quoted === undefined ? "other" : "text", text: all });
    }
    from = match.index + all.length;
  }
  if (from < json.length) tokens.push({ kind: "plain", text: json.slice(from) });
  return tokens;
}
