import type { ApiKey } from "../../gen/cvlan/v1/api_key";
import { FormDialog } from "../../kit/dialog";
import { apiKeyDelete, useApiKeysRefresh } from "./api";

export function ApiKeyDeleteDialog({ apiKey, onClose }: { apiKey: ApiKey; onClose: () => void }) {
  const refresh = useApiKeysRefresh(apiKey.tenantId);
  return (
    <FormDialog
      title={`Delete API key ${apiKey.name}?`}
      action="Delete key"
      danger
      askReason
      onClose={onClose}
      onSubmit={async (reason) => {
        await apiKeyDelete(apiKey, reason);
        await refresh();
        onClose();
      }}
    >
      <p>Every controller refuses the key within a second. Scripts that use it stop working.</p>
    </FormDialog>
  );
}
