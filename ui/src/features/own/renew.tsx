/** The page #/renew, to which `cvlancli status` links. */
import type { User } from "../../api/types";
import { Button } from "../../kit/button";
import { CARD_BUTTON, CardPage } from "../../kit/card";
import { Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { OwnSummary, useRenewal } from "./list";
import { renewalNeedsLogin } from "./login";
import { OWN_HREF, useOwnNodes } from "./model";

export const OwnLink = () => (
  <a href={OWN_HREF} className="inline-block font-medium text-accent hover:underline touch:py-3">
    Go to my machines
  </a>
);

export const renewLabel = (user: User) =>
  renewalNeedsLogin(user) ? `Log in with ${user.provider} to renew` : "Renew key";

export function RenewPage({ user, query }: { user: User; query: string }) {
  const nodes = useOwnNodes();
  const node = nodes.data?.find(({ id }) => id === new URLSearchParams(query).get("node"));
  const renewal = useRenewal(user, location.hash);
  if (!node) {
    return (
      <CardPage title={nodes.data ? "This is not one of your machines" : "Renew a key"} wide note={<OwnLink />}>
        {nodes.data && <p>It was removed, or it belongs to another user. Only its owner can renew its key.</p>}
        {nodes.isPending && <Skeleton />}
        <ProblemBox error={nodes.error} />
      </CardPage>
    );
  }
  return (
    <CardPage title={renewal.data ? `${node.name} is renewed` : `Renew ${node.name}?`} wide note={<OwnLink />}>
      <OwnSummary node={node} />
      <p role="status">
        {renewal.data
          ? "Nothing has to be done on the machine. You can close this tab."
          : "It keeps its key, name and address. If you no longer have this machine, remove it instead."}
      </p>
      <ProblemBox error={renewal.error} />
      {!renewal.data && node.keyExpiresAt && (
        <Button
          variant="solid"
          className={CARD_BUTTON}
          disabled={renewal.isPending}
          onClick={() => renewal.mutate(node)}
        >
          <span className="truncate">{renewLabel(user)}</span>
        </Button>
      )}
    </CardPage>
  );
}
