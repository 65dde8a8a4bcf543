import type { Token } from "../../api/types";
import { IconButton } from "../../kit/button";
import { dialogOpen } from "../../kit/open";
import { Pill } from "../../kit/panel";
import { Tags } from "../../kit/tags";
import { count, isolate, remaining, short, timeFull } from "../../lib/format";
import { useNow } from "../../lib/hooks";
import { nameOf } from "../../live/directory";
import { TokenDeleteDialog } from "./dialogs";
import { TOKENS_MAX, tokenDetails, tokenState } from "./model";

/** Maximum number of tags in a row. */
const TAGS_SHOWN = 1;

interface ListProps {
  tokens: readonly Token[];
  /** The names of the CVLANs, if the list has tokens of several. */
  cvlanName?: (id: string) => string;
  mayDelete: boolean;
}

export function TokensPartial() {
  return <p className="py-2 text-xs text-muted">Only the tenant's newest {count(TOKENS_MAX)} tokens are loaded.</p>;
}

/** Tokens, with the valid ones first. */
export function TokenList({ tokens, cvlanName, mayDelete }: ListProps) {
  const now = useNow();
  const rank = (token: Token) => (tokenState(token, now) === "active" ? 0 : 1);
  const sorted = tokens.toSorted((a, b) => rank(a) - rank(b) || (b.createdAt ?? "").localeCompare(a.createdAt ?? ""));
  return (
    <ul className="divide-y divide-line/60">
      {sorted.map((token) => {
        const state = tokenState(token, now);
        const details = tokenDetails(token, nameOf);
        return (
          <li
            key={token.id}
            className="flex min-h-10 items-center gap-2.5 touch:min-h-11 phone:flex-wrap phone:gap-y-0 phone:py-1.5"
          >
            <span
              title={token.note}
              className={`line min-w-0 flex-1 phone:basis-full ${details && "py-1"} ${state === "active" ? "" : "text-muted"}`}
            >
              {token.note ? <bdi>{token.note}</bdi> : <span className="mono">{short(token.id)}</span>}
              {cvlanName && <span className="text-muted"> for {cvlanName(token.cvlanId)}</span>}
              {details && <span className="block truncate text-xs text-muted">{details}</span>}
            </span>
            <span className="max-w-40 min-w-0">
              <Tags tags={token.tags} most={TAGS_SHOWN} />
            </span>
            <span className="num shrink-0 text-muted">
              {count(token.uses)} of {count(token.maxUses)} used
            </span>
            {state === "active" ? (
              <span
                className="num w-18 text-right text-muted phone:w-auto"
                title={`Until ${timeFull(token.expiresAt)}`}
              >
                {remaining(token.expiresAt, now)} left
              </span>
            ) : (
              <span className="flex w-18 justify-end phone:w-auto">
                <Pill tone="quiet">{state}</Pill>
              </span>
            )}
            {mayDelete && (
              <IconButton
                icon="trash"
                className="phone:ml-auto"
                label={`Revoke token ${token.note ? isolate(token.note) : short(token.id)}`}
                onClick={() => dialogOpen((close) => <TokenDeleteDialog token={token} onClose={close} />)}
              />
            )}
          </li>
        );
      })}
    </ul>
  );
}
