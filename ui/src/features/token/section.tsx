import { dialogOpen } from "../../kit/open";
import { Section } from "../../kit/section";
import { nameOf } from "../../live/directory";
import { cvlansBySize, useCvlans } from "../cvlan/model";
import type { SectionProps } from "../noun";
import { mayManageNetworks } from "../user/model";
import { TokenCreateDialog } from "./dialogs";
import { TokenList, TokensPartial } from "./list";
import { useTokens } from "./model";
import { Refusals } from "./refusals";

export function TokenSection({ user, tenant }: SectionProps) {
  const { data } = useTokens(tenant.id);
  const [cvlan] = cvlansBySize(useCvlans(tenant.id).data?.items ?? []);
  const mayWrite = mayManageNetworks(user);
  if (!cvlan) return null;
  const create = () => dialogOpen((close) => <TokenCreateDialog tenant={tenant} cvlanId={cvlan.id} onClose={close} />);
  return (
    <Section title="Tokens" total={data?.items.length ?? 0} add={mayWrite && { label: "New token", onClick: create }}>
      {data?.items.length === 0 && (
        <p className="py-2 text-muted">No tokens. Machines join a network with a registration token (auth key).</p>
      )}
      {data && <TokenList tokens={data.items} cvlanName={nameOf} mayDelete={mayWrite} />}
      {data?.complete === false && <TokensPartial />}
      <Refusals tenantId={tenant.id} />
    </Section>
  );
}
