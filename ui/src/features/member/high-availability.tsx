import type { ReactNode } from "react";
import type { ClusterStatus } from "../../api/types";
import { Button } from "../../kit/button";
import { Commands } from "../../kit/copy";
import { memberIsIn } from "./model";

/** The smallest cluster that survives a failure. */
const WANTED = 3;

const TEXTS = {
  one: {
    title: "Set up high availability",
    why: "A single controller is a single point of failure. With three, every write is on two disks before it is acknowledged, and the cluster tolerates one failure. Five tolerate two failures.",
  },
  follows: {
    title: "Add a third controller",
    why: "Two voters cannot tolerate a failure, so the second controller stays a learner: it replicates the log but does not vote. Three controllers tolerate one failure.",
  },
  two: {
    title: "Add a third controller",
    why: "If either voter fails, the cluster loses quorum and writes fail. Three controllers tolerate one failure.",
  },
} as const;

interface GuideProps {
  cluster: ClusterStatus;
  mayWrite: boolean;
  onAdd: () => void;
}

/** Explains how to grow the cluster to three members. */
export function HighAvailabilityGuide({ cluster: { members }, mayWrite, onAdd }: GuideProps) {
  const candidates = members.filter(({ permanentLearner }) => !permanentLearner);
  const joined = candidates.filter(memberIsIn).length;
  if (joined === 0 || joined >= WANTED) return null;
  const voters = members.filter(({ voter }) => voter).length;
  const { title, why } = TEXTS[joined === 1 ? "one" : voters === 1 ? "follows" : "two"];
  // An admitted member has its join token already.
  const missing = Math.max(0, WANTED - candidates.length);
  const steps: ReactNode[] = [
    <>
      Start <code className="mono">cvlan-api</code> with the token on another host. The controllers must be able to
      reach each other on port 8445.
    </>,
    "The new controller is a learner while it replicates the log. When three have caught up, all become voters automatically.",
  ];
  if (missing > 0) steps.unshift(<TokenStep missing={missing} mayWrite={mayWrite} taken={members} />);
  return (
    <section aria-labelledby="growth" className="grid gap-2.5">
      <h2 id="growth" className="heading">
        {title}
      </h2>
      <p className="text-muted">{why}</p>
      <ol className="grid list-decimal gap-1.5 pl-5 marker:text-muted">
        {steps.map((step, at) => (
          // biome-ignore lint/suspicious/noArrayIndexKey: the order is fixed
          <li key={at}>{step}</li>
        ))}
      </ol>
      {mayWrite && missing > 0 && (
        <div>
          <Button variant="solid" icon="plus" onClick={onAdd}>
            Add controller
          </Button>
        </div>
      )}
    </section>
  );
}

interface TokenStepProps {
  missing: number;
  mayWrite: boolean;
  taken: readonly { name: string }[];
}

function TokenStep({ missing, mayWrite, taken }: TokenStepProps) {
  const names = Array.from({ length: taken.length + missing }, (_, at) => `m${at + 2}`);
  const free = names.filter((name) => !taken.some((member) => member.name === name)).slice(0, missing);
  return (
    <>
      Create {missing === 1 ? "a join token" : "two join tokens"}
      {mayWrite ? " here or with cvlanctl:" : ":"}
      {/* Always as high as two lines, so that the text below does not move. */}
      <div className="mt-1.5 min-h-14.5">
        <Commands label="Copy the commands" lines={free.map((name) => `cvlanctl cluster add ${name}`)} />
      </div>
    </>
  );
}
