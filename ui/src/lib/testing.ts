/** Node.js has no session storage, which the session module reads when it loads. */
const kept = new Map<string, string>();

globalThis.sessionStorage = {
  get length() {
    return kept.size;
  },
  clear: () => kept.clear(),
  key: (at) => [...kept.keys()][at] ?? null,
  getItem: (key) => kept.get(key) ?? null,
  setItem: (key, value) => void kept.set(key, value),
  removeItem: (key) => void kept.delete(key),
};
