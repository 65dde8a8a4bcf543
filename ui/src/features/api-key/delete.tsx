import { useState } from "react";
import { call, pathOf } from "../../api/call";
import * as api from "../../gen/api";
import type { ApiKey } from "../../gen/cvlan/v1/api_key";
import { FormDialog } from "../../kit/dialog";
import { deleteWithCreated } from "../consequences/api";
import { Consequences } from "../consequences/list";
import { useApiKeysRefresh } from "./model";

export function ApiKeyDeleteDialog({ apiKey, onClose }: { apiKey: ApiKey; onClose: () => void }) {
  const refresh = useApiKeysRefresh(apiKey.tenantId);
  const [withCreated, setWithCreated] = useState(false);
  const params = { tenant: apiKey.tenantId, api_key: apiKey.id };
  const consequences = pathOf(api.apiKeyConsequenceList, params);
  return (
    <FormDialog
      title={`Delete API key ${apiKey.name}?`}
      action="Delete key"
      danger
      askReason
      onClose={onClose}
      onSubmit={async (reason) => {
        const remove = () => call(api.apiKeyDelete, params, { reason });
        await (withCreated ? deleteWithCreated(consequences, reason, remove) : remove());
        await refresh();
        onClose();
      }}
    >
      <p>Every controller rejects the key within a second. Scripts that use it stop working.</p>
      <Consequences of={consequences} revoke={{ checked: withCreated, onChange: setWithCreated }} />
    </FormDialog>
  );
}
