/** The web UI's interface to a noun of the log. */
import type { ComponentType } from "react";
import type { Tenant, User } from "../api/types";
import type { Folds } from "../live/fold";

export interface SectionProps {
  user: User;
  tenant: Tenant;
}

export interface Noun {
  /** How its events change the lists. */
  folds?: Folds;
  /** Its section on the Networks page. */
  section?: ComponentType<SectionProps>;
}
