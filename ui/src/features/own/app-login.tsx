/** The page #/app, which a Tailscale app opens. Opening a link changes nothing: only the user's click connects the app. */
import { useMutation } from "@tanstack/react-query";
import { Fragment, useState } from "react";
import { call } from "../../api/call";
import type { User } from "../../api/types";
import * as api from "../../gen/api";
import type { OwnAppLogin, OwnCvlanList, OwnNode } from "../../gen/cvlan/v1/own_node";
import { Button } from "../../kit/button";
import { CARD_BUTTON, CardPage } from "../../kit/card";
import { Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { utcOffset } from "../login/sso";
import { type OwnDraft, OwnFields, requestOf } from "./fields";
import { OwnSummary } from "./list";
import { forApps, nameOfHost, nameOfText, useAppLogin, useOwnCvlans, useOwnNodes } from "./model";
import { OwnLink } from "./renew";

export function AppLoginPage({ user, query }: { user: User; query: string }) {
  const params = new URLSearchParams(query);
  const ticket = params.get("ticket") ?? "";
  const login = useAppLogin(ticket);
  const cvlans = useOwnCvlans();

  if (login.data && cvlans.data) {
    return (
      <Confirmation
        {...{ user, ticket }}
        login={login.data}
        options={forApps(cvlans.data)}
        hint={params.get("cvlan") ?? ""}
      />
    );
  }
  const error = login.error ?? cvlans.error;
  return (
    <CardPage title="Connect a Tailscale app" wide note={<OwnLink />}>
      {error ? <ProblemBox error={error} /> : <Skeleton />}
    </CardPage>
  );
}

interface ConfirmationProps {
  user: User;
  ticket: string;
  login: Partial<OwnAppLogin>;
  options: OwnCvlanList;
  /** The network in the app's server URL, if any. */
  hint: string;
}

function Confirmation({ user, ticket, login, options, hint }: ConfirmationProps) {
  const [draft, setDraft] = useState<OwnDraft>({
    name: nameOfHost(login.hostname ?? ""),
    cvlan: options.items.find(({ name }) => name === hint)?.id ?? "",
    tags: "",
  });
  const node = login.nodes?.find(({ cvlan }) => !hint || cvlan === hint);
  const confirm = useMutation({
    mutationFn: () => {
      const machine = node ? { cvlan: node.cvlan, name: "", tags: [] } : requestOf(draft, options);
      return call(api.ownAppLoginConfirm, { ticket }, { body: { ...machine, utcOffset: utcOffset() } });
    },
  });

  const confirmed = confirm.data ?? login.confirmed;
  if (confirmed) return <Confirmed node={confirmed} />;
  if (!node && options.items.length === 0) {
    return (
      <CardPage title="No network accepts this app" wide note={<OwnLink />}>
        <p>
          Ask an administrator to turn on self-service and Tailscale apps for a network, or for a registration token.
        </p>
      </CardPage>
    );
  }
  return (
    <CardPage title={node ? `Reconnect ${node.name}?` : "Connect this machine?"} wide note={<OwnLink />}>
      <form
        className="grid grid-cols-1 gap-4"
        noValidate
        onSubmit={(event) => {
          event.preventDefault();
          confirm.mutate();
        }}
      >
        <p>
          Continue only if you have just started this login in the Tailscale app yourself. The machine gets the network
          access of <bdi className="font-semibold">{user.name}</bdi>.
        </p>
        <Applicant login={login} />
        {node ? (
          <p>It keeps its name and its address in {node.cvlan}.</p>
        ) : (
          <OwnFields {...{ draft, options }} onChange={setDraft} />
        )}
        <ProblemBox error={confirm.error} />
        <Button
          type="submit"
          variant="solid"
          className={CARD_BUTTON}
          disabled={confirm.isPending || (!node && !nameOfText(draft.name))}
        >
          Connect
        </Button>
      </form>
    </CardPage>
  );
}

function Applicant({ login }: { login: Partial<OwnAppLogin> }) {
  const facts = [
    ["Host name", login.hostname],
    ["System", login.os],
    ["App version", login.version],
    ["Connects from", login.source],
    ...(login.tags ? [["Asks for the tags", login.tags.join(", ")]] : []),
  ];
  return (
    <>
      <dl className="grid grid-cols-[auto_1fr] gap-x-4 gap-y-1 rounded-lg border bg-ground px-3 py-2">
        {facts.map(([term, value]) => (
          <Fragment key={term}>
            <dt className="text-muted">{term}</dt>
            <dd className="wrap-anywhere">
              <bdi>{value}</bdi>
            </dd>
          </Fragment>
        ))}
      </dl>
      {login.otherSource && (
        <p role="alert" className="rounded-lg border border-warn/40 bg-warn-wash px-3 py-2 text-warn">
          The app connects from another address than this browser. If another person sent you this link, close the tab.
        </p>
      )}
    </>
  );
}

function Confirmed({ node }: { node: OwnNode }) {
  const current = useOwnNodes().data?.find(({ wgPublicKey }) => wgPublicKey === node.wgPublicKey) ?? node;
  return (
    <CardPage title="Login confirmed" wide note={<OwnLink />}>
      <OwnSummary node={current} />
      <p role="status">You can close this tab and return to the app.</p>
    </CardPage>
  );
}
