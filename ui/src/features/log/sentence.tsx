/** Displays the sentence that the controller sends with an event. */

import type { LogEvent } from "../../api/types";
import type { Change } from "../../gen/cvlan/v1/history";
import type { SentencePart } from "../../gen/cvlan/v1/sentence";
import { UserName } from "../../kit/person";
import { thingHref } from "./links";

/** An event or a whole command. */
type Described = Pick<LogEvent, "sentence" | "tenantId"> | Pick<Change, "sentence" | "tenantId">;

/** Machines and the cluster act by themselves, so only users and API keys are shown as actors. */
function actorOf({ sentence }: Described): SentencePart | undefined {
  const actor = sentence?.actor;
  return actor?.kind === "user" || actor?.kind === "api_key" ? actor : undefined;
}

const BY = " · by ";

export function sentenceText(event: Described): string {
  const actor = actorOf(event);
  const text = (event.sentence?.parts ?? []).map(({ text }) => text).join("");
  return actor ? `${text}${BY}${actor.text}` : text;
}

export function EventSentence({ event }: { event: Described }) {
  const actor = actorOf(event);
  return (
    <>
      {event.sentence?.parts?.map((part, at) => (
        // biome-ignore lint/suspicious/noArrayIndexKey: the parts of a sentence keep their order
        <Part key={at} {...{ part, event }} />
      ))}
      {actor && (
        <span className="text-muted">
          {BY}
          <Part part={actor} event={event} />
        </span>
      )}
    </>
  );
}

/** A resource links to its page, if it has one. */
function Part({ part, event }: { part: SentencePart; event: Described }) {
  if (!part.kind) return part.text;
  if (part.kind === "quote") return <bdi>{part.text}</bdi>;
  const href = thingHref(part, event);
  const name = part.kind === "user" ? <UserName login={part.text} id={part.id} /> : <bdi>{part.text}</bdi>;
  if (!href) return <span className="font-semibold">{name}</span>;
  return (
    <a href={href} className="relative z-1 font-semibold hover:text-accent hover:underline">
      {name}
    </a>
  );
}
