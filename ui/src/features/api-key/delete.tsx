import { useState } from "react";
import type { ApiKey } from "../../gen/cvlan/v1/api_key";
import { FormDialog } from "../../kit/dialog";
import { deleteWithCreated } from "../consequences/api";
import { Consequences } from "../consequences/list";
import { apiKeyDelete, apiKeyPath, useApiKeysRefresh } from "./api";

export function ApiKeyDeleteDialog({ apiKey, onClose }: { apiKey: ApiKey; onClose: () => void }) {
  const refresh = useApiKeysRefresh(apiKey.tenantId);
  const [withCreated, setWithCreated] = useState(false);
  return (
    <FormDialog
      title={`Delete API key ${apiKey.name}?`}
      action="Delete key"
      danger
      askReason
      onClose={onClose}
      onSubmit={async (reason) => {
        await (withCreated ? deleteWithCreated(apiKeyPath(apiKey), reason) : apiKeyDelete(apiKey, reason));
        await refresh();
        onClose();
      }}
    >
      <p>Every controller rejects the key within a second. Scripts that use it stop working.</p>
      <Consequences of={apiKeyPath(apiKey)} revoke={{ checked: withCreated, onChange: setWithCreated }} />
    </FormDialog>
  );
}
