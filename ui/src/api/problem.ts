/** API errors (RFC 9457, `application/problem+json`). */
import type { Drift } from "../gen/cvlan/v1/drift";
import type { Problem as ProblemBody, ProblemLocation } from "../gen/cvlan/v1/user";

export class Problem extends Error {
  constructor(
    /** The HTTP status, or 0 if there was no response. */
    readonly status: number,
    /** Stable snake_case. */
    readonly code: string,
    readonly title: string,
    readonly detail: string,
    /** The Retry-After header, in seconds. */
    readonly retryAfter: number | undefined = undefined,
    /** The item of the request that is invalid. */
    readonly location: ProblemLocation | undefined = undefined,
    /** The edits that have stopped a plan. */
    readonly drift: Drift | undefined = undefined,
  ) {
    super(detail || title);
    this.name = "Problem";
  }
}

const isObject = (value: unknown): value is Partial<ProblemBody> => typeof value === "object" && value !== null;

/** Parses an error response. The body of a proxy's error page is not shown. */
export async function problemRead(response: Response): Promise<Problem> {
  const seconds = Number(response.headers.get("Retry-After") ?? "");
  const retryAfter = Number.isFinite(seconds) && seconds > 0 ? seconds : undefined;
  if ((response.headers.get("Content-Type") ?? "").includes("json")) {
    const body: unknown = await response.json().catch(() => undefined);
    if (isObject(body) && (body.code || body.title || body.detail)) {
      const title = body.title || `HTTP ${response.status}`;
      const detail = detailShown(body.detail || "");
      const location = body.location && { ...body.location, message: detailShown(body.location.message) };
      return new Problem(response.status, body.code || "unknown", title, detail, retryAfter, location, body.drift);
    }
  }
  return new Problem(
    response.status,
    "unknown",
    `HTTP ${response.status}${response.statusText ? ` ${response.statusText}` : ""}`,
    "The response did not come from a controller. Check the proxy between your browser and the controller.",
    retryAfter,
  );
}

const COMMAND = "`cvlanctl(?: [a-z-]+){1,2} (?:list|show|status|check)(?: [^`]*)?`";
/** The command, after at most a lead-in such as "check" or "list routes with". */
const POINTER = `(?:(?:see|run|check|use|try) |(?:list|show|see|check|find) [a-z ]+ with )?${COMMAND}`;

/**
 * A final clause or sentence that only points to a cvlanctl lookup. The web UI shows that data itself.
 * A clause with a further instruction (", then …") is a remedy and stays.
 */
const LOOKUP = new RegExp(
  `(?:[;:,] |(?<=\\.) )${POINTER}(?: (?:shows|lists) (?:(?!\\. |, (?:then|or) )[^;])*)?\\.?$`,
  "i",
);
const LOOKUP_ASIDE = new RegExp(` \\(${POINTER}[^()]*\\)`, "gi");
/** The warning against a blind retry must survive without its command. */
const LOOKUP_BEFORE = new RegExp(`check ${COMMAND}(?= before )`, "i");

/** The options of cvlanctl for a range that Tailscale apps do not support. */
const RANGE_OPTIONS = /add --ipv4 auto .* --any-range \(anyRange in a file\)/;
const RANGE_CONTROLS = "move the network with “Change range”, omit the range of a new one, or tick “Allow any range”";

/** The detail for a user of the web UI. Controllers of earlier versions include error numbers. */
export const detailShown = (detail: string) =>
  detail
    .replace(LOOKUP_ASIDE, "")
    .replace(LOOKUP, "")
    .replace(LOOKUP_BEFORE, "check the current state")
    .replace(RANGE_OPTIONS, RANGE_CONTROLS)
    .replace(/ \(os error \d+\)/g, "");

export function problemOf(error: unknown): Problem {
  if (error instanceof Problem) return error;
  if (error instanceof TypeError) {
    return new Problem(
      0,
      "unreachable",
      "The controller is unreachable",
      "Check that cvlan-api is running and that this browser trusts its certificate.",
    );
  }
  return new Problem(
    0,
    "page_failed",
    "Unexpected error in the web UI",
    error instanceof Error ? error.message : String(error),
  );
}
