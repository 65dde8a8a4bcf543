/** The web UI's interfaces to a noun of the log, and to a page. */
import type { ComponentType } from "react";
import type { Tenant, User } from "../api/types";
import type { KeyKind } from "../gen/kinds";
import type { IconName } from "../kit/icon";
import type { Route } from "../lib/route";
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

interface PageEntry {
  /** Its segment of the URL (lib/route.ts). */
  route: string;
  title: string;
  /** For the tab bar of a phone. */
  shortTitle?: string;
  /** What a user finds there, for "More" and the search. */
  about: string;
  /** The menu shows it even if the installation does not use it yet. */
  isEssential?: true;
  icon: IconName;
  /** The kinds whose settings it shows. In the past it lists their differences from the present. */
  kinds: readonly (KeyKind | "domain" | "totp")[];
  /** Whether the navigation lists it. The default is true. */
  isListed?: (user: User, tenantId: string) => boolean;
}

/** The route follows a tenant in the URL, replaces the tenant, or can do both. */
type PageView =
  | { scope: "tenant"; View: ComponentType<SectionProps & { route: Route }> }
  | { scope: "cluster" | "both"; View: ComponentType<{ user: User; tenant?: Tenant; route: Route }> };

export type Page = PageEntry & PageView;
