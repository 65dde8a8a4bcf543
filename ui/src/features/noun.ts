/** What the page has to know about a noun of the log. */
import type { ComponentType } from "react";
import type { Tenant, User } from "../api/types";
import type { Folds } from "../live/fold";

export interface SectionProps {
  /** The user who is logged in: decides what is offered. */
  user: User;
  tenant: Tenant;
}

export interface Noun {
  /** How its events change the lists. */
  folds?: Folds;
  /** Its part of the page Networks, with the actions that it offers. */
  section?: ComponentType<SectionProps>;
}
