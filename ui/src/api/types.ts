/** Re-exports the types generated from proto/ (`npm run gen`). */
import type { Event } from "../gen/cvlan/v1/log";
import type { Sentence } from "../gen/cvlan/v1/sentence";

export type { Cvlan } from "../gen/cvlan/v1/cvlan";
export type { Member, MemberAddResponse } from "../gen/cvlan/v1/member";
export type { Node, NodeCreated, NodeCreateRequest, NodeUpdated, NodeUpdateRequest } from "../gen/cvlan/v1/node";
export type { Refusal } from "../gen/cvlan/v1/refusal";
export type { ClusterStatus, LogVerification } from "../gen/cvlan/v1/system";
export type { Tenant } from "../gen/cvlan/v1/tenant";
export type { Token, TokenCreateRequest, TokenCreateResponse } from "../gen/cvlan/v1/token";
export type { LoginRequest, LoginResponse, PasswordChangeRequest, RefreshRequest, User } from "../gen/cvlan/v1/user";

/** A message as sent: proto3 JSON omits fields that have their default values. */
export type Wire<T> = Partial<T>;

/** Restores the omitted defaults. */
export function filled<T>(defaults: T, wire: Wire<T>): T {
  return { ...defaults, ...wire };
}

/** An event as `display=true` returns it. */
export type LogEvent = Event & { sentence?: Sentence };
