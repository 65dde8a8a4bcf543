import type { Tenant, User } from "../../api/types";
import { PageBody, PageHead } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { useCvlans } from "../cvlan/model";
import { CvlanCreateButton, NetworkNone } from "../cvlan/section";
import { SECTIONS } from "../registry";
import { mayManageNetworks } from "../user/model";

interface ViewProps {
  user: User;
  tenant: Tenant;
}

export function SectionsView({ user, tenant }: ViewProps) {
  const { data, error, refetch } = useCvlans(tenant.id);
  // Routes, sites and tokens belong to a network.
  if (data?.items.length === 0) return <NetworkNone alone {...{ user, tenant }} />;
  return (
    <>
      <PageHead
        title="Networks"
        more="Each network is a private mesh with its own address range."
        actions={data && mayManageNetworks(user) && <CvlanCreateButton tenant={tenant} />}
      />
      <PageBody>
        {!data && error ? (
          <ProblemBox error={error} onRetry={() => void refetch()} />
        ) : (
          SECTIONS.map(({ name, View }) => <View key={name} user={user} tenant={tenant} />)
        )}
      </PageBody>
    </>
  );
}
