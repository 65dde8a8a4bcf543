/** A source or a destination in a diagram. */
import { type IconName, IconShape } from "../../kit/icon";
import { type UserFinder, userTitle } from "../../kit/person";
import { cutMiddle } from "../../lib/format";
import type { Box } from "./layout";
import { FOCUS_RING, type Sizes } from "./sizes";

export interface BoxText {
  icon: IconName;
  name: string;
  kind: string;
  /** Follows the kind in a wide diagram. */
  detail?: string;
}

/** By the first word of a selector. */
const KINDS: Readonly<Record<string, Partial<BoxText>>> = {
  tag: { icon: "tag", kind: "tag" },
  group: { icon: "users", kind: "group" },
  user: { icon: "user", kind: "user" },
  node: { icon: "machines", kind: "machine" },
  cvlan: { kind: "network" },
  subnet: { kind: "subnet" },
  internet: { icon: "globe", kind: "via exit node" },
  any: { icon: "machines", name: "All machines", kind: "any" },
  is: { icon: "laptop", name: "Personal", kind: "untagged" },
  "same-user": { icon: "laptop", name: "Own machines", kind: "same user" },
};

/** Minimum length of a kind or a login name that is cut to fit beside the detail. */
const KIND_MIN = 9;

export function boxText(selector: string, findUser: UserFinder): BoxText {
  const known = KINDS[selector.split(":")[0] ?? ""];
  const name = known ? selector.replace(/^[a-z]+:/, "") : selector;
  const user = known?.kind === "user" ? findUser(name) : undefined;
  if (user?.displayName) return { icon: "user", name: userTitle(user), kind: name };
  return { icon: "networks", kind: "range", name, ...known };
}

export function BoxShape({ box, text, sizes, isLit }: { box: Box; text: BoxText; sizes: Sizes; isLit: boolean }) {
  const textX = sizes.hasIcon ? 42 : 6;
  const detail = sizes.hasIcon && text.detail ? ` · ${text.detail}` : "";
  return (
    <g transform={`translate(${box.side === "from" ? 0 : sizes.width - sizes.box} ${box.top + box.height / 2})`}>
      <rect
        y={-box.height / 2}
        width={sizes.box}
        height={box.height}
        rx="8"
        className={`${isLit ? "fill-wash stroke-accent" : "fill-ground stroke-edge/55"} ${FOCUS_RING}`}
      />
      {sizes.hasIcon && (
        <g transform="translate(12 -10) scale(1.25)" className="text-accent">
          <IconShape name={text.icon} />
        </g>
      )}
      <text x={textX} y="-2" className={`fill-text font-semibold ${sizes.hasIcon ? "text-sm" : "text-2xs"}`}>
        {cutMiddle(text.name, sizes.characters)}
      </text>
      <text x={textX} y="12" className="fill-muted text-2xs">
        {cutMiddle(text.kind, Math.max(KIND_MIN, sizes.smallCharacters - detail.length))}
        {detail}
      </text>
    </g>
  );
}
