import { useQuery } from "@tanstack/react-query";
import { credentialChange, PRESENT, requestJson } from "../../api/session";
import { filled } from "../../api/types";
import type {
  TotpDisableRequest,
  TotpEnableRequest,
  TotpEnableResponse,
  TotpSecret,
  TotpStatus,
} from "../../gen/cvlan/v1/totp";

const STATUS: TotpStatus = { enabled: false, required: false, recoveryCodesLeft: 0 };

export const useTotpStatus = () =>
  useQuery({
    queryKey: ["totp-status"],
    queryFn: async ({ signal }) =>
      filled(STATUS, (await requestJson<TotpStatus>("GET", "/me/totp", { ...PRESENT, signal })).body),
    gcTime: 0,
  });

/** The controller stores nothing until a code confirms the secret. */
export const useTotpSecret = () =>
  useQuery({
    queryKey: ["totp-secret"],
    queryFn: async () => (await requestJson<TotpSecret>("POST", "/me/totp/secret")).body as TotpSecret,
    gcTime: 0,
  });

/** Returns the recovery codes. */
export const totpEnable = async (body: TotpEnableRequest) =>
  (await requestJson<TotpEnableResponse>("POST", "/me/totp", { body })).body.recoveryCodes ?? [];

export const totpDisable = (body: TotpDisableRequest) =>
  credentialChange("/me/totp/disable", body, body.password, "Two-factor authentication is off. Log in again.");
