/** Flows and logins are not in the log: no event announces them, and their operations take no `at`. */
import { keepPreviousData } from "@tanstack/react-query";
import { pastShown } from "../api/past";
import { PRESENT } from "../api/session";
import { type Period, periodAt } from "../lib/period";

/** Agents report once a minute. */
const POLL_MS = 60_000;

/** The options of `useCall`. */
export const OBSERVED = { ...PRESENT, refetchInterval: POLL_MS, gcTime: 0, placeholderData: keepPreviousData };

/** On a page of the past, the period ends at that moment. */
export const periodShown = (period: Period) => periodAt(period, pastShown.get()?.time);
