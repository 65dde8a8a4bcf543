/** The page #/join. Opening a link changes nothing: only the user's click creates a token. */
import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { call } from "../../api/call";
import type { User } from "../../api/types";
import * as api from "../../gen/api";
import { Button } from "../../kit/button";
import { CARD_BUTTON, CardPage } from "../../kit/card";
import { TextBlock } from "../../kit/copy";
import { Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { utcOffset } from "../login/sso";
import { NO_SELF_SERVICE, type OwnDraft, OwnFields, requestOf } from "./fields";
import { type JoinLink, joinCode, joinLinkParse, listenerUrl } from "./join-link";
import { OwnSummary } from "./list";
import { loginAgain, renewalNeedsLogin } from "./login";
import { nameOfText, useOwnCvlans, useOwnNodes } from "./model";
import { OwnLink, renewLabel } from "./renew";

export function JoinPage({ user, query }: { user: User; query: string }) {
  const link = joinLinkParse(query);
  if (link) return <Join {...{ user, link }} />;
  return (
    <CardPage title="This link is invalid" wide note={<OwnLink />}>
      <p>Copy the whole link that cvlancli join shows, or run that command again.</p>
    </CardPage>
  );
}

function Join({ user, link }: { user: User; link: JoinLink }) {
  const [nodes, cvlans] = [useOwnNodes(), useOwnCvlans()];
  const [draft, setDraft] = useState<OwnDraft>({ name: link.name, cvlan: "", tags: "" });
  const { wgPublicKey, listener } = link;
  const node = nodes.data?.find((each) => each.wgPublicKey === wgPublicKey);
  const options = nodes.data && cvlans.data;
  const join = useMutation({
    mutationFn: async () => {
      if (node && renewalNeedsLogin(user)) return loginAgain(user, location.hash);
      const machine = options && !node ? requestOf(draft, options) : { name: "", cvlan: "", tags: [] };
      const code = joinCode(await call(api.ownJoin, {}, { body: { ...machine, wgPublicKey, utcOffset: utcOffset() } }));
      if (!listener) return code;
      // Browsers refuse a fetch from a public page to loopback. If nothing listens, Back returns to this page.
      location.assign(listenerUrl(listener, code));
    },
  });
  if (join.data) return <PasteCode code={join.data} />;
  const error = nodes.error ?? cvlans.error;
  return (
    <CardPage title={node ? `Renew ${node.name}?` : "Add this machine?"} wide note={<OwnLink />}>
      {!options && (error ? <ProblemBox error={error} /> : <Skeleton />)}
      {options && !node && options.items.length === 0 && <p>{NO_SELF_SERVICE}</p>}
      {options && (node || options.items.length > 0) && (
        <form
          className="grid grid-cols-1 gap-4"
          noValidate
          onSubmit={(event) => {
            event.preventDefault();
            join.mutate();
          }}
        >
          <p>
            Continue only if you have just run <code className="mono">cvlancli join</code> yourself. The machine gets
            the network access of <bdi className="font-semibold">{user.name}</bdi>.
          </p>
          {node ? <OwnSummary node={node} /> : <OwnFields {...{ draft, options }} onChange={setDraft} />}
          <dl className="grid gap-1">
            <dt className="font-medium">WireGuard public key</dt>
            <dd className="mono text-muted wrap-anywhere">{wgPublicKey}</dd>
          </dl>
          <ProblemBox error={join.error} />
          <Button
            type="submit"
            variant="solid"
            className={CARD_BUTTON}
            disabled={join.isPending || (!node && !nameOfText(draft.name))}
          >
            {node ? renewLabel(user) : "Add machine"}
          </Button>
        </form>
      )}
    </CardPage>
  );
}

function PasteCode({ code }: { code: string }) {
  return (
    <CardPage title="Paste this code into your terminal" wide note={<OwnLink />}>
      <p role="alert" className="rounded-lg border border-warn/40 bg-warn-wash px-3 py-2 text-warn">
        <strong>Never send this code to anybody</strong>, not even to an administrator. It connects a machine in your
        name. If you received this link from another person, close the tab.
      </p>
      <TextBlock text={code} label="Copy the code" />
      <p className="text-muted">
        cvlancli join is waiting for it. It is valid for 15 minutes, and only for that machine.
      </p>
    </CardPage>
  );
}
