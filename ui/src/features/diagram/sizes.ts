/** The diagram's widths in pixels, and the number of characters and ports that fit into them. */
const WIDE = {
  box: 200,
  characters: 19,
  smallCharacters: 27,
  hasIcon: true,
  label: 160,
  ports: 2,
  lane: 26,
  arrow: 26,
};
const NARROW = {
  box: 96,
  characters: 14,
  smallCharacters: 15,
  hasIcon: false,
  label: 92,
  ports: 1,
  lane: 32,
  arrow: 12,
};
const WIDE_FROM = 720;

export type Sizes = typeof WIDE & { width: number };

export const sizesOf = (width: number): Sizes => ({ ...(width < WIDE_FROM ? NARROW : WIDE), width });

const LABEL_CHARACTER_WIDTH = 6.1;

export const labelWidth = (text: string, sizes: Sizes) =>
  Math.min(sizes.label, text.length * LABEL_CHARACTER_WIDTH + 16);

export const labelCharacters = (sizes: Sizes) => Math.floor((sizes.label - 4) / LABEL_CHARACTER_WIDTH);

export const FOCUS_RING = "group-focus-visible:stroke-accent group-focus-visible:stroke-3";
